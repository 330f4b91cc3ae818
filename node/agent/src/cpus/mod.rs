//! CPU manager: exclusive CPUs for containers.
//!
//! Assignments are checkpointed in `cpus.json`. When CPUs are assigned or released, all containers in the shared pool
//! are updated. Under the `none` policy, the file indicates that an earlier agent used the static policy.

mod pool;

use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;

use corten_api::api::core::v1::Pod;
use corten_node_settings::CpuSet;
use corten_node_settings::{CpuPolicy, NodeSettings};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use crate::allocation_error::AllocationError;
use crate::api_pod::container_named;
use crate::checkpoint::Checkpoint;
use crate::lookup::Lookup;
use crate::machine::Processor;
use crate::ports::Resources;
use crate::resources;
use pool::{Assignment, Pool, exclusive_count};

/// Retry interval for failed cpuset updates, as upstream.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The CPU manager of a node.
pub(crate) struct CpuManager {
    /// `None` under the `none` policy, where all containers run on all CPUs.
    pool: Option<Mutex<Pool>>,
    all: CpuSet,
    checkpoint: Checkpoint,
    changed: watch::Sender<()>,
}

impl CpuManager {
    /// Creates the manager and restores assignments from the checkpoint.
    pub(crate) fn new(settings: &NodeSettings, processors: &[Processor], data_dir: &Path) -> Self {
        let checkpoint = Checkpoint::new(data_dir, "cpus.json");
        let pool = match &settings.cpu_policy {
            CpuPolicy::None => None,
            CpuPolicy::Static => {
                // Round up: a partly reserved CPU cannot be exclusive.
                let count = settings.reserved("cpu").millis().unsigned_abs().div_ceil(1000);
                let count = usize::try_from(count).unwrap_or(usize::MAX);
                let claims: Vec<Assignment> = checkpoint.load();
                Some(Mutex::new(Pool::new(processors.to_vec(), &settings.reserved_cpus, count, claims)))
            }
        };
        let all = CpuSet(processors.iter().map(|cpu| cpu.id).collect());
        Self { pool, all, checkpoint, changed: watch::Sender::new(()) }
    }

