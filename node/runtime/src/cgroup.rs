//! Pod and container cgroups, for v1 and v2, in all hierarchies that the host has mounted.
//!
//! The path is `<root>/pods/<qos>/pod<uid>/<container>` in every hierarchy, so killing, usage and emptiness checks work
//! on both versions. A limit that the kernel rejects is logged and does not prevent a start. On systemd hosts, systemd
//! creates the root (`unit`).

mod files;
mod huge_pages;
mod qos;
mod unit;
mod usage;

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::devices::{self, AllowedDevice};
use crate::types::Resources;
use qos::RequestsByClass;
use unit::Unit;

pub(crate) use qos::PODS;
pub use unit::cgroup_root;

/// A mounted hierarchy.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Hierarchy {
    /// Cgroup v1, with these controllers.
    V1(PathBuf, Vec<String>),
    /// Cgroup v2.
    V2(PathBuf),
}

impl Hierarchy {
    fn mount_point(&self) -> &Path {
        match self {
            Self::V1(mount, _) | Self::V2(mount) => mount,
        }
    }

    /// Returns false for a mount that is listed in mountinfo but hidden by a later mount.
    fn is_visible(&self) -> bool {
        let magic = if matches!(self, Self::V1(..)) { libc::CGROUP_SUPER_MAGIC } else { libc::CGROUP2_SUPER_MAGIC };
        rustix::fs::statfs(self.mount_point()).is_ok_and(|found| found.f_type == magic)
    }

    fn settings(&self, dir: &Path, resources: &Resources) -> Settings {
        match self {
            Self::V1(_, controllers) => settings_v1(dir, controllers, resources),
            Self::V2(_) => settings_v2(dir, resources),
        }
    }

    /// Applies settings to a cgroup. For a systemd unit, they are set through systemd.
    fn set(&self, path: &Path, settings: Settings) {
        let dir = self.mount_point().join(path);
        match Unit::from_path(path) {
            Some(unit) if matches!(self, Self::V2(_)) => unit.set(&dir, settings),
            _ => set(&dir, settings),
        }
    }
}

/// The host's cgroup hierarchies and the runtime's root in them.
#[derive(Clone, Debug)]
pub(crate) struct Cgroups {
    hierarchies: Vec<Hierarchy>,
    root: PathBuf,
    /// Subtree in which processes may be moved into a leaf cgroup, so that controllers can be enabled.
    owned: PathBuf,
    /// The root is nested under another engine's pods cgroup.
    is_inner: bool,
    requests: Arc<Mutex<RequestsByClass>>,
}

/// CFS period in microseconds.
const CFS_PERIOD_MICROS: u64 = 100_000;

/// Returns whether memory limits can be enforced. Some namespaces have no cgroups mounted.
#[must_use]
pub fn can_limit_memory(root: &Path) -> bool {
    Cgroups::find(root).is_ok_and(|cgroups| cgroups.can_limit_memory())
}

impl Cgroups {
    /// Discovers the host's hierarchies.
    pub(crate) fn find(root: &Path) -> io::Result<Self> {
        // Everything under the root may be killed, and an empty root would cover the whole host.
        let parts = root.components().filter(|part| !matches!(part, Component::RootDir | Component::CurDir));
        if parts.clone().count() == 0 || !parts.into_iter().all(|part| matches!(part, Component::Normal(_))) {
            let message = format!(
                "{:?} is not a valid cgroup root; use a dedicated cgroup such as /corten",
                root.display().to_string()
            );
            return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
        }
        let mut cgroups = Self::parse(&fs::read_to_string("/proc/self/mountinfo")?, root);
        cgroups.hierarchies.retain(Hierarchy::is_visible);
        Ok(cgroups)
    }

