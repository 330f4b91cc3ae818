//! Resource usage of cgroups.
//!
//! Names and units: Documentation/admin-guide/cgroup-v1 and cgroup-v2.rst of Linux.

use std::fs;
use std::path::{Path, PathBuf};

use corten_spec::{DiskIo, Usage};

use super::{Cgroups, Hierarchy};
use crate::disk_io;

/// Unit of v1's `cpuacct.stat`, in nanoseconds.
const TICK: u64 = 10_000_000;

impl Cgroups {
    /// Returns the usage of a cgroup and its descendants.
    pub(crate) fn usage(&self, path: &Path) -> Usage {
        let mut usage = Usage::default();
        for hierarchy in &self.hierarchies {
            let files = Files(hierarchy.mount_point().join(path));
            match hierarchy {
                Hierarchy::V1(_, controllers) => {
                    controllers.iter().for_each(|controller| files.read_v1(controller, &mut usage));
                }
                Hierarchy::V2(_) => files.read_v2(&mut usage),
            }
        }
        usage
    }

    /// Returns the block I/O of a cgroup and its descendants; `None` if the kernel does not count it.
    pub(crate) fn disk_io(&self, path: &Path) -> Option<Vec<DiskIo>> {
        self.hierarchies.iter().find_map(|hierarchy| match hierarchy {
            Hierarchy::V1(mount, _) if hierarchy.has_v1("blkio") => disk_io::of_v1_cgroup(mount, path),
            Hierarchy::V1(..) => None,
            Hierarchy::V2(mount) => disk_io::of_v2_cgroup(&mount.join(path)),
        })
    }

    /// Returns whether the cgroup exists in any hierarchy.
    pub(crate) fn exists(&self, path: &Path) -> bool {
        self.dirs(path).any(|dir| dir.is_dir())
    }

    /// Returns the names of a cgroup's children.
    pub(crate) fn children(&self, path: &Path) -> Vec<String> {
        let entries = self.dirs(path).take(1).flat_map(fs::read_dir).flatten().flatten();
        let subdirs = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        subdirs.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
    }

    /// Returns the first PID that is directly in a cgroup.
    pub(crate) fn first_process(&self, path: &Path) -> Option<i32> {
        fs::read_to_string(self.dirs(path).next()?.join("cgroup.procs")).ok()?.lines().next()?.parse().ok()
    }
}

/// A cgroup's directory in one hierarchy.
struct Files(PathBuf);

impl Files {
    fn number(&self, file: &str) -> u64 {
        fs::read_to_string(self.0.join(file)).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
    }

    fn table(&self, file: &str) -> Table {
        Table(fs::read_to_string(self.0.join(file)).unwrap_or_default())
    }

    fn read_v1(&self, controller: &str, usage: &mut Usage) {
        match controller {
            "cpuacct" => {
                usage.cpu_nanos = self.number("cpuacct.usage");
                let stat = self.table("cpuacct.stat");
                usage.user_nanos = stat.get("user") * TICK;
                usage.system_nanos = stat.get("system") * TICK;
            }
            "cpu" => {
                let stat = self.table("cpu.stat");
                usage.periods = stat.get("nr_periods");
                usage.throttled_periods = stat.get("nr_throttled");
                usage.throttled_nanos = stat.get("throttled_time");
            }
            "memory" => {
                let stat = self.table("memory.stat");
                usage.memory = self.number("memory.usage_in_bytes");
                usage.working_set = usage.memory.saturating_sub(stat.get("total_inactive_file"));
                usage.rss = stat.get("total_rss");
                usage.cache = stat.get("total_cache");
                usage.mapped = stat.get("total_mapped_file");
                usage.swap = stat.get("total_swap");
                usage.faults = stat.get("total_pgfault");
                usage.major_faults = stat.get("total_pgmajfault");
                usage.oom_kills = self.table("memory.oom_control").get("oom_kill");
            }
            "pids" => usage.processes = self.number("pids.current"),
            _ => {}
        }
    }

    /// On a hybrid host v2 has few or no controllers, and v1 supplies the rest.
    fn read_v2(&self, usage: &mut Usage) {
        let has = |file: &str| self.0.join(file).exists();
        if usage.cpu_nanos == 0 {
            let stat = self.table("cpu.stat");
            usage.cpu_nanos = stat.get("usage_usec") * 1000;
            usage.user_nanos = stat.get("user_usec") * 1000;
            usage.system_nanos = stat.get("system_usec") * 1000;
            usage.periods = stat.get("nr_periods");
            usage.throttled_periods = stat.get("nr_throttled");
            usage.throttled_nanos = stat.get("throttled_usec") * 1000;
        }
        if has("memory.current") || (usage.memory == 0 && has("memory.stat")) {
            let stat = self.table("memory.stat");
            // The root cgroup has no such file; cAdvisor adds up what version 1 reports for its root.
            usage.memory =
                if has("memory.current") { self.number("memory.current") } else { stat.get("anon") + stat.get("file") };
            usage.working_set = usage.memory.saturating_sub(stat.get("inactive_file"));
            usage.rss = stat.get("anon");
            usage.cache = stat.get("file");
            usage.mapped = stat.get("file_mapped");
            usage.swap = self.number("memory.swap.current");
            usage.faults = stat.get("pgfault");
            usage.major_faults = stat.get("pgmajfault");
            usage.oom_kills = self.table("memory.events").get("oom_kill");
        }
        if has("pids.current") {
            usage.processes = self.number("pids.current");
        }
    }
}

