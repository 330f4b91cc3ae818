//! Resource usage of the whole machine.
//!
//! Memory follows the kubelet: the root cgroup's usage (anonymous memory and page cache, without kernel memory), and
//! that minus inactive file pages as the working set. Without a memory controller, /proc/meminfo gives the same
//! counters.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use corten_spec::{FileSystem, Interface, MachineUsage, Usage};

use crate::cgroup::Cgroups;

/// Unit of CPU time in /proc/stat, in nanoseconds.
const TICK: u64 = 10_000_000;

/// Returns the host's capacity and usage. Unreadable values are 0. `data_dir` holds containers and volumes, `images`
/// holds images.
pub(crate) fn read_usage(cgroups: &Cgroups, data_dir: &Path, images: &Path) -> MachineUsage {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let mut usage = parse(&read("/proc/stat"), &read("/proc/meminfo"), &read("/proc/vmstat"), &read("/proc/loadavg"));
    let root = cgroups.usage(Path::new(""));
    if root.memory > 0 {
        let Usage { memory, working_set, rss, cache, .. } = root;
        usage.total = Usage { memory, working_set, rss, cache, ..usage.total };
    }
    usage.available_to_pods = cgroups.memory_left();
    usage.processors = std::thread::available_parallelism().map_or(1, |count| count.get() as u64);
    // The thread limit, which depends on memory, may be lower than the PID limit.
    usage.processes = parse_min(&read("/proc/sys/kernel/pid_max"), &read("/proc/sys/kernel/threads-max"));
    // Like every other thread, this one is in the node's network namespace.
    usage.network = interfaces("thread-self");
    usage.disk_io = crate::disk_io::of_host();
    usage.disk = file_system(data_dir);
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    usage.images = (device(data_dir) != device(images)).then(|| file_system(images));
    usage
}

fn parse(stat: &str, meminfo: &str, vmstat: &str, loadavg: &str) -> MachineUsage {
    let times: Vec<u64> = stat.lines().next().map(|line| numbers(line).collect()).unwrap_or_default();
    // user, nice, system, idle, iowait, irq, softirq.
    let time = |at: usize| times.get(at).copied().unwrap_or(0) * TICK;
    let (user, system) = (time(0) + time(1), time(2) + time(5) + time(6));
    let memory = |name: &str| field(meminfo, name) * 1024;
    let used: u64 = ["AnonPages:", "Cached:", "Buffers:", "SwapCached:"].into_iter().map(memory).sum();
    let whole = Usage {
        cpu_nanos: user + system,
        user_nanos: user,
        system_nanos: system,
        memory: used,
        working_set: used.saturating_sub(memory("Inactive(file):")),
        rss: memory("AnonPages:"),
        cache: memory("Cached:"),
        mapped: memory("Mapped:"),
        swap: memory("SwapTotal:").saturating_sub(memory("SwapFree:")),
        faults: field(vmstat, "pgfault"),
        major_faults: field(vmstat, "pgmajfault"),
        oom_kills: field(vmstat, "oom_kill"),
        // `0.10 0.20 0.30 2/345 6789`: 2 of 345 tasks are runnable.
        processes: loadavg.split('/').nth(1).and_then(|rest| numbers_of(rest).next()).unwrap_or(0),
        ..Usage::default()
    };
    MachineUsage {
        total: whole,
        memory: memory("MemTotal:"),
        swap: memory("SwapTotal:"),
        booted_at: i64::try_from(field(stat, "btime")).unwrap_or(0),
        ..MachineUsage::default()
    }
}

/// Parses two numbers and returns the smaller; 0 if neither is valid.
fn parse_min(one: &str, other: &str) -> u64 {
    [one, other].iter().filter_map(|text| text.trim().parse().ok()).min().unwrap_or(0)
}

/// The numbers after a line's name.
fn numbers(line: &str) -> impl Iterator<Item = u64> {
    numbers_of(line.split_once(' ').map_or("", |(_, rest)| rest))
}

fn numbers_of(text: &str) -> impl Iterator<Item = u64> {
    text.split_whitespace().map_while(|word| word.parse().ok())
}

