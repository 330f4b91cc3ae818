//! Allocates and applies in-place resizes of a running pod.

use std::sync::Arc;

use super::super::images::next_delay;
use super::super::model::final_phase;
use super::super::resize::{self, summary};
use super::Worker;
use crate::api_pod::containers;
use crate::cgroup_settings;
use crate::ports::Resources;

impl Worker {
    /// Allocates the desired resources, if the node has them.
    pub(super) fn admit_resize(&mut self) {
        let over = self.observed.stop.is_some() || final_phase(&self.pod, &self.observed).is_some();
        if Arc::ptr_eq(&self.desired, &self.pod) || over {
            if self.observed.resize.pending.take().is_some() {
                // Other resizes may have been waiting behind this one.
                self.shared.allocations.withdraw(&self.uid);
                self.shared.resources_freed.send_replace(());
            }
            return;
        }
        let result = if [&self.pod, &self.desired].into_iter().any(|pod| self.shared.cpus.uses_exclusive_cpus(pod)) {
            self.shared.allocations.withdraw(&self.uid);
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
                    // Other resizes may have been waiting behind an earlier request of this pod.
                    self.shared.resources_freed.send_replace(());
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
        // A container's limit must never exceed the pod's.
        self.update(None, resize::transitional_pod_limits(&self.pod, &self.observed)).await?;
        let pod = Arc::clone(&self.pod);
        for (_, container) in pod.spec.iter().flat_map(containers) {
            let slot = self.observed.slots.get(&container.name);
            let Some(slot) = slot.filter(|slot| resize::resizes_in_place(&pod, &container, slot)) else { continue };
            let id = slot.newest.as_ref().map(|newest| newest.id.clone());
            let limits = cgroup_settings::container_with_qos(&pod, &container, &self.shared.node);
            self.update(id.as_deref(), limits).await?;
            if let Some(slot) = self.observed.slots.get_mut(&container.name) {
                slot.record_resources(&pod, &container);
            }
        }
        let after = resize::next_pod_limits(&pod, &self.observed);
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
