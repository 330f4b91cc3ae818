//! Combined limits of all pods, and the cgroups of the QoS classes.
//!
//! A pod competes for CPU within its class, and the classes compete with each other. So a class's weight is the sum of
//! its pods' weights; otherwise a hundred pods would get no more than one pod of another class. BestEffort pods get
//! what is left. Memory protection is summed in the same way, because a cgroup's protection is capped by its
//! ancestors'.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use corten_spec::Resources;

use super::settings::{MAX_SHARES, MIN_SHARES, set, shares_of_weight};
use super::{Cgroups, Hierarchy};
use crate::types::PODS;

/// Cgroup names of the QoS classes.
const CLASSES: [&str; 3] = [GUARANTEED, BURSTABLE, BEST_EFFORT];
const GUARANTEED: &str = "guaranteed";
const BURSTABLE: &str = "burstable";
const BEST_EFFORT: &str = "besteffort";
/// Bytes of headroom above current usage when a new combined limit is lower than that.
const MEMORY_HEADROOM: i64 = 64 << 20;

/// A pod's contribution to the totals of its QoS class.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct PodRequests {
    /// CPU shares.
    shares: u64,
    /// Bytes protected from reclaim.
    memory: i64,
}

impl PodRequests {
    /// Returns the requests updated with new limits.
    fn with(self, limits: &Resources) -> Self {
        let memory = limits.memory_min.or(limits.memory_low);
        Self { shares: limits.cpu_shares.unwrap_or(self.shares), memory: memory.unwrap_or(self.memory) }
    }
}

/// Cached requests by class cgroup and pod cgroup name. Reading hundreds of files whenever a pod is added or removed
/// would take longer than creating its cgroup.
pub(super) type RequestsByClass = BTreeMap<PathBuf, BTreeMap<OsString, PodRequests>>;

impl Cgroups {
    /// Returns the parent cgroup of all pods.
    pub(crate) fn pods(&self) -> PathBuf {
        self.root.join(PODS)
    }

    /// Returns the UID of the [`Self::pod`] that a process with this `/proc/PID/cgroup` is in or below.
    pub(crate) fn pod_in(&self, membership: &str) -> Option<String> {
        let parent = format!("/{}/", self.pods().display());
        membership.lines().find_map(|line| {
            let mut names = line.split_once(&parent)?.1.split('/');
            let is_class = CLASSES.contains(&names.next()?);
            names.next()?.strip_prefix("pod").filter(|_| is_class).map(str::to_owned)
        })
    }

    /// Creates the pods cgroup and one per QoS class, weighted by the pods that already exist.
    pub(crate) fn create_root(&self) -> io::Result<()> {
        let mut all = self.requests.lock();
        for class in CLASSES {
            let path = self.pods().join(class);
            self.create_in_hierarchies(&path, &Resources::default())?;
            let read_pod = |pod: String| Some((OsString::from(&pod), self.read_requests(&path.join(pod))?));
            // BestEffort pods have no requests.
            let names = if class == BEST_EFFORT { Vec::new() } else { self.children(&path) };
            let pods: BTreeMap<OsString, PodRequests> = names.into_iter().filter_map(read_pod).collect();
            self.set_shares(&path, pods.values().map(|requests| requests.shares).sum());
            all.insert(path, pods);
        }
        self.update_nested_shares(&all);
        self.update_memory_protection(&all);
        Ok(())
    }

    /// Returns the possible cgroup paths of a pod whose QoS class is unknown.
    pub(crate) fn pod_candidates(&self, uid: &str) -> [PathBuf; 3] {
        CLASSES.map(|class| self.pod(class, uid))
    }

    /// Records a pod's limits (`None` once it is removed) and updates the totals of its class. Does nothing for other
    /// cgroups.
    pub(super) fn record_requests(&self, path: &Path, limits: Option<&Resources>) {
        let (Some(class), Some(pod)) = (path.parent(), path.file_name()) else { return };
        if class.parent() != Some(&self.pods()) || class.ends_with(BEST_EFFORT) {
            return;
        }
        // Hold the lock while writing, so that a stale sum never overwrites a newer one.
        let mut all = self.requests.lock();
        let pods = all.entry(class.to_owned()).or_default();
        let before = pods.get(pod).copied().unwrap_or_default();
        let after = match limits {
            Some(limits) => {
                let after = before.with(limits);
                pods.insert(pod.to_owned(), after);
                after
            }
            None => {
                pods.remove(pod);
                PodRequests::default()
            }
        };
        if before.shares != after.shares {
            self.set_shares(class, pods.values().map(|requests| requests.shares).sum());
            self.update_nested_shares(&all);
        }
        if before.memory != after.memory {
            self.update_memory_protection(&all);
        }
    }

