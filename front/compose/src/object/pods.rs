//! Reads a project's pods, and the pod templates of its workloads. Each has one container.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_api::IntOrString;
use corten_api::api::core::v1::{
    ContainerPort, ContainerState, ContainerStateTerminated, ContainerStatus, EnvVar, Pod, PodStatus,
    SecretKeySelector, ServicePort, Volume, VolumeMount,
};

use super::{Kind, Object, count, text};
use crate::names;

/// Returns whether an object is part of the workload `id`.
pub(crate) fn belongs_to(object: &Object, id: &str) -> bool {
    object.label(names::SERVICE) == id
}

/// Returns whether a pod or workload is of one of the named services. No names select all services.
pub(crate) fn is_selected(pod: &Object, services: &[String]) -> bool {
    !pod.pod_label(names::SERVICE).is_empty() && (services.is_empty() || services.iter().any(|name| is_of(pod, name)))
}

/// Returns whether a pod is one that `run` started for one of the named services. No names select all services.
pub(crate) fn is_one_off(pod: &Object, services: &[String]) -> bool {
    !pod.label(names::ONE_OFF).is_empty() && (services.is_empty() || services.iter().any(|name| is_of(pod, name)))
}

/// Returns whether a pod or workload is of the service with this name in the Compose file.
pub(crate) fn is_of(pod: &Object, name: &str) -> bool {
    names::dns_label(service(pod)) == names::dns_label(name)
}

/// Returns the name that the service of a pod or workload has in the Compose file.
pub(crate) fn service(pod: &Object) -> &str {
    Some(pod.pod_annotation(names::SERVICE_NAME))
        .filter(|name| !name.is_empty())
        .unwrap_or(pod.pod_label(names::SERVICE))
}

pub(crate) fn pod_status(pod: &Object) -> Option<&PodStatus> {
    pod.typed::<Pod>()?.status.as_ref()
}

/// Returns the status of the container.
pub(crate) fn status(pod: &Object) -> Option<&ContainerStatus> {
    pod_status(pod)?.container_statuses.as_ref()?.first()
}

/// Returns the state of the container.
pub(crate) fn state(pod: &Object) -> Option<&ContainerState> {
    status(pod)?.state.as_ref()
}

pub(crate) fn is_running(pod: &Object) -> bool {
    state(pod).is_some_and(|state| state.running.is_some())
}

/// Returns the code for why the container does not run yet.
pub(crate) fn waiting_reason(pod: &Object) -> Option<&str> {
    state(pod)?.waiting.as_ref()?.reason.as_deref()
}

pub(crate) fn has_ended(pod: &Object) -> bool {
    pod_status(pod).is_some_and(|status| matches!(text(&status.phase), "Succeeded" | "Failed"))
}

pub(crate) fn has_failed(pod: &Object) -> bool {
    pod_status(pod).is_some_and(|status| text(&status.phase) == "Failed")
}

/// Returns the code for why a pod's node has ended it, such as `Evicted`.
pub(crate) fn end_reason(pod: &Object) -> &str {
    pod_status(pod).map_or("", |status| text(&status.reason))
}

/// Returns whether a pod has ended because its container did, and not because its node evicted it.
pub(crate) fn has_finished(pod: &Object) -> bool {
    has_ended(pod) && end_reason(pod).is_empty()
}

/// Returns the image of a pod or workload.
pub(crate) fn image(pod: &Object) -> &str {
    text(&pod.container().image)
}

/// Returns the images of a pod or workload: those of its volumes, and that of its container.
pub(crate) fn images(pod: &Object) -> impl Iterator<Item = &str> {
    volumes(pod).filter_map(|volume| volume.image.as_ref()?.reference.as_deref()).chain([image(pod)])
}

/// Returns the ID of the image that the container runs.
pub(crate) fn image_id(pod: &Object) -> &str {
    status(pod).map_or("", |status| &status.image_id)
}

pub(crate) fn is_ready(pod: &Object) -> bool {
    status(pod).is_some_and(|status| status.ready) && !pod.is_terminating()
}

