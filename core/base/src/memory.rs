//! The memory that this process may use, from which other limits are derived.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the machine's memory in bytes, or the limit of the process's cgroup if that is lower.
#[must_use]
pub fn memory_limit() -> usize {
    let files = limit_files(&fs::read_to_string("/proc/self/cgroup").unwrap_or_default());
    // A cgroup without a limit has `max`, or no file.
    files
        .iter()
        .filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok())
        .fold(machine_memory(), usize::min)
}

#[cfg(target_os = "linux")]
fn machine_memory() -> usize {
    let info = rustix::system::sysinfo();
    (u128::from(info.totalram) * u128::from(info.mem_unit)).try_into().unwrap_or(usize::MAX)
}

/// Only clients run on other systems.
#[cfg(not(target_os = "linux"))]
fn machine_memory() -> usize {
    usize::MAX
}

/// Returns the limit files of the cgroups in `/proc/self/cgroup`, and those of their ancestors.
fn limit_files(cgroups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for (controllers, path) in cgroups.lines().filter_map(|line| line.split_once(':')?.1.split_once(":/")) {
        let name = match controllers {
            "" => "memory.max",
            "memory" => "memory.limit_in_bytes",
            _ => continue,
        };
        let mount = Path::new("/sys/fs/cgroup").join(controllers);
        files.extend(Path::new(path).ancestors().map(|cgroup| mount.join(cgroup).join(name)));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ancestors_count_in_both_cgroup_versions() {
        let expected = ["memory/memory.limit_in_bytes", "a/b/memory.max", "a/memory.max", "memory.max"];
        let expected = expected.map(|file| Path::new("/sys/fs/cgroup").join(file));
        assert_eq!(limit_files("5:pids:/x\n4:memory:/\n0::/a/b\n"), expected);
    }
}