    fn pool(&self) -> Option<MutexGuard<'_, Pool>> {
        self.pool.as_ref().map(|pool| pool.lock())
    }

    /// Assigns a pod's exclusive CPUs. Idempotent. `is_finished` reports whether another pod no longer needs its CPUs.
    pub(crate) fn allocate(&self, pod: &Pod, is_finished: impl Fn(&str) -> bool) -> Result<(), AllocationError> {
        let Some(mut pool) = self.pool() else { return Ok(()) };
        let before = pool.assignments.len();
        let result = pool.allocate(pod).map_err(|shortage| {
            if pool.assignments.iter().any(|claim| is_finished(&claim.pod)) {
                return AllocationError::Transient;
            }
            let pool::Shortage { requested, available } = shortage;
            AllocationError::Cpus(format!(
                "not enough cpus available to satisfy request: requested={requested}, available={available}"
            ))
        });
        self.save_if_changed(&pool, before);
        result
    }

    fn save_if_changed(&self, pool: &Pool, before: usize) {
        if pool.assignments.len() != before {
            self.checkpoint.save(&pool.assignments);
            self.changed.send_replace(());
        }
    }

    /// Releases the CPUs of all pods for which `keeps` is false.
    pub(crate) fn retain(&self, keeps: impl Fn(&str) -> bool) {
        let Some(mut pool) = self.pool() else { return };
        let before = pool.assignments.len();
        pool.assignments.retain(|claim| keeps(&claim.pod));
        self.save_if_changed(&pool, before);
    }

    /// Returns a container's cpuset; `None` means all CPUs.
    fn cpuset(&self, uid: &str, container: &str) -> Option<String> {
        self.pool().map(|pool| pool.cpuset(uid, container).to_string())
    }

    /// Returns a container's exclusive CPUs.
    pub(crate) fn exclusive_cpus(&self, uid: &str, container: &str) -> CpuSet {
        let pool = self.pool().filter(|pool| pool.has_exclusive(uid, Some(container)));
        pool.map(|pool| pool.cpuset(uid, container)).unwrap_or_default()
    }

    /// Returns the CPUs eligible for exclusive use, including those already assigned.
    pub(crate) fn allocatable(&self) -> CpuSet {
        self.pool().map(|pool| pool.allocatable()).unwrap_or_default()
    }

    /// Sets the cpuset in a container's limits, or adjusts the pod's if `container` is `None`. Exclusive CPUs disable
    /// the CFS quota, which would only cause throttling.
    pub(crate) fn apply_to(&self, limits: &mut Resources, uid: &str, container: Option<&str>) {
        limits.cpuset = container.and_then(|name| self.cpuset(uid, name)).or(limits.cpuset.take());
        if self.pool().is_some_and(|pool| pool.has_exclusive(uid, container)) {
            limits.cpu_quota = None;
        }
    }

    /// Whether a container of the pod has exclusive CPUs, whose number cannot be resized.
    pub(crate) fn uses_exclusive_cpus(&self, pod: &Pod) -> bool {
        let containers = pod.spec.iter().flat_map(|spec| &spec.containers);
        self.pool.is_some() && containers.into_iter().any(|container| exclusive_count(pod, container) > 0)
    }

    /// Reconciles the cpusets of running containers until dropped.
    pub(crate) async fn run(&self, lookup: &Lookup) {
        if self.pool.is_none() {
            while self.checkpoint.exists() && !self.release(lookup).await {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            return std::future::pending().await;
        }
        let (mut changed, mut pods) = (self.changed.subscribe(), lookup.changes());
        let mut applied: HashMap<String, String> = HashMap::new();
        loop {
            changed.mark_unchanged();
            pods.mark_unchanged();
            let is_done = self.reconcile(lookup, &mut applied).await;
            tokio::select! {
                Ok(()) = changed.changed() => {}
                Ok(()) = pods.changed() => {}
                () = tokio::time::sleep(RETRY_INTERVAL), if !is_done => {}
            }
        }
    }

    /// Updates cpusets and returns whether all updates succeeded. `applied` holds each container's current cpuset, by
    /// ID.
    async fn reconcile(&self, lookup: &Lookup, applied: &mut HashMap<String, String>) -> bool {
        let (mut is_done, mut running) = (true, HashMap::new());
        for view in lookup.pods() {
            for container in view.containers.iter().filter(|container| container.running) {
                let (Some(id), Some(cpus)) = (&container.id, self.cpuset(&view.uid, &container.name)) else { continue };
                let limits = || Resources { cpuset: Some(cpus.clone()), ..Resources::default() };
                if applied.get(id) != Some(&cpus) && !update_limits(lookup, &view.uid, Some(id), limits()).await {
                    is_done = false;
                    continue;
                }
                running.insert(id.clone(), cpus);
            }
        }
        *applied = running;
        is_done
    }

    /// Undoes an earlier agent's static policy, so that all containers run on all CPUs. Returns whether that is
    /// complete.
    async fn release(&self, lookup: &Lookup) -> bool {
        let Ok(pods) = lookup.runtime().list().await else { return false };
        let (all, views, mut is_done) = (self.all.to_string(), lookup.pods(), true);
        for pod in pods {
            // Its worker has not started yet, or the pod is about to be removed.
            let Some(view) = views.iter().find(|view| view.uid == pod.uid) else {
                is_done = false;
                continue;
            };
            // Pods with exclusive CPUs had no quota.
            let pod_limits = Resources { cpu_quota: resources::pod(&view.pod).cpu_quota, ..Resources::default() };
            is_done &= update_limits(lookup, &pod.uid, None, pod_limits).await;
            for container in pod.containers.iter().filter(|container| container.exit.is_none()) {
                let spec = container_named(&view.pod, &container.name);
                let cpu_quota = spec.and_then(|(_, spec)| resources::container(&view.pod, &spec).cpu_quota);
                let limits = Resources { cpuset: Some(all.clone()), cpu_quota, ..Resources::default() };
                is_done &= update_limits(lookup, &pod.uid, Some(&container.id), limits).await;
            }
        }
        if is_done {
            self.checkpoint.remove();
        }
        is_done
    }
}

/// Updates the limits of a running container or of a pod. Returns whether it succeeded.
async fn update_limits(lookup: &Lookup, uid: &str, container: Option<&str>, limits: Resources) -> bool {
    let cpus = limits.cpuset.clone();
    let result = lookup.runtime().update(uid, container, limits).await;
    if let Err(error) = &result {
        tracing::warn!(pod = uid, container, cpus, %error, "cannot update cpuset");
    }
    result.is_ok()
}
