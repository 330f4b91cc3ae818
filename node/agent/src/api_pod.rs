//! Facts read from a Pod object alone: its containers, grace period, phase and origin. Pure.

use std::borrow::Cow;
use std::time::Duration;

use corten_api::api::core::v1::{Container, EphemeralContainer, Pod, PodSpec};
use kube::ResourceExt;

/// Which list of the spec a container is from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContainerKind {
    /// Runs to completion before the next.
    Init,
    /// Init container with `restartPolicy: Always`: keeps running beside the others.
    Sidecar,
    /// One of `spec.containers`.
    Main,
    /// Debug container added to a running pod (`kubectl debug`).
    Ephemeral,
}

/// A container of the spec and which list it is from.
pub(crate) type ListedContainer<'a> = (ContainerKind, Cow<'a, Container>);

/// All containers: init containers first, ephemeral ones last, in the spec's order.
pub(crate) fn containers(spec: &PodSpec) -> impl Iterator<Item = ListedContainer<'_>> {
    let init = spec.init_containers.iter().flatten().map(|container| {
        let sidecar = container.restart_policy.as_deref() == Some("Always");
        (if sidecar { ContainerKind::Sidecar } else { ContainerKind::Init }, Cow::Borrowed(container))
    });
    let main = spec.containers.iter().map(|container| (ContainerKind::Main, Cow::Borrowed(container)));
    let ephemeral = spec.ephemeral_containers.iter().flatten();
    init.chain(main).chain(ephemeral.map(|container| (ContainerKind::Ephemeral, Cow::Owned(as_container(container)))))
}

/// The container of this name.
pub(crate) fn container_named<'a>(pod: &'a Pod, name: &str) -> Option<ListedContainer<'a>> {
    containers(pod.spec.as_ref()?).find(|(_, container)| container.name == name)
}

/// The init containers and then the main containers.
pub(crate) fn regular_containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers))
}

/// The pod's scheduling priority.
pub(crate) fn priority(pod: &Pod) -> i32 {
    pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0)
}

/// Converts an ephemeral container, which has the same fields except those the API forbids: ports, probes, hooks,
/// resources.
fn as_container(ephemeral: &EphemeralContainer) -> Container {
    let ephemeral = ephemeral.clone();
    Container {
        name: ephemeral.name,
        image: ephemeral.image,
        image_pull_policy: ephemeral.image_pull_policy,
        command: ephemeral.command,
        args: ephemeral.args,
        working_dir: ephemeral.working_dir,
        env: ephemeral.env,
        env_from: ephemeral.env_from,
        security_context: ephemeral.security_context,
        stdin: ephemeral.stdin,
        stdin_once: ephemeral.stdin_once,
        tty: ephemeral.tty,
        termination_message_path: ephemeral.termination_message_path,
        termination_message_policy: ephemeral.termination_message_policy,
        volume_devices: ephemeral.volume_devices,
        volume_mounts: ephemeral.volume_mounts,
        ..Container::default()
    }
}

/// Returns the pod's termination grace period.
pub(crate) fn grace_of(spec: &PodSpec) -> Duration {
    let seconds = spec.termination_grace_period_seconds.unwrap_or(30);
    Duration::from_secs(u64::try_from(seconds).unwrap_or(1))
}

/// Whether a pod is in a terminal phase and needs no resources.
pub(crate) fn is_terminal(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default();
    ["Succeeded", "Failed"].contains(&phase)
}

/// Returns whether `uid` belongs to a static pod. UIDs from the API server contain dashes.
pub(crate) fn is_static(uid: &str) -> bool {
    uid.len() == 32 && uid.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns whether `pod` is a static pod.
pub(crate) fn is_static_pod(pod: &Pod) -> bool {
    pod.uid().is_some_and(|uid| is_static(&uid))
}
