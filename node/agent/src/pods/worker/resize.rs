//! Allocates and applies in-place resizes of a running pod.

use std::sync::Arc;

use super::super::images::next_delay;
use super::super::model::final_phase;
use super::super::resize::{self, is_same, summary};
use super::Worker;
use crate::api_pod::containers;
use crate::ports::Resources;
use crate::{cgroup_settings, resources};

impl Worker {
    /// Allocates the desired resources, if the node has them.
    pub(super) fn admit_resize(&mut self) {
        let over = self.observed.stop.is_some() || final_phase(&self.pod, &self.observed).is_some();
        if Arc::ptr_eq(&self.desired, &self.pod) || over {
            self.observed.resize.pending = None;
            return;
        }
        let result = if [&self.pod, &self.desired].into_iter().any(|pod| self.shared.cpus.uses_exclusive_cpus(pod)) {
            Err(("Infeasible", "cannot resize a running pod that has exclusive CPUs".to_owned()))
        } else {
            self.shared.allocations.allocate(&self.desired, self.shared.desired_pods(), &self.shared.node.allocatable)
        };
        match result {
            Ok(()) => {
                // The new allocation may be smaller than the old one.
                self.shared.resources_freed.send_replace(());
                self.pod = Arc::clone(&self.desired);
                self.volumes.iter().for_each(|volumes| volumes.pod_changed(&self.pod));
                self.observed.resize = resize::Resize::default();
                self.resizing = true;
                let message = format!("Pod resize started: {}", summary(&self.pod, None));
                self.events.normal(None, "ResizeStarted", message);
            }
            Err(pending) => {
                let (reason, why) = &pending;
                if self.observed.resize.pending.as_ref() != Some(&pending) {
                    let message = format!("Pod resize {reason}: {}", summary(&self.desired, Some(why)));
                    let event = if *reason == "Deferred" { "ResizeDeferred" } else { "ResizeInfeasible" };
                    self.events.warning(None, event, message);
                }
                self.observed.resize.pending = Some(pending);
            }
        }
    }

    /// Updates the limits of the pod and of the containers that need no restart.
    pub(super) async fn resize(&mut self) {
        let result = self.try_resize().await;
        if let Err(why) = &result {
            let message = format!("Pod resize error: {}", summary(&self.pod, Some(why)));
            self.events.warning(None, "ResizeError", message);
        }
        let before = self.observed.resize.error.as_ref().map(|(_, _, delay)| *delay);
        let delay = next_delay(before);
        self.observed.resize.error = result.err().map(|why| (why, self.now() + delay, delay));
    }

    async fn try_resize(&mut self) -> Result<(), String> {
        let after = resources::pod(&self.pod);
        let before = self.observed.limits.as_ref().unwrap_or(&after);
        // A container's limit must never exceed the pod's.
        self.update(None, larger(before, &after)).await?;
        let spec = self.pod.spec.clone().unwrap_or_default();
        for (_, container) in containers(&spec) {
            let Some(slot) = self.observed.slots.get(&container.name).filter(|slot| slot.is_running()) else {
                continue;
            };
            let same = is_same(slot.resources.as_ref(), container.resources.as_ref());
            if same || slot.restart_reason(&container).is_some() {
                continue;
            }
            let id = slot.newest.as_ref().map(|newest| newest.id.clone());
            let limits = cgroup_settings::container_with_qos(&self.pod, &container, &self.shared.node);
            self.update(id.as_deref(), limits).await?;
            if let Some(slot) = self.observed.slots.get_mut(&container.name) {
                slot.resources = container.resources.clone();
            }
        }
        let qos = self.shared.node.memory_qos;
        self.update(None, crate::memory_qos::apply_to_pod(qos, after.clone(), &self.pod)).await?;
        self.observed.limits = Some(after);
        Ok(())
    }

    async fn update(&self, id: Option<&str>, limits: Resources) -> Result<(), String> {
        self.shared.config.runtime.update(&self.uid, id, limits).await.map_err(|error| error.message)
    }

    /// Records an event once the resize is fully applied.
    pub(super) fn record_resize_completed(&mut self) {
        if self.resizing && !resize::is_in_progress(&self.pod, &self.observed) {
            self.resizing = false;
            let message = format!("Pod resize completed: {}", summary(&self.pod, None));
            self.events.normal(None, "ResizeCompleted", message);
        }
    }
}

/// Returns the larger of each limit; no limit counts as the largest.
fn larger(one: &Resources, other: &Resources) -> Resources {
    Resources {
        cpu_shares: one.cpu_shares.max(other.cpu_shares),
        cpu_quota: one.cpu_quota.zip(other.cpu_quota).map(|(one, other)| one.max(other)),
        memory_limit: one.memory_limit.zip(other.memory_limit).map(|(one, other)| one.max(other)),
        ..other.clone()
    }
}