    /// Returns whether the memory controller is available.
    pub(crate) fn can_limit_memory(&self) -> bool {
        self.hierarchies.iter().any(|hierarchy| match hierarchy {
            Hierarchy::V1(_, controllers) => controllers.iter().any(|controller| controller == "memory"),
            Hierarchy::V2(mount) => fs::read_to_string(mount.join("cgroup.controllers"))
                .is_ok_and(|all| all.split_whitespace().any(|controller| controller == "memory")),
        })
    }

    fn parse(mountinfo: &str, root: &Path) -> Self {
        let hierarchies = mountinfo.lines().filter_map(|line| {
            let (left, right) = line.split_once(" - ")?;
            let mount = PathBuf::from(left.split(' ').nth(4)?);
            let mut right = right.split(' ');
            let (kind, options) = (right.next()?, right.nth(1)?);
            match kind {
                "cgroup2" => Some(Hierarchy::V2(mount)),
                "cgroup" => Some(Hierarchy::V1(mount, options.split(',').map(str::to_owned).collect())),
                _ => None,
            }
        });
        let root = root.strip_prefix("/").unwrap_or(root).to_owned();
        let hierarchies = hierarchies.collect();
        Self { hierarchies, root, owned: PathBuf::new(), is_inner: false, requests: Arc::default() }
    }

    /// For a root chosen by the caller: ancestor cgroups belong to others, so their processes are never moved.
    pub(crate) fn with_foreign_ancestors(self) -> Self {
        Self { owned: self.root.clone(), ..self }
    }

    /// Sets whether the root is nested under another engine's pods cgroup.
    pub(crate) fn inner(self, is_inner: bool) -> Self {
        Self { is_inner, ..self }
    }

    /// Returns a pod's cgroup path, relative to each hierarchy's mount point.
    pub(crate) fn pod(&self, qos: &str, uid: &str) -> PathBuf {
        self.pods().join(qos.to_lowercase()).join(format!("pod{uid}"))
    }

    /// Creates a cgroup in all hierarchies and sets its limits. Returns the `cgroup.procs` files for joining it.
    pub(crate) fn create(&self, path: &Path, resources: &Resources) -> io::Result<Vec<PathBuf>> {
        let procs = self.create_in_hierarchies(path, resources)?;
        self.record_requests(path, Some(resources));
        Ok(procs)
    }

    fn create_in_hierarchies(&self, path: &Path, resources: &Resources) -> io::Result<Vec<PathBuf>> {
        self.ensure_scope();
        let mut procs = Vec::new();
        for hierarchy in &self.hierarchies {
            let dir = hierarchy.mount_point().join(path);
            match hierarchy {
                Hierarchy::V1(mount, controllers) => {
                    create_cgroup_dirs(mount, path, |parent, dir| inherit_cpuset(parent, dir, controllers))?;
                }
                Hierarchy::V2(mount) => {
                    let owned = mount.join(&self.owned);
                    create_cgroup_dirs(mount, path, |parent, _| {
                        enable_controllers(parent, parent.starts_with(&owned))
                    })?;
                }
            }
            set(&dir, hierarchy.settings(&dir, resources));
            hierarchy.limit_huge_pages(path, &resources.huge_pages);
            procs.push(dir.join("cgroup.procs"));
        }
        Ok(procs)
    }

    /// Updates the limits of a cgroup in use, stopping at the first that the kernel rejects.
    pub(crate) fn update(&self, path: &Path, resources: &Resources) -> io::Result<()> {
        let used = self.usage(path).working_set;
        if let Some(limit) =
            resources.memory_limit.filter(|limit| u64::try_from(*limit).is_ok_and(|bytes| bytes < used))
        {
            // The kernel would OOM-kill processes to meet the limit.
            let why = format!("attempting to set the memory limit ({limit}) below current usage ({used})");
            return Err(io::Error::other(why));
        }
        for hierarchy in &self.hierarchies {
            let dir = hierarchy.mount_point().join(path);
            for (file, value) in hierarchy.settings(&dir, resources) {
                let failed = |error| io::Error::other(format!("cannot write {value} to {file}: {error}"));
                fs::write(dir.join(file), &value).map_err(failed)?;
            }
            hierarchy.limit_huge_pages(path, &resources.huge_pages);
        }
        self.record_requests(path, Some(resources));
        Ok(())
    }

