//! Pod and container cgroups, for v1 and v2, in all hierarchies that the host has mounted.
//!
//! The path is `<root>/pods/<qos>/pod<uid>/<container>` in every hierarchy, so killing, usage and emptiness checks work
//! on both versions. A limit that the kernel rejects is logged and does not prevent a start. On systemd hosts, systemd
//! creates the root (`unit`).

mod directories;
mod files;
mod huge_pages;
mod qos;
mod settings;
#[cfg(test)]
mod tests;
mod unit;
mod usage;

use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use corten_base::mountinfo::{self, Mount};
use corten_spec::Resources;
use parking_lot::Mutex;

use crate::devices::{self, AllowedDevice};
use directories::{clear_unused_quotas, create_cgroup_dirs, enable_controllers, inherit_cpuset, subtree};
use qos::RequestsByClass;
use settings::{Settings, set, settings_v1, settings_v2};
use unit::Unit;

pub(crate) use settings::{format_limit, weight};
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

    /// Whether it is a v1 hierarchy with this controller.
    fn has_v1(&self, controller: &str) -> bool {
        matches!(self, Self::V1(_, names) if names.iter().any(|name| name == controller))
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
        let mut cgroups = Self::new(mountinfo::read()?, root);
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

    fn new(mounts: Vec<Mount>, root: &Path) -> Self {
        let hierarchies = mounts.into_iter().filter_map(|mount| match &*mount.file_system {
            "cgroup2" => Some(Hierarchy::V2(mount.target)),
            "cgroup" => Some(Hierarchy::V1(mount.target, mount.options.split(',').map(str::to_owned).collect())),
            _ => None,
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

    /// The directories of a cgroup, one in each hierarchy.
    fn dirs(&self, path: &Path) -> impl Iterator<Item = PathBuf> {
        self.hierarchies.iter().map(move |hierarchy| hierarchy.mount_point().join(path))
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
                        enable_controllers(parent, parent.starts_with(&owned));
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
            if hierarchy.has_v1("cpu") && resources.cpu_quota.is_some() {
                clear_unused_quotas(&dir);
            }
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
        if let Some(dir) = self.dirs(path).find(|dir| dir.join(FILE).exists()) {
            set(&dir, vec![(FILE, "1".to_owned())]);
        }
    }

    /// Denies access to all devices except the defaults and `extra`. Returns false if the host cannot enforce this.
    pub(crate) fn restrict_devices(&self, path: &Path, extra: &[AllowedDevice]) -> bool {
        for hierarchy in &self.hierarchies {
            let dir = hierarchy.mount_point().join(path);
            match hierarchy {
                Hierarchy::V1(..) if hierarchy.has_v1("devices") => {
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
        !self.hierarchies.iter().any(|hierarchy| hierarchy.has_v1("memory"))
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
                for pid in directories::processes_in(&dir).into_iter().filter_map(rustix::process::Pid::from_raw) {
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
            for dir in self.dirs(path).flat_map(|top| subtree(&top)) {
                match fs::remove_dir(&dir).map_err(|error| (error.kind(), error)) {
                    // It still has processes, or they have just created a child cgroup.
                    Err((io::ErrorKind::ResourceBusy | io::ErrorKind::DirectoryNotEmpty, _)) => busy = true,
                    // A read-only hierarchy returns an error even for a cgroup that does not exist.
                    Err((_, error)) if dir.exists() => failure = Some(error),
                    _ => {}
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
        self.dirs(&self.root).for_each(|dir| drop(fs::remove_dir(dir)));
        Ok(())
    }
}
