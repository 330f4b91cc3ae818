//! Resource limits of pods and containers.

use serde::{Deserialize, Serialize};

/// Resource limits. `None` sets nothing; a negative value removes an existing limit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resources {
    /// Relative weight, 2 to 262144.
    pub cpu_shares: Option<u64>,
    /// Microseconds of CPU per 100 ms.
    pub cpu_quota: Option<i64>,
    /// Memory limit in bytes.
    pub memory_limit: Option<i64>,
    /// Bytes above which the kernel throttles and reclaims. This and the next two fields need cgroup v2.
    #[serde(default)]
    pub memory_high: Option<i64>,
    /// Bytes that are never reclaimed.
    #[serde(default)]
    pub memory_min: Option<i64>,
    /// Bytes that are reclaimed only to avoid an OOM kill.
    #[serde(default)]
    pub memory_low: Option<i64>,
    /// Maximum number of processes.
    pub pids_limit: Option<i64>,
    /// Allowed CPUs, such as `0-3,7`.
    #[serde(default)]
    pub cpuset: Option<String>,
    /// Huge page limits in bytes, by kernel page size name such as `2MB`. Unlisted sizes are unlimited.
    #[serde(default)]
    pub huge_pages: Vec<(String, u64)>,
}