    /// Sets `memory.oom.group` (v2 only), so that an OOM kill ends all of a container's processes. Not for a pod's
    /// cgroup, where it would also kill the shim and the other containers.
    pub(crate) fn enable_oom_group(&self, path: &Path) {
        const FILE: &str = "memory.oom.group";
        let mut dirs = self.hierarchies.iter().map(|hierarchy| hierarchy.mount_point().join(path));
        if let Some(dir) = dirs.find(|dir| dir.join(FILE).exists()) {
            set(&dir, vec![(FILE, "1".to_owned())]);
        }
    }

    /// Denies access to all devices except the defaults and `extra`. Returns false if the host cannot enforce this.
    pub(crate) fn restrict_devices(&self, path: &Path, extra: &[AllowedDevice]) -> bool {
        for hierarchy in &self.hierarchies {
            let dir = hierarchy.mount_point().join(path);
            match hierarchy {
                Hierarchy::V1(_, controllers) if controllers.iter().any(|controller| controller == "devices") => {
                    // One rule per write. Deny all first, because the list would otherwise only grow.
                    let rules =
                        || devices::ALLOWED.map(str::to_owned).into_iter().chain(extra.iter().map(AllowedDevice::line));
                    let allowed = || rules().try_for_each(|rule| fs::write(dir.join("devices.allow"), rule));
                    match fs::write(dir.join("devices.deny"), "a").and_then(|()| allowed()) {
                        Ok(()) => return true,
                        Err(error) => tracing::warn!(path = %dir.display(), %error, "cannot restrict devices"),
                    }
                }
                Hierarchy::V1(..) => {}
                // On a hybrid host the v1 controller may come later in the list, but either one is enough.
                Hierarchy::V2(_) => match devices::restrict(&dir, extra) {
                    Ok(()) => return true,
                    Err(error) => tracing::warn!(path = %dir.display(), %error, "cannot restrict devices"),
                },
            }
        }
        false
    }

    /// Returns whether memory limits use cgroup v2.
    pub(crate) fn is_v2(&self) -> bool {
        !self
            .hierarchies
            .iter()
            .any(|item| matches!(item, Hierarchy::V1(_, names) if names.iter().any(|item| item == "memory")))
    }

    /// Returns the file that counts the cgroup's OOM kills.
    pub(crate) fn oom_file(&self, path: &Path) -> Option<PathBuf> {
        let mut files = self.hierarchies.iter().map(|hierarchy| match hierarchy {
            Hierarchy::V1(mount, _) => mount.join(path).join("memory.oom_control"),
            Hierarchy::V2(mount) => mount.join(path).join("memory.events"),
        });
        files.find(|file| file.exists())
    }

    /// Kills every process in a cgroup and its descendants.
    pub(crate) fn kill(&self, path: &Path) {
        for hierarchy in &self.hierarchies {
            let dir = hierarchy.mount_point().join(path);
            if matches!(hierarchy, Hierarchy::V2(_)) && fs::write(dir.join("cgroup.kill"), "1").is_ok() {
                continue;
            }
            for dir in subtree(&dir) {
                let text = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
                for pid in
                    text.lines().filter_map(|line| line.parse::<i32>().ok().and_then(rustix::process::Pid::from_raw))
                {
                    let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
                }
                // In cgroup v1 a frozen process does not die until it is thawed.
                let freezer = dir.join("freezer.state");
                if freezer.exists() {
                    let _ = fs::write(freezer, "THAWED");
                }
            }
        }
    }

