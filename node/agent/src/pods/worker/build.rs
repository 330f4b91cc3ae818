//! The container that stands for a remote build.
//!
//! It has no image and no process. It counts as running while the node's builder serves one connection, and runs the
//! build's steps in the pod's sandbox. The pod is then deleted, so none is left behind if its server or client is lost.

use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Container, Pod};
use corten_base::Backoff;
use corten_client::Api;
use kube::ResourceExt;
use kube::api::{DeleteParams, Preconditions};
use tokio_util::task::AbortOnDropHandle;

use super::{Message, Worker};
use crate::container::ContainerImages;
use crate::env::config_error;
use crate::files::PodFiles;
use crate::pods::images;
use crate::pods::model::ImageState;
use crate::ports::{BuildPod, ContainerSpec, ContainerState, Exit, Image, PortError};
use crate::resources;

/// The time that the server has to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);

impl Worker {
    /// Whether the container stands for a build. Only a pod that runs once can have one.
    pub(super) fn is_build(&self, name: &str) -> bool {
        let spec = self.pod.spec.iter().filter(|spec| spec.restart_policy.as_deref() == Some("Never"));
        let mut containers = spec.flat_map(|spec| &spec.containers);
        let build = containers.find(|container| container.image.as_deref() == Some(corten_build_api::POD_IMAGE));
        self.shared.config.builder.is_some() && build.is_some_and(|container| container.name == name)
    }

    pub(super) fn skip_image(&mut self, name: &str) {
        let image = Image { cmd: vec!["build".to_owned()], ..Image::default() };
        let images = ContainerImages { image, ..ContainerImages::default() };
        self.observed.slots.entry(name.to_owned()).or_default().image = ImageState::Present(Box::new(images));
    }

    /// Starts to wait for the build's connection. `spec` has the limits of its steps.
    pub(super) async fn start_build(&mut self, container: &Container, spec: ContainerSpec) -> Result<(), PortError> {
        let state = ContainerState {
            id: spec.id.clone(),
            name: container.name.clone(),
            attempt: spec.attempt,
            image: corten_build_api::POD_IMAGE.to_owned(),
            mounted: Vec::new(),
            pid: None,
            user: None,
            started_at: self.now(),
            exit: None,
        };
        let pod = self.build_pod(container, spec).await?;
        let connection = self.shared.lookup.expect_build(&self.uid);
        let config = Arc::clone(&self.shared.config);
        let id = state.id.clone();
        let task = self.spawn(async move {
            if let Ok(Ok(connection)) = tokio::time::timeout(CONNECT_TIMEOUT, connection).await
                && let Ok(connection) = connection.await
                && let Some(builder) = &config.builder
            {
                builder.serve(pod, connection).await;
            }
            Message::Exited { id, exit: Exit { code: 0, signal: 0, oom_killed: false, at: config.clock.now() } }
        });
        self.hooks.insert(state.id.clone(), AbortOnDropHandle::new(task));
        self.record_start(container, state).await;
        Ok(())
    }

    async fn build_pod(&self, container: &Container, mut spec: ContainerSpec) -> Result<BuildPod, PortError> {
        // A step without a network is outside the pod's cgroup.
        spec.resources.pids_limit = spec.resources.pids_limit.or(self.shared.node.pod_max_pids);
        let has_host_users = self.pod.spec.as_ref().is_some_and(|spec| spec.host_users != Some(false));
        let netns = self.netns.clone().filter(|_| has_host_users);
        let resolv_conf = self.shared.config.pod_dir(&self.uid).join(PodFiles::RESOLV_CONF);
        let resolv_conf = tokio::fs::read_to_string(resolv_conf).await;
        let (_, max_disk) = resources::amounts_of(container, "ephemeral-storage");
        let inputs = Arc::new((Arc::clone(&self.shared), Arc::clone(&self.pod), self.events.clone()));
        Ok(BuildPod {
            netns: netns
                .ok_or_else(|| config_error("a build cannot use hostNetwork or a user namespace".to_owned()))?,
            resolv_conf: resolv_conf.map_err(|error| config_error(format!("cannot read resolv.conf: {error}")))?,
            container: spec,
            max_disk_bytes: u64::try_from(max_disk.units()).ok().filter(|bytes| *bytes > 0),
            fetch_image: Box::new(move |base, login| {
                let inputs = Arc::clone(&inputs);
                Box::pin(async move {
                    let (shared, pod, events) = &*inputs;
                    images::fetch_base(&shared.puller, &shared.sources, pod, base, login, events).await
                })
            }),
        })
    }

    /// Ends the build at once, which closes its connection.
    pub(super) fn stop_build(&mut self, name: &str) {
        let newest = self.observed.slots.get(name).and_then(|slot| slot.newest.as_ref());
        if let Some(id) = newest.map(|state| state.id.clone()) {
            self.on_exit(&id, Exit { code: 0, signal: 0, oom_killed: false, at: self.now() });
        }
    }

    /// Deletes the pod once its build has ended, also under an earlier agent. Injected sidecars would run forever.
    pub(super) fn delete_after_build(&mut self) {
        let has_ended = self.observed.slots.iter().any(|(name, slot)| slot.exit().is_some() && self.is_build(name));
        if !has_ended || self.observed.stop.is_some() || self.deletion.is_some() {
            return;
        }
        let pods = Api::<Pod>::namespaced(self.shared.config.client.clone(), &self.pod.namespace().unwrap_or_default());
        let name = self.pod.name_any();
        let preconditions = Some(Preconditions { uid: Some(self.uid.clone()), resource_version: None });
        self.deletion = Some(AbortOnDropHandle::new(tokio::spawn(async move {
            let params = DeleteParams { preconditions, ..DeleteParams::default() };
            let mut backoff = Backoff::new(Duration::from_secs(1), 2, Duration::from_secs(60));
            // The task ends with the worker, once the pod is gone.
            while pods.delete(&name, &params).await.is_err() {
                tokio::time::sleep(backoff.next_delay()).await;
            }
        })));
    }
}
