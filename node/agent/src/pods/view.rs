//! Builds the pod view used by logs, exec, attach and port-forward. Pure.

use std::sync::Arc;

use corten_api::api::core::v1::Pod;
use kube::ResourceExt;

use super::model::{ContainerSlot, ImageState, Observed};
use crate::api_pod::{ListedContainer, containers};
use crate::config::Config;
use crate::lookup::{ContainerView, PodView};

/// The view of a pod.
pub(crate) fn view(pod: &Arc<Pod>, observed: &Observed, config: &Config) -> PodView {
    let uid = pod.uid().unwrap_or_default();
    let logs = config.pod_log_dir(&pod.namespace().unwrap_or_default(), &pod.name_any(), &uid);
    let waiting = |name: &str| {
        let reason = match observed.slots.get(name) {
            Some(slot) if slot.is_running() => return None,
            Some(ContainerSlot { waiting_reason: Some(waiting), .. }) => waiting.reason.as_str(),
            Some(ContainerSlot { image: ImageState::Failed { failure, .. }, .. }) => failure.reason,
            _ => "ContainerCreating",
        };
        Some(reason.to_owned())
    };
    let container = |(kind, container): ListedContainer<'_>| {
        let newest = observed.slots.get(&container.name).and_then(|slot| slot.newest.as_ref());
        ContainerView {
            name: container.name.clone(),
            kind,
            id: newest.map(|newest| newest.id.clone()),
            attempt: newest.map_or(0, |newest| newest.attempt),
            running: newest.is_some_and(|newest| newest.exit.is_none()),
            started_at: newest.map(|newest| newest.started_at),
            tty: container.tty.unwrap_or(false),
            stdin: container.stdin.unwrap_or(false),
            stdin_once: container.stdin_once.unwrap_or(false),
            log_dir: logs.join(&container.name),
            waiting: waiting(&container.name),
        }
    };
    PodView {
        containers: pod.spec.iter().flat_map(containers).map(container).collect(),
        pod: Arc::clone(pod),
        ips: observed.ips.clone(),
        uid,
    }
}