    /// Kills the remaining processes of a cgroup and removes it with its descendants. Blocks while they exit.
    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        for attempt in 0..200_u32 {
            let (mut busy, mut failure) = (false, None);
            for hierarchy in &self.hierarchies {
                for dir in subtree(&hierarchy.mount_point().join(path)) {
                    match fs::remove_dir(&dir).map_err(|error| (error.kind(), error)) {
                        // It still has processes, or they have just created a child cgroup.
                        Err((io::ErrorKind::ResourceBusy | io::ErrorKind::DirectoryNotEmpty, _)) => busy = true,
                        // A read-only hierarchy returns an error even for a cgroup that does not exist.
                        Err((_, error)) if dir.exists() => failure = Some(error),
                        _ => {}
                    }
                }
            }
            if !busy {
                failure.map_or(Ok(()), Err)?;
                self.record_requests(path, None);
                return Ok(());
            }
            self.kill(path);
            std::thread::sleep(Duration::from_millis(u64::from(attempt.min(20))));
        }
        Err(io::Error::other(format!("processes in the cgroup {} did not exit", path.display())))
    }

    /// The cgroup of processes that serve the pods and outlive the daemon.
    pub(crate) fn auxiliary(&self) -> PathBuf {
        self.root.join("auxiliary")
    }

    /// Removes the cgroups of all pods and auxiliary processes, and the root if it is then empty.
    pub(crate) fn remove_all(&self) -> io::Result<()> {
        self.remove(&self.pods())?;
        self.remove(&self.auxiliary())?;
        self.stop_scope()?;
        for hierarchy in &self.hierarchies {
            let _ = fs::remove_dir(hierarchy.mount_point().join(&self.root));
        }
        Ok(())
    }
}

/// Creates the directories of `path`. Calls `prepare` with each parent and child, starting at the first missing one.
fn create_cgroup_dirs(mount: &Path, path: &Path, prepare: impl Fn(&Path, &Path)) -> io::Result<()> {
    create_cgroup_dir(mount, &mount.join(path), &prepare)
}

fn create_cgroup_dir(mount: &Path, dir: &Path, prepare: &dyn Fn(&Path, &Path)) -> io::Result<()> {
    let Some(parent) = dir.parent().filter(|_| dir != mount) else { return Ok(()) };
    match fs::create_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound && parent != mount => {
            create_cgroup_dir(mount, parent, prepare)?;
            return create_cgroup_dir(mount, dir, prepare);
        }
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        // An existing cgroup may have been left half-prepared by a crashed process.
        _ => prepare(parent, dir),
    }
    Ok(())
}

/// Copies the parent's CPUs and memory nodes, because a new v1 cpuset is empty.
fn inherit_cpuset(parent: &Path, dir: &Path, controllers: &[String]) {
    if !controllers.iter().any(|controller| controller == "cpuset") {
        return;
    }
    for file in ["cpuset.cpus", "cpuset.mems"] {
        let current = fs::read_to_string(dir.join(file)).unwrap_or_default();
        if current.trim().is_empty()
            && let Ok(value) = fs::read_to_string(parent.join(file))
        {
            let _ = fs::write(dir.join(file), value.trim());
        }
    }
}

/// Enables controllers for the children of a v2 cgroup. Moves its processes out of the way only if `is_owned`.
fn enable_controllers(parent: &Path, is_owned: bool) {
    let words = |file: &str| fs::read_to_string(parent.join(file)).unwrap_or_default();
    let (available, enabled) = (words("cgroup.controllers"), words("cgroup.subtree_control"));
    let wanted = available.split_whitespace().filter(|name| ["cpu", "memory", "pids", "cpuset", "io"].contains(name));
    let missing: Vec<&str> =
        wanted.filter(|name| !enabled.split_whitespace().any(|controller| controller == *name)).collect();
    if is_owned && !missing.is_empty() {
        move_processes_to_leaf(parent);
    }
    for controller in missing {
        let _ = fs::write(parent.join("cgroup.subtree_control"), format!("+{controller}"));
    }
}

