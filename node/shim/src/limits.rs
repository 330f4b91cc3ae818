//! The resource limits and log limits of a container.

use serde::{Deserialize, Serialize};

/// Rlimit names, indexed by the kernel's resource number.
pub const LIMIT_NAMES: [&str; 16] = [
    "RLIMIT_CPU",
    "RLIMIT_FSIZE",
    "RLIMIT_DATA",
    "RLIMIT_STACK",
    "RLIMIT_CORE",
    "RLIMIT_RSS",
    "RLIMIT_NPROC",
    "RLIMIT_NOFILE",
    "RLIMIT_MEMLOCK",
    "RLIMIT_AS",
    "RLIMIT_LOCKS",
    "RLIMIT_SIGPENDING",
    "RLIMIT_MSGQUEUE",
    "RLIMIT_NICE",
    "RLIMIT_RTPRIO",
    "RLIMIT_RTTIME",
];

/// A resource limit, as in `setrlimit(2)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    /// `RLIMIT_*` number.
    pub resource: u32,
    /// Soft limit.
    pub soft: u64,
    /// Hard limit.
    pub hard: u64,
}

/// Log rotation limits of a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLimits {
    /// File size in bytes at which the log is rotated.
    pub size: u64,
    /// Maximum number of files, including the current one.
    pub files: u64,
}

impl Default for LogLimits {
    /// Upstream's defaults for containerLogMaxSize and containerLogMaxFiles.
    fn default() -> Self {
        Self { size: 10 << 20, files: 5 }
    }
}