/// Returns the value of the line that starts with `name`.
fn field(text: &str, name: &str) -> u64 {
    let line = text.lines().find(|line| line.split(' ').next() == Some(name));
    line.and_then(|line| numbers(line).next()).unwrap_or(0)
}

/// Returns the interface counters of a process's network namespace, excluding loopback.
pub(crate) fn interfaces(process: &str) -> Vec<Interface> {
    parse_interfaces(&fs::read_to_string(format!("/proc/{process}/net/dev")).unwrap_or_default())
}

fn parse_interfaces(text: &str) -> Vec<Interface> {
    let interface = |line: &str| {
        let (name, rest) = line.split_once(':')?;
        let numbers: Vec<u64> = numbers_of(rest).collect();
        let part = |at: usize| <[u64; 4]>::try_from(numbers.get(at..at + 4)?).ok();
        Some(Interface { name: name.trim().to_owned(), received: part(0)?, sent: part(8)? })
    };
    text.lines().filter_map(interface).filter(|entry| entry.name != "lo").collect()
}

/// Returns the capacity of the file system that contains a directory.
fn file_system(dir: &Path) -> FileSystem {
    let Ok(stat) = rustix::fs::statvfs(dir) else { return FileSystem::default() };
    FileSystem {
        // Exclude the blocks reserved for root.
        size: (stat.f_blocks - stat.f_bfree + stat.f_bavail).saturating_mul(stat.f_frsize),
        available: stat.f_bavail.saturating_mul(stat.f_frsize),
        inodes: stat.f_files,
        free_inodes: stat.f_ffree,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proc_files_are_parsed() {
        let usage = parse(
            "cpu  100 10 20 900 50 3 2 1 0 0\ncpu0 1 1 1 1\nbtime 1700000000\n",
            "MemTotal:       1000 kB\nMemFree:         300 kB\nInactive(file):  200 kB\nAnonPages: 50 kB\nCached: 400 kB\nBuffers: 30 kB\nSwapTotal: 10 kB\nSwapFree: 4 kB\n",
            "pgfault 77\npgmajfault 7\n",
            "0.10 0.20 0.30 2/345 6789\n",
        );
        assert_eq!((usage.total.cpu_nanos, usage.total.user_nanos), (135 * TICK, 110 * TICK));
        assert_eq!((usage.memory, usage.total.memory, usage.total.working_set), (1000 << 10, 480 << 10, 280 << 10));
        assert_eq!((usage.swap, usage.total.swap, usage.total.rss), (10 << 10, 6 << 10, 50 << 10));
        assert_eq!((usage.total.faults, usage.total.major_faults), (77, 7));
        assert_eq!((usage.total.processes, usage.booted_at), (345, 1_700_000_000));
    }

    #[test]
    fn the_lower_process_limit_applies() {
        assert_eq!((parse_min("4194304\n", "31000\n"), parse_min("32768", "99999")), (31_000, 32_768));
        assert_eq!((parse_min("9", ""), parse_min("", "")), (9, 0));
    }

    #[test]
    fn interfaces_are_read_without_loopback() {
        let text = "Inter-|   Receive                            |  Transmit\n face |bytes packets errs drop fifo frame compressed multicast|bytes packets errs drop fifo colls carrier compressed\n    lo: 9 9 0 0 0 0 0 0 9 9 0 0 0 0 0 0\n  eth0: 1 2 3 4 0 0 0 0 5 6 7 8 0 0 0 0\n";
        let expected = Interface { name: "eth0".to_owned(), received: [1, 2, 3, 4], sent: [5, 6, 7, 8] };
        assert_eq!(parse_interfaces(text), [expected]);
    }

    #[test]
    fn host_usage_is_plausible() {
        let usage = read_usage(&Cgroups::find(Path::new("/none")).expect("cgroups"), Path::new("/"), Path::new("/"));
        assert!(usage.total.cpu_nanos > 0 && usage.total.processes > 0 && usage.booted_at > 0, "{usage:?}");
        assert!(usage.memory > usage.total.working_set && usage.total.working_set > 0, "{usage:?}");
        assert!(usage.disk.size >= usage.disk.available && usage.processes > 0, "{usage:?}");
    }
}