/// Moves the processes of a v2 cgroup into a leaf, to satisfy the no-internal-processes rule. This is needed in a
/// container, whose top cgroup is not the real root, and in a newly created systemd unit.
fn move_processes_to_leaf(dir: &Path) {
    // The real root, the only cgroup without `cgroup.type`, is exempt from the rule.
    if !dir.join("cgroup.type").exists() {
        return;
    }
    let leaf = dir.join("init");
    // Repeat, because a process that forks while it is moved leaves its children behind.
    for _ in 0..10 {
        let processes = fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default();
        if processes.is_empty() {
            return;
        }
        let _ = fs::create_dir(&leaf);
        for process in processes.lines() {
            // It may have exited.
            let _ = fs::write(leaf.join("cgroup.procs"), process);
        }
    }
    tracing::warn!(path = %dir.display(), "cannot move processes out of a cgroup; its children will have no limits");
}

/// Cgroup file names and the values to write, in order.
type Settings = Vec<(&'static str, String)>;

/// Writes settings. Failures are logged and do not prevent a start.
fn set(dir: &Path, settings: Vec<(&str, String)>) {
    for (file, value) in settings {
        let path = dir.join(file);
        if let Err(error) = fs::write(&path, &value) {
            tracing::warn!(path = %path.display(), value, %error, "cannot set a limit");
        }
    }
}

fn settings_v1(dir: &Path, controllers: &[String], resources: &Resources) -> Settings {
    let has = |name: &str| controllers.iter().any(|controller| controller == name);
    let mut settings = Settings::new();
    if has("cpu") {
        settings.extend(resources.cpu_shares.map(|shares| ("cpu.shares", shares.to_string())));
        if let Some(quota) = resources.cpu_quota {
            settings.push(("cpu.cfs_period_us", CFS_PERIOD_MICROS.to_string()));
            settings.push(("cpu.cfs_quota_us", quota.to_string()));
        }
    }
    if has("memory")
        && let Some(limit) = resources.memory_limit
    {
        settings.push(("memory.limit_in_bytes", limit.to_string()));
        // Limit memory plus swap too, so that swap cannot bypass the limit. The file is absent without swap accounting.
        const MEMSW_LIMIT: &str = "memory.memsw.limit_in_bytes";
        if let Ok(both) = fs::read_to_string(dir.join(MEMSW_LIMIT)) {
            // It must never be below the memory limit, so it is written first when growing.
            let grows = both.trim().parse::<i64>().is_ok_and(|both| limit < 0 || both < limit);
            let position = settings.len() - usize::from(grows);
            settings.insert(position, (MEMSW_LIMIT, limit.to_string()));
        }
    }
    if has("pids") {
        settings.extend(resources.pids_limit.map(|limit| ("pids.max", format_limit(limit))));
    }
    if has("cpuset") {
        settings.extend(resources.cpuset.clone().map(|cpus| ("cpuset.cpus", cpus)));
    }
    settings
}

fn settings_v2(dir: &Path, resources: &Resources) -> Settings {
    let available = fs::read_to_string(dir.join("cgroup.controllers")).unwrap_or_default();
    let has = |name: &str| available.split_whitespace().any(|controller| controller == name);
    let mut settings = Settings::new();
    if has("cpu") {
        settings.extend(resources.cpu_shares.map(|shares| ("cpu.weight", weight(shares).to_string())));
        settings.extend(
            resources.cpu_quota.map(|quota| ("cpu.max", format!("{} {CFS_PERIOD_MICROS}", format_limit(quota)))),
        );
    }
    if has("memory")
        && let Some(limit) = resources.memory_limit
    {
        settings.push(("memory.max", format_limit(limit)));
        // Swap must not bypass the limit.
        if dir.join("memory.swap.max").exists() {
            settings.push(("memory.swap.max", format_limit(limit.min(0))));
        }
    }
    if has("memory") {
        let Resources { memory_high, memory_min, memory_low, .. } = resources;
        let all = [("memory.high", memory_high), ("memory.min", memory_min), ("memory.low", memory_low)];
        settings.extend(all.into_iter().filter_map(|(file, bytes)| Some((file, format_limit((*bytes)?)))));
    }
    if has("pids") {
        settings.extend(resources.pids_limit.map(|limit| ("pids.max", format_limit(limit))));
    }
    if has("cpuset") {
        settings.extend(resources.cpuset.clone().map(|cpus| ("cpuset.cpus", cpus)));
    }
    settings
}

/// Formats a limit for cgroup v2 or for `pids.max`: a negative value is `max`.
pub(crate) fn format_limit(limit: i64) -> String {
    if limit < 0 { "max".to_owned() } else { limit.to_string() }
}

/// The kernel's range for CPU shares.
const MIN_SHARES: u64 = 2;
const MAX_SHARES: u64 = 262_144;

/// Converts v1 shares (2 to 262144) to a v2 weight (1 to 10000). The curve passes through both ends and maps the
/// default 1024 to the default 100, which everything else on the host uses.
///
/// Formula: runc and crun, from late 2025 on.
pub(crate) fn weight(shares: u64) -> u64 {
    match shares {
        ..=MIN_SHARES => 1,
        MAX_SHARES.. => 10_000,
        _ => {
            let log = (shares as f64).log2();
            let exponent = (log * log + 125.0 * log) / 612.0 - 7.0 / 34.0;
            10_f64.powf(exponent).ceil() as u64
        }
    }
}

/// Returns the smallest shares value that maps to this weight.
fn shares_of_weight(weight: u64) -> u64 {
    let (mut low, mut high) = (MIN_SHARES, MAX_SHARES);
    while low < high {
        let middle = u64::midpoint(low, high);
        if self::weight(middle) < weight {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    low
}

/// Returns a directory and all its subdirectories, deepest first.
fn subtree(dir: &Path) -> Vec<PathBuf> {
    let mut all = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            all.extend(subtree(&entry.path()));
        }
    }
    all.push(dir.to_owned());
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates fake hierarchies made of regular files.
    pub(super) fn fake(mounts: &[(&str, &str, &str)]) -> (tempfile::TempDir, Cgroups) {
        let dir = tempfile::tempdir().expect("a directory");
        let mut lines = String::new();
        for (mount, kind, options) in mounts {
            let mount = dir.path().join(mount);
            fs::create_dir_all(&mount).expect("created");
            lines.push_str(&format!("30 20 0:25 / {} rw - {kind} cgroup {options}\n", mount.display()));
        }
        let cgroups = Cgroups::parse(&lines, Path::new("/corten"));
        (dir, cgroups)
    }

    const LIMITS: Resources = Resources {
        cpu_shares: Some(512),
        cpu_quota: Some(50_000),
        memory_limit: Some(1 << 20),
        memory_high: Some(900_000),
        memory_min: None,
        memory_low: None,
        pids_limit: Some(7),
        cpuset: None,
        huge_pages: Vec::new(),
    };

    #[test]
    fn version_1_gets_each_limit_in_its_controller() {
        let (dir, cgroups) =
            fake(&[("cpu", "cgroup", "rw,cpu"), ("memory", "cgroup", "rw,memory"), ("pids", "cgroup", "rw,pids")]);
        let path = cgroups.pod("Burstable", "u");
        let procs = cgroups.create(&path, &LIMITS).expect("created");
        assert_eq!(procs.len(), 3);
        let read = |file: &str| fs::read_to_string(dir.path().join(file)).expect("written");
        assert_eq!(read("cpu/corten/pods/burstable/podu/cpu.shares"), "512");
        assert_eq!(read("cpu/corten/pods/burstable/podu/cpu.cfs_quota_us"), "50000");
        assert_eq!(read("memory/corten/pods/burstable/podu/memory.limit_in_bytes"), "1048576");
        assert_eq!(read("pids/corten/pods/burstable/podu/pids.max"), "7");
    }

    #[test]
    fn memory_updates_are_ordered_and_never_go_below_usage() {
        let (dir, cgroups) = fake(&[("memory", "cgroup", "rw,memory")]);
        let path = cgroups.pod("Burstable", "u");
        cgroups.create(&path, &LIMITS).expect("created");
        let cgroup_dir = dir.path().join("memory").join(&path);
        fs::write(cgroup_dir.join("memory.memsw.limit_in_bytes"), "1048576").expect("written");
        let files = |limit: i64| -> Vec<&str> {
            let resources = Resources { memory_limit: Some(limit), ..Resources::default() };
            settings_v1(&cgroup_dir, &["memory".to_owned()], &resources).into_iter().map(|(file, _)| file).collect()
        };
        assert_eq!(files(2 << 20), ["memory.memsw.limit_in_bytes", "memory.limit_in_bytes"]);
        assert_eq!(files(1 << 19), ["memory.limit_in_bytes", "memory.memsw.limit_in_bytes"]);
        fs::write(cgroup_dir.join("memory.usage_in_bytes"), "700000").expect("written");
        let update = |limit| cgroups.update(&path, &Resources { memory_limit: Some(limit), ..Resources::default() });
        assert!(update(600_000).is_err());
        update(800_000).expect("the limit is above usage");
        assert_eq!(fs::read_to_string(cgroup_dir.join("memory.limit_in_bytes")).expect("written"), "800000");
    }

    #[test]
    fn limits_can_be_removed() {
        let none = Resources {
            cpu_quota: Some(-1),
            memory_limit: Some(-1),
            memory_high: Some(-1),
            pids_limit: Some(-1),
            ..Resources::default()
        };
        let lines = |settings: Settings| -> Vec<String> {
            settings.into_iter().map(|(file, value)| format!("{file}={value}")).collect()
        };
        let dir = tempfile::tempdir().expect("a directory");
        for (file, text) in [
            ("memory.memsw.limit_in_bytes", "1048576"),
            ("memory.swap.max", "0"),
            ("cgroup.controllers", "cpu memory pids"),
        ] {
            fs::write(dir.path().join(file), text).expect("written");
        }
        let controllers = ["cpu", "memory", "pids"].map(str::to_owned);
        assert_eq!(
            lines(settings_v1(dir.path(), &controllers, &none)),
            [
                "cpu.cfs_period_us=100000",
                "cpu.cfs_quota_us=-1",
                "memory.memsw.limit_in_bytes=-1",
                "memory.limit_in_bytes=-1",
                "pids.max=max",
            ]
        );
        assert_eq!(
            lines(settings_v2(dir.path(), &none)),
            ["cpu.max=max 100000", "memory.max=max", "memory.swap.max=max", "memory.high=max", "pids.max=max",]
        );
        let (_dir, cgroups) = fake(&[("memory", "cgroup", "rw,memory")]);
        let path = cgroups.pod("Burstable", "u");
        let cgroup_dir = cgroups.hierarchies[0].mount_point().join(&path);
        cgroups.create(&path, &LIMITS).expect("created");
        fs::write(cgroup_dir.join("memory.usage_in_bytes"), "700000").expect("written");
        cgroups.update(&path, &none).expect("removing a limit ignores usage");
    }

    #[test]
    fn version_2_gets_the_limits_it_controls() {
        let (dir, cgroups) = fake(&[("unified", "cgroup2", "rw")]);
        let path = cgroups.pod("Guaranteed", "u");
        let cgroup_dir = dir.path().join("unified").join(&path);
        fs::create_dir_all(&cgroup_dir).expect("created");
        fs::write(cgroup_dir.join("cgroup.controllers"), "cpu memory").expect("written");
        cgroups.create(&path, &LIMITS).expect("created");
        let read = |file: &str| fs::read_to_string(cgroup_dir.join(file)).ok();
        assert_eq!(read("cpu.max").as_deref(), Some("50000 100000"));
        assert_eq!(read("cpu.weight").as_deref(), Some("59"));
        assert_eq!(read("memory.max").as_deref(), Some("1048576"));
        assert_eq!(read("memory.high").as_deref(), Some("900000"));
        assert_eq!(read("pids.max"), None, "the pids controller is not available");
    }

    #[test]
    fn processes_move_to_a_leaf_before_controllers_are_enabled() {
        let (dir, cgroups) = fake(&[("unified", "cgroup2", "rw")]);
        let top = dir.path().join("unified");
        for (file, text) in [("cgroup.controllers", "memory hugetlb"), ("cgroup.procs", "1\n7\n")] {
            fs::write(top.join(file), text).expect("written");
        }
        let path = cgroups.pod("Burstable", "u");
        cgroups.create(&path, &LIMITS).expect("created");
        assert!(!top.join("init").exists(), "the real root may have processes");
        fs::write(top.join("cgroup.type"), "domain").expect("written");
        fs::remove_file(top.join("cgroup.subtree_control")).expect("it was written");
        cgroups.create(Path::new("corten"), &LIMITS).expect("created");
        assert_eq!(fs::read_to_string(top.join("init/cgroup.procs")).expect("moved"), "7");
        assert_eq!(fs::read_to_string(top.join("cgroup.subtree_control")).expect("written"), "+memory");
    }

    #[test]
    fn processes_in_foreign_ancestors_are_not_moved() {
        let (dir, cgroups) = fake(&[("unified", "cgroup2", "rw")]);
        let cgroups = cgroups.with_foreign_ancestors();
        // Give the parent processes and a memory controller, then create a child.
        let is_emptied_for = |parent: &str, child: &str| {
            let parent = dir.path().join(parent);
            for (file, text) in [("cgroup.type", "domain"), ("cgroup.controllers", "memory"), ("cgroup.procs", "7\n")] {
                fs::write(parent.join(file), text).expect("written");
            }
            cgroups.create(Path::new(child), &LIMITS).expect("created");
            parent.join("init").exists()
        };
        assert!(!is_emptied_for("unified", "corten"));
        assert!(is_emptied_for("unified/corten", "corten/container"), "the root belongs to the caller");
    }

    #[test]
    fn a_root_that_covers_the_whole_host_is_rejected() {
        for root in ["", "/", ".", "/.", "/..", "a/../..", "/../a"] {
            assert!(Cgroups::find(Path::new(root)).is_err(), "{root:?}");
        }
        for root in ["/corten", "corten", "/a/b"] {
            assert!(Cgroups::find(Path::new(root)).is_ok(), "{root:?}");
        }
    }

    #[test]
    fn version_1_lists_the_devices_that_are_allowed() {
        let (dir, cgroups) = fake(&[("devices", "cgroup", "rw,devices")]);
        let path = cgroups.pod("Burstable", "u");
        cgroups.create(&path, &LIMITS).expect("created");
        assert!(cgroups.restrict_devices(&path, &[]));
        let read = |file: &str| fs::read_to_string(dir.path().join("devices").join(&path).join(file)).expect("written");
        assert_eq!((read("devices.deny"), read("devices.allow")), ("a".to_owned(), "c 136:* rwm".to_owned()));
        let disk = AllowedDevice { is_block: true, number: (8, 1), access: "rw".to_owned() };
        assert!(cgroups.restrict_devices(&path, &[disk]));
        assert_eq!(read("devices.allow"), "b 8:1 rw");
        let (_dir, none) = fake(&[("cpu", "cgroup", "rw,cpu")]);
        assert!(!none.restrict_devices(&path, &[]));
    }

    #[test]
    fn weights_span_the_range() {
        assert_eq!([0, 2, 3, 102, 1024, 262_143, 262_144].map(weight), [1, 1, 2, 17, 100, 10_000, 10_000]);
        assert!((1..=10_000).all(|value| weight(shares_of_weight(value)) == value));
    }
}
