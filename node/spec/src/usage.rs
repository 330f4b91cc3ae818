//! Usage statistics of containers, pods and the host.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// Resource usage of a cgroup and its descendants, or of the whole host. Unavailable values are 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// CPU time, nanoseconds.
    pub cpu_nanos: u64,
    /// CPU time in user mode, nanoseconds.
    pub user_nanos: u64,
    /// CPU time in kernel mode, nanoseconds.
    pub system_nanos: u64,
    /// Elapsed CFS enforcement periods.
    pub periods: u64,
    /// Periods in which the cgroup was throttled.
    pub throttled_periods: u64,
    /// Total throttled time, nanoseconds.
    pub throttled_nanos: u64,
    /// Memory usage including page cache, bytes.
    pub memory: u64,
    /// Working set: memory usage minus inactive file pages.
    pub working_set: u64,
    /// Anonymous memory.
    pub rss: u64,
    /// Page cache.
    pub cache: u64,
    /// Memory-mapped part of the page cache.
    pub mapped: u64,
    /// Swap space, bytes.
    pub swap: u64,
    /// Page faults.
    pub faults: u64,
    /// Major page faults.
    pub major_faults: u64,
    /// Processes and threads.
    pub processes: u64,
    /// Processes killed by the OOM killer.
    pub oom_kills: u64,
}

/// Traffic counters of a network interface.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interface {
    /// Such as `eth0`.
    pub name: String,
    /// Bytes, packets, errors, drops.
    pub received: [u64; 4],
    /// Bytes, packets, errors, drops.
    pub sent: [u64; 4],
}

/// I/O counters of a block device, for a cgroup or the whole host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskIo {
    /// Such as `/dev/sda`.
    pub device: String,
    /// False for a device in memory or on top of others, such as a logical volume, whose I/O those count as well.
    pub is_physical: bool,
    /// Completed reads.
    pub reads: u64,
    /// Completed writes.
    pub writes: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Bytes written.
    pub written_bytes: u64,
}

/// Resource usage of a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodUsage {
    /// Cgroup path, relative to each hierarchy's mount point.
    pub cgroup: PathBuf,
    /// Total usage, including the shim.
    pub total: Usage,
    /// Usage of each container, by ID.
    pub containers: BTreeMap<String, Usage>,
    /// Interfaces other than loopback; empty for a host-network pod.
    pub network: Vec<Interface>,
    /// Total I/O by device; `None` if the kernel does not count it.
    pub disk_io: Option<Vec<DiskIo>>,
    /// I/O of each container, by ID.
    pub container_disk_io: BTreeMap<String, Vec<DiskIo>>,
}

/// Capacity and usage of the host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MachineUsage {
    /// Total usage.
    pub total: Usage,
    /// Number of CPUs.
    pub processors: u64,
    /// Bytes of memory.
    pub memory: u64,
    /// Bytes of swap space.
    pub swap: u64,
    /// Maximum number of processes and threads.
    pub processes: u64,
    /// Boot time, Unix seconds.
    pub booted_at: i64,
    /// Interfaces without loopback.
    pub network: Vec<Interface>,
    /// I/O of the physical disks.
    pub disk_io: Vec<DiskIo>,
    /// File system of containers and volumes.
    pub disk: FileSystem,
    /// File system of images, if it is separate.
    pub images: Option<FileSystem>,
    /// Bytes of memory left under the combined pod limit, if there is one.
    pub available_to_pods: Option<u64>,
}

/// Capacity of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileSystem {
    /// Size in bytes, excluding the blocks reserved for root.
    pub size: u64,
    /// Bytes available to unprivileged users.
    pub available: u64,
    /// Total inodes.
    pub inodes: u64,
    /// Free inodes.
    pub free_inodes: u64,
}