    /// Weights a nested engine's root by the sum of its pods, since it competes with the outer engine's classes. The
    /// weight of the node's root is set by `limit_all`.
    fn update_nested_shares(&self, all: &RequestsByClass) {
        if self.is_inner {
            self.set_shares(&self.root, all.values().flat_map(BTreeMap::values).map(|requests| requests.shares).sum());
        }
    }

    /// Sets the memory protection of each class and its ancestors to the sum of their pods'.
    fn update_memory_protection(&self, all: &RequestsByClass) {
        let sum = |class: &str| {
            let pods = all.get(&self.pods().join(class)).into_iter().flat_map(BTreeMap::values);
            Some(pods.map(|requests| requests.memory).sum::<i64>())
        };
        let (guaranteed, burstable) = (sum(GUARANTEED), sum(BURSTABLE));
        let both = Resources { memory_min: guaranteed, memory_low: burstable, ..Resources::default() };
        self.apply(&self.root, &both);
        self.apply(&self.pods(), &both);
        self.apply(&self.pods().join(GUARANTEED), &Resources { memory_low: None, ..both.clone() });
        self.apply(&self.pods().join(BURSTABLE), &Resources { memory_min: None, ..both });
    }

    /// Sets the combined limits of all pods, to keep reserved resources free. `None` removes a limit that an earlier
    /// engine may have set.
    pub(crate) fn limit_all(&self, limits: &Resources) {
        let pods = self.pods();
        // A limit below current usage would cause OOM kills. Stay above it and let eviction free memory first.
        let used = i64::try_from(self.usage(&pods).working_set).unwrap_or(i64::MAX);
        let memory = limits.memory_limit.map(|limit| limit.max(used.saturating_add(MEMORY_HEADROOM)));
        let text = |limit: Option<i64>, none: &str| limit.map_or_else(|| none.to_owned(), |limit| limit.to_string());
        for hierarchy in &self.hierarchies {
            let dir = hierarchy.mount_point().join(&pods);
            // Unlike a pod's limit, this one does not restrict swap.
            let memory = match hierarchy {
                Hierarchy::V1(..) => ("memory.limit_in_bytes", text(memory, "-1")),
                Hierarchy::V2(_) => ("memory.max", text(memory, "max")),
            };
            let settings = [memory, ("pids.max", text(limits.pids_limit, "max"))];
            set(&dir, settings.into_iter().filter(|(file, _)| dir.join(file).exists()).collect());
            let (file, default_value) = match hierarchy {
                Hierarchy::V1(..) => ("cpu.shares", "1024"),
                Hierarchy::V2(_) => ("cpu.weight", "100"),
            };
            if limits.cpu_shares.is_none() && hierarchy.mount_point().join(&self.root).join(file).exists() {
                hierarchy.set(&self.root, vec![(file, default_value.to_owned())]);
            }
        }
        if let Some(shares) = limits.cpu_shares {
            // The pods cgroup has no siblings to compete with; its parent competes with the rest of the host.
            self.set_shares(&self.root, shares);
        }
    }

    /// Returns the bytes of memory left under the combined pod limit, or `None` if there is no limit.
    pub(crate) fn memory_left(&self) -> Option<u64> {
        let pods = self.pods();
        let read = |file: PathBuf| fs::read_to_string(file).ok()?.trim().parse::<u64>().ok();
        let limit = self.hierarchies.iter().find_map(|hierarchy| match hierarchy {
            Hierarchy::V1(mount, _) => read(mount.join(&pods).join("memory.limit_in_bytes")),
            Hierarchy::V2(mount) => read(mount.join(&pods).join("memory.max")),
        });
        // Cgroup v1 reports no limit as a very large number.
        let limit = limit.filter(|limit| *limit < 1 << 60)?;
        Some(limit.saturating_sub(self.usage(&pods).working_set))
    }

    /// Sets a cgroup's CPU shares.
    fn set_shares(&self, path: &Path, shares: u64) {
        let shares = shares.clamp(MIN_SHARES, MAX_SHARES);
        self.apply(path, &Resources { cpu_shares: Some(shares), ..Resources::default() });
    }

    fn apply(&self, path: &Path, limits: &Resources) {
        for hierarchy in &self.hierarchies {
            hierarchy.set(path, hierarchy.settings(&hierarchy.mount_point().join(path), limits));
        }
    }