/// Returns whether a pod that has been terminating for `age` is more than `patience` past its grace period.
pub(crate) fn is_stuck(pod: &Object, age: Duration, patience: Duration) -> bool {
    let grace = Duration::from_secs(count(pod.metadata().deletion_grace_period_seconds));
    pod.is_terminating() && age.saturating_sub(grace) > patience
}

/// Says what to do about a pod that does not stop.
pub(crate) fn describe_stuck(pod: &Object) -> String {
    let node = text(&pod.pod_spec().node_name);
    format!(
        "{node} has not stopped the pod {}; start that node or, if it is off for good, run `kubectl delete node {node}`",
        pod.name()
    )
}

/// Returns the container's termination, if it has exited and is not running again.
pub(crate) fn termination(pod: &Object) -> Option<&ContainerStateTerminated> {
    let status = status(pod).filter(|_| !is_running(pod))?;
    [&status.state, &status.last_state].into_iter().find_map(|state| state.as_ref()?.terminated.as_ref())
}

/// Returns the seconds for which a pod or workload keeps serving after it is told to stop.
pub(crate) fn drain_seconds(pod: &Object) -> u64 {
    count(pod.container().lifecycle.as_ref().and_then(|it| Some(it.pre_stop.as_ref()?.sleep.as_ref()?.seconds)))
}

/// Returns the ports that a one-off container holds on its node. A removed one holds none, because a node that is down
/// never reports its end.
pub(crate) fn host_ports(pod: &Object) -> impl Iterator<Item = &ContainerPort> {
    let holds = is_one_off(pod, &[]) && !has_ended(pod) && !pod.is_terminating();
    pod.container().ports.iter().flatten().filter(move |port| holds && port.host_port.is_some())
}

/// Returns the port of a pod or workload that a Service's port names as its target.
pub(crate) fn target<'a>(pod: &'a Object, port: &ServicePort) -> Option<&'a ContainerPort> {
    let Some(IntOrString::String(name)) = &port.target_port else { return None };
    pod.container().ports.iter().flatten().find(|target| target.name.as_ref() == Some(name))
}

pub(crate) fn volumes(pod: &Object) -> impl Iterator<Item = &Volume> {
    pod.pod_spec().volumes.iter().flatten()
}

/// Returns the mounts of a pod or workload, each with its volume.
pub(crate) fn mounts(pod: &Object) -> impl Iterator<Item = (&VolumeMount, &Volume)> {
    let mounts = pod.container().volume_mounts.iter().flatten();
    mounts.filter_map(|mount| Some((mount, volumes(pod).find(|volume| volume.name == mount.name)?)))
}

/// Returns the names of the claims that a pod or workload mounts.
pub(crate) fn claims(pod: &Object) -> impl Iterator<Item = &str> {
    volumes(pod).filter_map(|volume| Some(&*volume.persistent_volume_claim.as_ref()?.claim_name))
}

/// Returns the Secrets and ConfigMaps that a pod or workload has as volumes, which include that of its variables.
pub(crate) fn files(pod: &Object) -> impl Iterator<Item = (Kind, &str)> {
    volumes(pod).filter_map(|volume| match &volume.secret {
        Some(secret) => Some((Kind::Secret, secret.secret_name.as_deref()?)),
        None => Some((Kind::ConfigMap, &*volume.config_map.as_ref()?.name)),
    })
}

/// Returns the variables of a pod or workload. `secrets` has the values that it refers to.
pub(crate) fn variables<'a>(pod: &'a Object, secrets: &[Object]) -> BTreeMap<&'a str, String> {
    let value = |variable: &EnvVar| match secret_key(variable) {
        None => text(&variable.value).replace("$$", "$"),
        Some(selector) => {
            let secret = secrets.iter().find(|it| it.kind() == Kind::Secret && it.name() == selector.name);
            String::from_utf8_lossy(secret.map_or(&[], |secret| secret.secret_data(&selector.key))).into_owned()
        }
    };
    pod.container().env.iter().flatten().map(|variable| (&*variable.name, value(variable))).collect()
}

fn secret_key(variable: &EnvVar) -> Option<&SecretKeySelector> {
    variable.value_from.as_ref()?.secret_key_ref.as_ref()
}
