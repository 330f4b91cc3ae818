//! Access to a cgroup's interface files, process list and freezer.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::directories::{processes_in, subtree};
use super::{Cgroups, Hierarchy};

impl Cgroups {
    /// Writes values to a cgroup's files, in whichever hierarchy has them. Fails if the kernel rejects one.
    pub(crate) fn write(&self, path: &Path, values: &[(String, String)]) -> io::Result<()> {
        // Retry rejected values once: they may depend on a later file, such as a memory limit on the memory-plus-swap
        // limit.
        let refused: Vec<_> = values.iter().filter(|setting| self.write_one(path, setting).is_err()).collect();
        refused.into_iter().try_for_each(|setting| self.write_one(path, setting))
    }

    fn write_one(&self, path: &Path, (file, value): &(String, String)) -> io::Result<()> {
        let mut candidates = self.dirs(path).map(|dir| dir.join(file));
        let failed = |why: String| io::Error::other(format!("cannot write {value:?} to {file} of the cgroup: {why}"));
        let target = candidates.find(|target| target.exists());
        let target = target.ok_or_else(|| failed("this machine has no such setting".to_owned()))?;
        fs::write(target, value).map_err(|error| failed(error.to_string()))
    }

    /// Reads a cgroup's file from whichever hierarchy has it.
    pub(crate) fn read(&self, path: &Path, file: &str) -> Option<String> {
        let text = self.dirs(path).find_map(|dir| fs::read_to_string(dir.join(file)).ok())?;
        Some(text.trim().to_owned())
    }

    /// Returns the PIDs in a cgroup and its descendants. A systemd unit may have processes in only one hierarchy.
    pub(crate) fn processes(&self, path: &Path) -> Vec<i32> {
        let dirs = self.dirs(path).flat_map(|top| subtree(&top));
        Vec::from_iter(BTreeSet::from_iter(dirs.flat_map(|dir| processes_in(&dir))))
    }

    /// Returns the freezer's control file, its freeze and thaw values, and the status file and line that mean frozen.
    fn freezer(&self) -> [&'static str; 5] {
        if self.hierarchies.iter().any(|hierarchy| matches!(hierarchy, Hierarchy::V2(_))) {
            ["cgroup.freeze", "1", "0", "cgroup.events", "frozen 1"]
        } else {
            ["freezer.state", "FROZEN", "THAWED", "freezer.state", "FROZEN"]
        }
    }

    /// Freezes all processes of a cgroup if `stop` is set, and thaws them otherwise.
    pub(crate) fn freeze(&self, path: &Path, stop: bool) -> io::Result<()> {
        self.set_frozen(path, stop)?;
        for _ in 0..1000 {
            if self.is_frozen(path) == stop {
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        Err(io::Error::other("timed out waiting for the cgroup freezer"))
    }

    /// Like [`Self::freeze`], without waiting.
    pub(crate) fn set_frozen(&self, path: &Path, stop: bool) -> io::Result<()> {
        let [file, frozen, thawed, ..] = self.freezer();
        self.write(path, &[(file.to_owned(), if stop { frozen } else { thawed }.to_owned())])
    }

    /// Returns the cgroups at or below `path` that have a freezer and processes of their own, with the PIDs.
    pub(crate) fn freezable(&self, path: &Path) -> Vec<(PathBuf, Vec<i32>)> {
        let [file, ..] = self.freezer();
        let mut mounts = self.hierarchies.iter().map(Hierarchy::mount_point);
        let Some(mount) = mounts.find(|mount| mount.join(path).join(file).exists()) else { return Vec::new() };
        let populated = |dir: PathBuf| {
            Some((dir.strip_prefix(mount).ok()?.to_owned(), processes_in(&dir))).filter(|(_, pids)| !pids.is_empty())
        };
        subtree(&mount.join(path)).into_iter().filter_map(populated).collect()
    }

    /// Returns whether the cgroup is frozen.
    pub(crate) fn is_frozen(&self, path: &Path) -> bool {
        let [.., file, line] = self.freezer();
        self.read(path, file).is_some_and(|text| text.lines().any(|candidate| candidate == line))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::fake;
    use super::*;

    #[test]
    fn settings_are_written_only_to_existing_files() {
        let (dir, cgroups) = fake(&[("pids", "cgroup", "rw,pids"), ("cpu", "cgroup", "rw,cpu")]);
        for path in ["pids/a/b", "cpu/a/b"] {
            fs::create_dir_all(dir.path().join(path)).expect("created");
        }
        fs::write(dir.path().join("cpu/a/cpu.shares"), "").expect("written");
        fs::write(dir.path().join("pids/a/cgroup.procs"), "7\n12\n").expect("written");
        fs::write(dir.path().join("pids/a/b/cgroup.procs"), "9\n").expect("written");
        fs::write(dir.path().join("cpu/a/cgroup.procs"), "0\n7\n").expect("written");
        let setting = |file: &str| [(file.to_owned(), "512".to_owned())];
        cgroups.write(Path::new("a"), &setting("cpu.shares")).expect("written");
        assert_eq!(cgroups.read(Path::new("a"), "cpu.shares").as_deref(), Some("512"));
        let refused = cgroups.write(Path::new("a"), &setting("cpu.idle")).expect_err("there is none").to_string();
        assert_eq!(refused, "cannot write \"512\" to cpu.idle of the cgroup: this machine has no such setting");
        assert_eq!(cgroups.processes(Path::new("a")), [7, 9, 12]);
    }

    #[test]
    fn freezer_state_is_read_from_its_file() {
        let (dir, cgroups) = fake(&[("freezer", "cgroup", "rw,freezer")]);
        fs::create_dir_all(dir.path().join("freezer/a")).expect("created");
        fs::write(dir.path().join("freezer/a/freezer.state"), "THAWED\n").expect("written");
        assert!(!cgroups.is_frozen(Path::new("a")));
        cgroups.freeze(Path::new("a"), true).expect("frozen");
        assert!(cgroups.is_frozen(Path::new("a")));
        cgroups.freeze(Path::new("a"), false).expect("thawed");
        assert!(!cgroups.is_frozen(Path::new("a")));
    }
}