/// A flat-keyed file: one name and number per line.
struct Table(String);

impl Table {
    fn get(&self, name: &str) -> u64 {
        let mut lines = self.0.lines().filter_map(|line| line.split_once(' '));
        lines.find(|(key, _)| *key == name).and_then(|(_, value)| value.trim().parse().ok()).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates fake hierarchies made of regular files, with the given files in them.
    fn fake(mounts: &[(&str, &str, &str)], files: &[(&str, &str)]) -> (tempfile::TempDir, Cgroups) {
        let dir = tempfile::tempdir().expect("a directory");
        let line = |(mount, kind, options): &(&str, &str, &str)| {
            format!("30 20 0:25 / {} rw - {kind} cgroup {options}\n", dir.path().join(mount).display())
        };
        let mountinfo: String = mounts.iter().map(line).collect();
        for (path, text) in files {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().expect("a directory")).expect("created");
            fs::write(path, text).expect("written");
        }
        (dir, Cgroups::new(corten_base::mountinfo::parse(mountinfo.as_bytes()), Path::new("/corten")))
    }

    #[test]
    fn v1_usage_is_not_overwritten_by_an_empty_v2_hierarchy() {
        let (_dir, cgroups) = fake(
            &[("cpu", "cgroup", "rw,cpu,cpuacct"), ("mem", "cgroup", "rw,memory"), ("unified", "cgroup2", "rw")],
            &[
                ("cpu/a/cpuacct.usage", "1500000000\n"),
                ("cpu/a/cpuacct.stat", "user 100\nsystem 50\n"),
                ("cpu/a/cpu.stat", "nr_periods 9\nnr_throttled 3\nthrottled_time 7\n"),
                ("mem/a/memory.usage_in_bytes", "1000\n"),
                ("mem/a/memory.stat", "inactive_file 1\ntotal_rss 300\ntotal_inactive_file 400\ntotal_pgfault 5\n"),
                ("mem/a/memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n"),
                ("unified/a/cpu.stat", "usage_usec 1\n"),
            ],
        );
        let usage = cgroups.usage(Path::new("a"));
        let expected = Usage {
            cpu_nanos: 1_500_000_000,
            user_nanos: 1_000_000_000,
            system_nanos: 500_000_000,
            periods: 9,
            throttled_periods: 3,
            throttled_nanos: 7,
            memory: 1000,
            working_set: 600,
            rss: 300,
            faults: 5,
            oom_kills: 2,
            ..Usage::default()
        };
        assert_eq!(usage, expected);
    }

    #[test]
    fn the_nodes_working_set_comes_from_the_root_cgroup() {
        let v1 = fake(
            &[("m", "cgroup", "rw,memory")],
            &[("m/memory.usage_in_bytes", "800\n"), ("m/memory.stat", "inactive_file 1\ntotal_inactive_file 350\n")],
        );
        let v2 =
            fake(&[("u", "cgroup2", "rw")], &[("u/memory.stat", "anon 300\nfile 500\nslab 90\ninactive_file 350\n")]);
        for (dir, cgroups) in [v1, v2] {
            let node = crate::machine::read_usage(&cgroups, dir.path(), dir.path()).total;
            assert_eq!((node.memory, node.working_set), (800, 450));
        }
    }

    #[test]
    fn v2_usage_is_read_from_one_directory() {
        let (_dir, cgroups) = fake(
            &[("unified", "cgroup2", "rw")],
            &[
                ("unified/a/cpu.stat", "usage_usec 1500\nuser_usec 1000\nsystem_usec 500\n"),
                ("unified/a/memory.current", "1000\n"),
                ("unified/a/memory.stat", "anon 300\nfile 500\ninactive_file 400\nfile_mapped 20\npgmajfault 2\n"),
                ("unified/a/memory.swap.current", "64\n"),
                ("unified/a/memory.events", "max 9\noom 4\noom_kill 3\noom_group_kill 1\n"),
                ("unified/a/pids.current", "3\n"),
                ("unified/a/shim/cgroup.procs", "42\n43\n"),
            ],
        );
        let usage = cgroups.usage(Path::new("a"));
        assert_eq!((usage.cpu_nanos, usage.user_nanos, usage.system_nanos), (1_500_000, 1_000_000, 500_000));
        assert_eq!((usage.memory, usage.working_set, usage.rss, usage.cache), (1000, 600, 300, 500));
        assert_eq!((usage.mapped, usage.swap, usage.major_faults, usage.processes), (20, 64, 2, 3));
        assert_eq!(usage.oom_kills, 3);
        assert_eq!(cgroups.children(Path::new("a")), ["shim"]);
        assert_eq!(cgroups.first_process(Path::new("a/shim")), Some(42));
        assert_eq!(cgroups.usage(Path::new("gone")), Usage::default());
    }
}
