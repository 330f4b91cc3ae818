//! Saves what a pod runs, and keeps it running from that while a new agent cannot reach the API server.
//!
//! Such a worker has probes, hooks and backoff as usual, but can only repeat what has started before. It writes no
//! status: the worker that replaces it adopts the containers from the runtime.

use std::time::Duration;

use corten_api::api::core::v1::Container;
use corten_api::pod_options::PodOptions;

use super::Worker;
use crate::api_pod::is_static_pod;
use crate::env::config_error;
use crate::pods::model::{ImageState, Sandbox};
use crate::pods::saved::{SavedPod, SavedPods};
use crate::ports::{ContainerSpec, PortError};
use crate::{cgroup_settings, files, pod_options};

/// A lost sandbox needs the API server, whose return replaces the worker.
const SANDBOX_DELAY: Duration = Duration::from_hours(1);

impl Worker {
    /// Makes a new worker run from what an earlier agent saved.
    pub(in crate::pods) fn offline(mut self, saved: SavedPod) -> Self {
        self.writer = None;
        self.observed.sandbox = Sandbox::Ready;
        self.observed.ips = saved.ips;
        self.offline = Some(saved.containers);
        self
    }

    /// Saves the pod and a container that has just started. A failure never keeps that from running.
    pub(super) fn save(&mut self, started: Option<ContainerSpec>) {
        let Some(files) = SavedPods::of(&self.shared.config).filter(|_| !is_static_pod(&self.pod)) else { return };
        self.is_saved = true;
        if let Err(error) = files.save(&self.pod, &self.observed.ips, started) {
            tracing::warn!(pod = self.uid, %error, "cannot save the spec of a pod; restarting it will need the API server");
            files.remove(&self.uid);
        }
    }

    /// Ensures that no later agent restarts a pod that is ending.
    pub(super) fn forget_if_ending(&mut self) {
        if self.is_saved && self.is_ending() {
            self.is_saved = false;
            SavedPods::of(&self.shared.config).inspect(|files| files.remove(&self.uid));
        }
    }

    pub(super) fn postpone_sandbox(&mut self) {
        self.observed.sandbox = Sandbox::Failed { until: self.now() + SANDBOX_DELAY };
    }

    /// Takes the place of an image pull: the saved spec names an image that is here.
    pub(super) fn reuse_image(&mut self, name: &str) {
        let has_spec = self.offline.as_ref().is_some_and(|specs| specs.contains_key(name));
        let slot = self.observed.slots.entry(name.to_owned()).or_default();
        slot.image =
            if has_spec && !slot.is_running() { ImageState::Present(Box::default()) } else { ImageState::Pulling };
    }

    /// Returns the saved spec of a container for another attempt, and creates its termination log.
    pub(super) fn saved_spec(
        &self,
        container: &Container,
        id: String,
        attempt: u32,
    ) -> Result<ContainerSpec, PortError> {
        let saved = self.offline.as_ref().and_then(|specs| specs.get(&container.name));
        let mut spec = saved.cloned().ok_or_else(|| config_error("the API server is unavailable".to_owned()))?;
        let (log_path, termination_log) = self.attempt_files(&container.name, attempt);
        files::create_termination_log(&termination_log)
            .map_err(|error| config_error(format!("cannot create {}: {error}", termination_log.display())))?;
        let (_, previous) = self.attempt_files(&container.name, spec.attempt);
        for mount in spec.mounts.iter_mut().filter(|mount| mount.source == previous) {
            mount.source.clone_from(&termination_log);
        }
        // The pod may have been resized since.
        let resources = cgroup_settings::new_container(&self.pod, container, &self.shared.node);
        let mut spec = ContainerSpec { id, attempt, resources, log_path, ..spec };
        pod_options::apply_to_resources(&PodOptions::of(&self.pod), &mut spec.resources);
        Ok(spec)
    }
}