    /// Reads a pod's requests from its cgroup. Returns `None` without a CPU controller.
    fn read_requests(&self, path: &Path) -> Option<PodRequests> {
        let read =
            |mount: &Path, file: &str| fs::read_to_string(mount.join(path).join(file)).ok()?.trim().parse::<i64>().ok();
        let shares = self.hierarchies.iter().find_map(|hierarchy| match hierarchy {
            Hierarchy::V1(mount, _) => read(mount, "cpu.shares").map(i64::cast_unsigned),
            Hierarchy::V2(mount) => read(mount, "cpu.weight").map(|weight| shares_of_weight(weight.cast_unsigned())),
        });
        let protected = self.hierarchies.iter().filter_map(|hierarchy| match hierarchy {
            Hierarchy::V1(..) => None,
            Hierarchy::V2(mount) => read(mount, "memory.min").max(read(mount, "memory.low")),
        });
        Some(PodRequests { shares: shares?, memory: protected.max().unwrap_or(0) })
    }
}

#[cfg(test)]
mod tests {
    use corten_shim::LogLimits;

    use super::*;
    use crate::cgroup::tests::fake;
    use crate::types::EngineConfig;

    fn shares(shares: u64) -> Resources {
        Resources { cpu_shares: Some(shares), ..Resources::default() }
    }

    #[test]
    fn class_shares_are_the_sum_of_pod_shares() {
        let (dir, cgroups) = fake(&[("cpu", "cgroup", "rw,cpu")]);
        let mount = dir.path().join("cpu");
        let read = |class: &str| {
            let text = fs::read_to_string(mount.join("corten/pods").join(class).join("cpu.shares")).expect("written");
            text.parse::<u64>().expect("a number")
        };
        cgroups.create_root().expect("created");
        assert_eq!(CLASSES.map(read), [2, 2, 2]);
        let [web, db] = ["web", "db"].map(|uid| cgroups.pod("Burstable", uid));
        cgroups.create(&web, &shares(512)).expect("created");
        cgroups.create(&db, &shares(1024)).expect("created");
        cgroups.create(&db.join("container"), &shares(700)).expect("created");
        cgroups.create(&cgroups.pod("BestEffort", "idle"), &shares(2)).expect("created");
        cgroups.create(&cgroups.pod("BestEffort", "lazy"), &shares(2)).expect("created");
        assert_eq!(CLASSES.map(read), [2, 1536, 2]);
        cgroups.update(&web, &shares(100)).expect("changed");
        assert_eq!(read("burstable"), 1124);
        cgroups.update(&web, &Resources::default()).expect("nothing changed");
        assert_eq!(read("burstable"), 1124);

        // A restarted engine reads the existing pods.
        fs::write(mount.join("corten/pods/burstable/cpu.shares"), "1024").expect("written");
        let next = Cgroups { requests: std::sync::Arc::default(), ..cgroups };
        next.create_root().expect("created");
        assert_eq!(CLASSES.map(read), [2, 1124, 2]);
        // On cgroupfs the files would disappear with their directory.
        fs::remove_dir_all(mount.join(&db)).expect("removed");
        next.remove(&db).expect("removed");
        assert_eq!(read("burstable"), 100);
    }

    #[test]
    fn memory_protection_is_summed_at_every_level() {
        let (dir, cgroups) = fake(&[("unified", "cgroup2", "rw")]);
        let mount = dir.path().join("unified");
        let add_cgroup = |path: &str| {
            fs::create_dir_all(mount.join(path)).expect("created");
            fs::write(mount.join(path).join("cgroup.controllers"), "memory cpu").expect("written");
        };
        let read = |path: &str| {
            ["memory.min", "memory.low"].map(|file| fs::read_to_string(mount.join(path).join(file)).unwrap_or_default())
        };
        for path in ["corten", "corten/pods", "corten/pods/guaranteed", "corten/pods/burstable"] {
            add_cgroup(path);
        }
        cgroups.create_root().expect("created");
        let protect = |bytes, class: &str| match class {
            "Guaranteed" => Resources { memory_min: Some(bytes), ..shares(2) },
            _ => Resources { memory_low: Some(bytes), ..shares(2) },
        };
        for (uid, class, bytes) in [("a", "Guaranteed", 100), ("b", "Burstable", 20), ("c", "Burstable", 3)] {
            let path = cgroups.pod(class, uid);
            add_cgroup(&path.to_string_lossy());
            cgroups.create(&path, &protect(bytes, class)).expect("created");
        }
        assert_eq!(read("corten/pods/guaranteed"), ["100", ""].map(str::to_owned));
        assert_eq!(read("corten/pods/burstable"), ["", "23"].map(str::to_owned));
        assert_eq!(
            [read("corten"), read("corten/pods")],
            [["100", "23"], ["100", "23"]].map(|values| values.map(str::to_owned))
        );
        cgroups.update(&cgroups.pod("Burstable", "b"), &protect(50, "Burstable")).expect("changed");
        assert_eq!(read("corten")[1], "53");

        // Restart the engine, then remove a pod.
        let next = Cgroups { requests: std::sync::Arc::default(), ..cgroups };
        next.create_root().expect("created");
        assert_eq!(read("corten/pods"), ["100", "53"].map(str::to_owned));
        let removed = next.pod("Guaranteed", "a");
        fs::remove_dir_all(mount.join(&removed)).expect("removed");
        next.remove(&removed).expect("removed");
        assert_eq!(read("corten/pods"), ["0", "53"].map(str::to_owned));
    }

