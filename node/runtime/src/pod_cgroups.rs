//! Pod-level cgroups for an external runtime, which creates the container cgroups under them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use corten_base::blocking;
use corten_spec::{MachineUsage, PodUsage, Resources};

use crate::cgroup::Cgroups;
use crate::machine;
use crate::state_dirs::is_valid_id;
use crate::types::{Error, Result};

/// Moves a process that must outlive the daemon to the auxiliary cgroup under `root`. `purge` kills it.
pub fn move_to_auxiliary_cgroup(root: &Path, pid: u32) -> std::io::Result<()> {
    let cgroups = Cgroups::find(root)?;
    let procs = cgroups.create(&cgroups.auxiliary(), &Resources::default())?;
    procs.iter().try_for_each(|file| std::fs::write(file, pid.to_string()))
}

/// Returns the UID of the pod under `root` that a process is in, if any.
pub fn pod_of_process(root: &Path, pid: i32) -> std::io::Result<Option<String>> {
    Ok(Cgroups::find(root)?.pod_in(&std::fs::read_to_string(format!("/proc/{pid}/cgroup"))?))
}

/// Creates, updates, measures and removes pod cgroups.
#[derive(Clone, Debug)]
pub struct PodCgroups(Cgroups);

impl PodCgroups {
    /// Opens the cgroups under `root`, which is relative to each hierarchy's mount point.
    pub fn open(root: &Path) -> Result<Self> {
        let failed = |error| Error::io("RuntimeError", "cannot create the parent cgroup of all pods")(error);
        let cgroups = Cgroups::find(root).map_err(failed)?;
        cgroups.create_root().map_err(failed)?;
        Ok(Self(cgroups))
    }

    /// Creates a pod's cgroup and returns its path relative to each hierarchy's mount point. Idempotent.
    pub async fn create(&self, qos: &str, uid: &str, limits: Resources) -> Result<PathBuf> {
        if !is_valid_id(uid) {
            return Err(Error::new("CreatePodSandboxError", format!("invalid pod UID {uid:?}")));
        }
        let (cgroups, path) = (self.0.clone(), self.0.pod(qos, uid));
        let created = blocking(move || cgroups.create(&path, &limits).map(|_| path)).await?;
        created.map_err(Error::io("CreatePodSandboxError", "cannot create the pod's cgroup"))
    }

    /// Updates a pod's limits. `None` fields are left unchanged.
    pub async fn update(&self, uid: &str, limits: Resources) -> Result<()> {
        let (cgroups, path) = (self.0.clone(), self.find(uid)?);
        let failed = Error::io("ResizeError", format!("cannot change the limits of {}", path.display()));
        blocking(move || cgroups.update(&path, &limits)).await?.map_err(failed)
    }

    /// Sets the combined limits of all pods. `None` removes a limit.
    pub async fn limit_all(&self, limits: Resources) -> Result<()> {
        let cgroups = self.0.clone();
        Ok(blocking(move || cgroups.limit_all(&limits)).await?)
    }

    /// Kills a pod's remaining processes and removes its cgroup. Idempotent.
    pub async fn remove(&self, uid: &str) -> Result<()> {
        let Ok(path) = self.find(uid) else { return Ok(()) };
        let cgroups = self.0.clone();
        blocking(move || cgroups.remove(&path)).await?.map_err(Error::io("RemovePodError", "cannot remove the pod"))
    }

    /// Returns a pod's resource usage. `sandbox` names the child cgroup of the process that holds its namespaces.
    pub async fn usage(&self, uid: &str, sandbox: &str, has_netns: bool) -> Result<PodUsage> {
        let (cgroups, path, sandbox) = (self.0.clone(), self.find(uid)?, sandbox.to_owned());
        Ok(blocking(move || pod_usage(&cgroups, path, &sandbox, has_netns)).await?)
    }

    /// Returns the host's capacity and usage. `data_dir` holds the volumes and `images` holds the images.
    pub async fn machine(&self, data_dir: PathBuf, images: PathBuf) -> Result<MachineUsage> {
        let cgroups = self.0.clone();
        Ok(blocking(move || machine::read_usage(&cgroups, &data_dir, &images)).await?)
    }

    /// Finds a pod's cgroup in any QoS class.
    fn find(&self, uid: &str) -> Result<PathBuf> {
        let mut candidates = is_valid_id(uid).then(|| self.0.pod_candidates(uid)).into_iter().flatten();
        let found = candidates.find(|path| self.0.exists(path));
        found.ok_or_else(|| Error::new("PodNotFound", format!("pod {uid} not found")))
    }
}

/// Reads a pod's usage from its cgroup and its children. `sandbox` is the child whose process holds the namespaces.
pub(crate) fn pod_usage(cgroups: &Cgroups, path: PathBuf, sandbox: &str, has_netns: bool) -> PodUsage {
    let groups = cgroups.children(&path).into_iter().filter(|name| name != sandbox);
    let containers = groups.map(|id| {
        let usage = cgroups.usage(&path.join(&id));
        (id, usage)
    });
    let containers: BTreeMap<String, _> = containers.collect();
    let disk_io = cgroups.disk_io(&path);
    let with_io = containers.keys().filter(|_| disk_io.as_ref().is_some_and(|disks| !disks.is_empty()));
    let container_disk_io = with_io.filter_map(|id| Some((id.clone(), cgroups.disk_io(&path.join(id))?))).collect();
    // Interface counters are read through a process in the pod's network namespace.
    let first = if has_netns { cgroups.first_process(&path.join(sandbox)) } else { None };
    let network = first.map(|pid| machine::interfaces(&pid.to_string())).unwrap_or_default();
    PodUsage { total: cgroups.usage(&path), containers, network, disk_io, container_disk_io, cgroup: path }
}
