//! postStart and preStop hooks of a pod's containers.
//!
//! Behaviour: startContainer and executePreStopHook of pkg/kubelet/kuberuntime of Kubernetes v1.36. Hook output is kept
//! out of events, because it may contain secrets.

use std::sync::Arc;

use corten_api::api::core::v1::{Container, LifecycleHandler};
use tokio_util::task::AbortOnDropHandle;

use super::super::model::{ContainerSlot, PostStart, StopStage};
use super::{HookKind, Message, Worker};
use crate::probes::hooks::Hook;

impl Worker {
    /// Starts a hook of a running container. It is aborted when the container exits.
    pub(super) fn start_hook(&mut self, container: &Container, kind: HookKind, handler: LifecycleHandler) {
        let newest = self.observed.slots.get(&container.name).and_then(|slot| slot.newest.as_ref());
        let Some(id) = newest.map(|newest| newest.id.clone()) else { return };
        let hook = Hook {
            runtime: Arc::clone(&self.shared.config.runtime),
            pod: Arc::clone(&self.pod),
            container: container.clone(),
            id: id.clone(),
            pod_ip: self.observed.ips.first().copied(),
            handler,
        };
        let container_id = id.clone();
        let task =
            self.spawn(async move { Message::HookFinished { id: container_id, hook: kind, result: hook.run().await } });
        self.hooks.insert(id, AbortOnDropHandle::new(task));
    }

    /// Handles the result of a hook.
    pub(super) fn on_hook_finished(&mut self, id: &str, kind: HookKind, result: Result<(), String>) {
        let slots = &mut self.observed.slots;
        let has_id = |slot: &ContainerSlot| slot.newest.as_ref().is_some_and(|newest| newest.id == id);
        let Some((name, slot)) = slots.iter_mut().find(|(_, slot)| slot.is_running() && has_id(slot)) else { return };
        let name = name.clone();
        tracing::debug!(container = name, ?kind, succeeded = result.is_ok(), "hook finished");
        match (kind, result) {
            (HookKind::PostStart, Ok(())) => slot.post_start = PostStart::Done,
            (HookKind::PostStart, Err(why)) => {
                slot.post_start = PostStart::Failed(why);
                self.events.warning(Some(&name), "FailedPostStartHook", "PostStartHook failed");
                self.stop_container(&name, self.now() + self.spec_grace(), "FailedPostStartHook");
            }
            (HookKind::PreStop, result) => {
                if let Some(stopping) = slot.stopping.as_mut().filter(|stopping| stopping.stage == StopStage::Hook) {
                    stopping.stage = StopStage::AwaitingSignal;
                }
                if result.is_err() {
                    self.events.warning(Some(&name), "FailedPreStopHook", "PreStopHook failed");
                }
            }
        }
    }
}