    #[test]
    fn combined_limits_apply_to_the_pods_cgroup() {
        let (dir, cgroups) = fake(&[("unified", "cgroup2", "rw")]);
        let (root, pods) = (dir.path().join("unified/corten"), dir.path().join("unified/corten/pods"));
        fs::create_dir_all(&pods).expect("created");
        for (file, text) in [("memory.max", "max"), ("pids.max", "max"), ("memory.current", "5000")] {
            fs::write(pods.join(file), text).expect("written");
        }
        fs::write(root.join("cgroup.controllers"), "cpu memory pids").expect("written");
        let read = |file: &str| fs::read_to_string(pods.join(file)).expect("written");
        let limits = |memory| Resources { memory_limit: Some(memory), pids_limit: Some(7), ..shares(2048) };
        cgroups.limit_all(&limits(1 << 30));
        assert_eq!((read("memory.max"), read("pids.max")), ((1 << 30).to_string(), "7".to_owned()));
        assert_eq!(cgroups.memory_left(), Some((1 << 30) - 5000));
        assert_eq!(fs::read_to_string(root.join("cpu.weight")).expect("written"), "174");
        cgroups.limit_all(&limits(1000));
        assert_eq!(read("memory.max"), (5000 + MEMORY_HEADROOM).to_string(), "the limit stays above usage");
        cgroups.limit_all(&Resources::default());
        assert_eq!((read("memory.max"), read("pids.max")), ("max".to_owned(), "max".to_owned()));
        assert_eq!(cgroups.memory_left(), None);
        assert!(!pods.join("memory.swap.max").exists());
    }

    #[test]
    fn combined_limits_cover_a_nested_engine() {
        let config = EngineConfig {
            data_dir: PathBuf::new(),
            run_dir: PathBuf::new(),
            cgroup_root: PathBuf::from("/corten"),
            logs: LogLimits::default(),
            is_inner: false,
            cdi_dirs: Vec::new(),
        };
        let [inner, outer] = [config.nested("cri"), config].map(|config| Cgroups::new(Vec::new(), &config.cgroup_root));
        assert!(inner.pod("Burstable", "u").starts_with(outer.pods()));
    }

    #[test]
    fn a_nested_engine_is_weighted_by_its_pods() {
        let (dir, outer) = fake(&[("cpu", "cgroup", "rw,cpu")]);
        let read = |path: &Path| fs::read_to_string(dir.path().join("cpu").join(path).join("cpu.shares")).ok();
        let inner = Cgroups { root: outer.pods().join("cri"), requests: std::sync::Arc::default(), ..outer.clone() };
        let inner = inner.inner(true);
        outer.create_root().expect("created");
        inner.create_root().expect("created");
        assert_eq!(read(&inner.root).as_deref(), Some("2"));
        for (class, uid) in [("Guaranteed", "a"), ("Burstable", "b"), ("BestEffort", "c")] {
            inner.create(&inner.pod(class, uid), &shares(300)).expect("created");
        }
        assert_eq!(read(&inner.root).as_deref(), Some("600"));
        let next = Cgroups { requests: std::sync::Arc::default(), ..inner };
        next.create_root().expect("created");
        assert_eq!(read(&next.root).as_deref(), Some("600"));
        outer.create(&outer.pod("Burstable", "d"), &shares(700)).expect("created");
        assert_eq!(read(&outer.root), None, "that is for `limit_all`");
        // A node whose configured cgroup root happens to be under a `pods` directory.
        let other = Cgroups { root: PathBuf::from("pods/corten"), requests: std::sync::Arc::default(), ..outer };
        other.create_root().expect("created");
        other.create(&other.pod("Burstable", "e"), &shares(700)).expect("created");
        assert_eq!(read(&other.root), None);
    }
}
