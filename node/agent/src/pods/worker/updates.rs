//! Handles changes of the pod at the API server, and requests to stop it.

use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::Pod;

use super::{MIN_GRACE, Worker};
use crate::api_pod::{containers, grace_of};
use crate::pods::adopt::restore_probe_results;
use crate::pods::events::Events;
use crate::pods::model::{ImageState, Sandbox, StopRequest, final_phase};
use crate::pods::resize::with_allocated_resources;
use crate::pods::writer::StatusWriter;

impl Worker {
    /// Takes over the pod as the API server now has it.
    pub(super) fn on_pod_change(&mut self, pod: Arc<Pod>) {
        if let Some(writer) = &self.writer {
            writer.observe(&pod);
        }
        let allocated = with_allocated_resources(&pod, &self.pod);
        self.desired = pod;
        let before = std::mem::replace(&mut self.pod, allocated);
        self.handle_image_changes(&before);
        self.handle_metadata_changes(&before);
        // A terminal phase, written by this worker or by another client.
        let phase = self.pod.status.as_ref().and_then(|status| status.phase.clone());
        if let Some(phase) = phase.filter(|phase| phase == "Succeeded" || phase == "Failed") {
            self.observed.final_phase = Some(phase);
        }
        self.events =
            Events::new(Arc::clone(&self.shared.recorder), self.shared.config.clock.clone(), Arc::clone(&self.pod));
        if let Some(volumes) = &self.volumes {
            volumes.pod_changed(&self.pod);
        }
        let ephemeral = |pod: &Pod| pod.spec.as_ref().and_then(|spec| spec.ephemeral_containers.clone());
        if self.sources.is_some() && ephemeral(&before) != ephemeral(&self.pod) {
            self.watch_sources();
            let is_incomplete = self.volumes.take_if(|volumes| volumes.lacks_volume_of(&self.pod)).is_some();
            if is_incomplete && self.observed.sandbox == Sandbox::Ready {
                // Setting up a sandbox again changes only what is missing.
                self.observed.sandbox = Sandbox::Failed { until: self.now() };
            }
        }
        self.handle_deletion();
        self.admit_resize();
    }

    /// Tracks the mirror pod of a static pod, to which the status is written.
    pub(super) fn on_mirror_change(&mut self, mirror: Option<&Arc<Pod>>) {
        let is_stale = |pod: &Pod| crate::api_pod::is_terminal(pod) && final_phase(&self.pod, &self.observed).is_none();
        // A terminal mirror pod from an earlier run is about to be replaced.
        let mirror = mirror.filter(|mirror| !is_stale(mirror));
        match (&self.writer, mirror) {
            (Some(writer), Some(mirror)) if writer.is_for(mirror) => writer.observe(mirror),
            (_, Some(mirror)) => {
                self.writer = Some(StatusWriter::new(self.shared.config.client.clone(), mirror));
                mirror.status.iter().for_each(|status| restore_probe_results(&mut self.observed, status));
                // Keep the condition times that an earlier agent reported.
                self.last_status.take_if(|_| mirror.status.as_ref().is_some_and(|status| status.conditions.is_some()));
            }
            (_, None) => self.writer = None,
        }
        let status = mirror.and_then(|mirror| mirror.status.clone());
        self.pod = Arc::new(Pod { status, ..Pod::clone(&self.pod) });
        self.desired = Arc::clone(&self.pod);
    }

    pub(super) fn shut_down(&mut self, grace: Duration) {
        if self.observed.shutdown.is_none() && final_phase(&self.pod, &self.observed).is_none() {
            self.observed.shutdown = Some(StopRequest { since: self.now(), grace: grace.max(MIN_GRACE) });
        }
    }

    pub(super) fn spec_grace(&self) -> Duration {
        self.pod.spec.as_ref().map_or(Duration::from_secs(30), grace_of)
    }

    pub(super) fn deletion_grace(&self) -> Option<Duration> {
        let seconds = self.pod.metadata.deletion_grace_period_seconds?;
        Some(Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
    }

    pub(super) fn handle_deletion(&mut self) {
        if self.pod.metadata.deletion_timestamp.is_some() {
            self.stop(self.deletion_grace().unwrap_or_else(|| self.spec_grace()));
        }
    }

    /// Resets the backoff of containers whose image reference changed.
    fn handle_image_changes(&mut self, before: &Pod) {
        for (_, container) in self.pod.spec.iter().flat_map(containers) {
            let old = before.spec.iter().flat_map(containers).find(|(_, old)| old.name == container.name);
            if old.is_none_or(|(_, old)| old.image == container.image) {
                continue;
            }
            if let Some(slot) = self.observed.slots.get_mut(&container.name) {
                slot.image = ImageState::Unknown;
                slot.pull_delay = None;
                slot.waiting_reason = None;
                slot.delay = None;
            }
        }
    }

    /// Retries after label or annotation changes: a container may depend on them, for example in a subpath.
    fn handle_metadata_changes(&mut self, before: &Pod) {
        let (old, new) = (&before.metadata, &self.pod.metadata);
        if old.labels != new.labels || old.annotations != new.annotations {
            self.retry_now();
        }
    }

    /// Cancels the sandbox and start backoff after something that the pod references has changed.
    pub(super) fn retry_now(&mut self) {
        let now = self.now();
        if let Sandbox::Failed { until } = &mut self.observed.sandbox {
            *until = now;
        }
        for waiting_reason in self.observed.slots.values_mut().filter_map(|slot| slot.waiting_reason.as_mut()) {
            waiting_reason.until = now;
        }
    }

    /// Requests a stop; the earliest deadline wins.
    pub(super) fn stop(&mut self, grace: Duration) {
        let (since, grace) = (self.now(), grace.max(MIN_GRACE));
        if self.observed.stop.is_none_or(|stop| since + grace < stop.until()) {
            self.observed.stop = Some(StopRequest { since, grace });
        }
    }
}
