//! Pod-level cgroups for an external runtime, which creates the container cgroups under them.

use std::path::{Path, PathBuf};

use crate::cgroup::Cgroups;
use crate::engine::blocking;
use crate::folders::is_name;
use crate::machine;
use crate::types::{Error, MachineUsage, PodUsage, Resources, Result};

/// Moves a process that must outlive the daemon to the auxiliary cgroup under `root`. `purge` kills it.
pub fn move_beside_pods(root: &Path, pid: u32) -> std::io::Result<()> {
    let cgroups = Cgroups::find(root)?;
    let procs = cgroups.make(&cgroups.auxiliary(), &Resources::default())?;
    procs.iter().try_for_each(|file| std::fs::write(file, pid.to_string()))
}

/// Creates, updates, measures and removes pod cgroups.
#[derive(Clone, Debug)]
pub struct PodGroups(Cgroups);

impl PodGroups {
    /// Opens the cgroups under `root`, which is relative to each hierarchy's mount point.
    pub fn open(root: &Path) -> Result<Self> {
        let failed = |error| Error::io("RuntimeError", "cannot create the parent cgroup of all pods")(error);
        let cgroups = Cgroups::find(root).map_err(failed)?;
        cgroups.make_root().map_err(failed)?;
        Ok(Self(cgroups))
    }

    /// Creates a pod's cgroup and returns its path relative to each hierarchy's mount point. Idempotent.
    pub async fn make(&self, qos: &str, uid: &str, limits: Resources) -> Result<PathBuf> {
        if !is_name(uid) {
            return Err(Error::new("CreatePodSandboxError", format!("invalid pod UID {uid:?}")));
        }
        let (cgroups, path) = (self.0.clone(), self.0.pod(qos, uid));
        let made = blocking(move || cgroups.make(&path, &limits).map(|_| path)).await?;
        made.map_err(Error::io("CreatePodSandboxError", "cannot create the pod's cgroup"))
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
        blocking(move || cgroups.limit_all(&limits)).await
    }

    /// Kills a pod's remaining processes and removes its cgroup. Idempotent.
    pub async fn remove(&self, uid: &str) -> Result<()> {
        let Ok(path) = self.find(uid) else { return Ok(()) };
        let cgroups = self.0.clone();
        blocking(move || cgroups.remove(&path)).await?.map_err(Error::io("RemovePodError", "cannot remove the pod"))
    }

    /// Returns a pod's resource usage. `sandbox` names the child cgroup of the process that holds its namespaces.
    pub async fn usage(&self, uid: &str, keeper: &str, own_network: bool) -> Result<PodUsage> {
        let (cgroups, path, keeper) = (self.0.clone(), self.find(uid)?, keeper.to_owned());
        blocking(move || pod_usage(&cgroups, path, &keeper, own_network)).await
    }

    /// Returns the host's capacity and usage. `data_dir` holds the volumes and `images` holds the images.
    pub async fn machine(&self, folder: PathBuf, images: PathBuf) -> Result<MachineUsage> {
        let cgroups = self.0.clone();
        blocking(move || machine::look(&cgroups, &folder, &images)).await
    }

    /// Finds a pod's cgroup in any QoS class.
    fn find(&self, uid: &str) -> Result<PathBuf> {
        let mut places = is_name(uid).then(|| self.0.of_pod(uid)).into_iter().flatten();
        let found = places.find(|path| self.0.exists(path));
        found.ok_or_else(|| Error::new("PodNotFound", format!("pod {uid} not found")))
    }
}

/// Reads a pod's usage from its cgroup and its children. `sandbox` is the child whose process holds the namespaces.
pub(crate) fn pod_usage(cgroups: &Cgroups, path: PathBuf, keeper: &str, own_network: bool) -> PodUsage {
    let groups = cgroups.children(&path).into_iter().filter(|name| name != keeper);
    let containers = groups.map(|id| {
        let usage = cgroups.usage(&path.join(&id));
        (id, usage)
    });
    let containers = containers.collect();
    // Interface counters are read through a process in the pod's network namespace.
    let first = if own_network { cgroups.first_process(&path.join(keeper)) } else { None };
    let network = first.map(|pid| machine::interfaces(&pid.to_string())).unwrap_or_default();
    PodUsage { whole: cgroups.usage(&path), containers, network, cgroup: path }
}
