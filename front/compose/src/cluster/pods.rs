//! Reads the state of a project's pods. Each has one container.

use std::time::Duration;

use serde_json::Value;

use super::Kind;
use crate::json::{annotation, is_terminating, label, name, number, text};
use crate::translate::names;

/// Returns whether a pod is one of the workload `id`.
pub(crate) fn belongs_to(pod: &Value, id: &str) -> bool {
    label(pod, names::SERVICE) == id
}

/// Returns whether a pod or pod template is of one of the named services. No names select all services.
pub(crate) fn is_selected(pod: &Value, services: &[String]) -> bool {
    !label(pod, names::SERVICE).is_empty() && (services.is_empty() || services.iter().any(|name| is_of(pod, name)))
}

/// Returns whether a pod is one that `run` started for one of the named services. No names select all services.
pub(crate) fn is_one_off(pod: &Value, services: &[String]) -> bool {
    !label(pod, names::ONE_OFF).is_empty() && (services.is_empty() || services.iter().any(|name| is_of(pod, name)))
}

/// Returns whether a pod or pod template is of the service with this name in the Compose file.
pub(crate) fn is_of(pod: &Value, name: &str) -> bool {
    names::dns_label(service(pod)) == names::dns_label(name)
}

/// Returns the name that a pod's service has in the Compose file.
pub(crate) fn service(pod: &Value) -> &str {
    Some(annotation(pod, names::SERVICE_NAME)).filter(|name| !name.is_empty()).unwrap_or(label(pod, names::SERVICE))
}

/// Returns the status of the container.
pub(crate) fn status(pod: &Value) -> &Value {
    &pod["status"]["containerStatuses"][0]
}

pub(crate) fn is_running(pod: &Value) -> bool {
    status(pod)["state"]["running"].is_object()
}

pub(crate) fn has_ended(pod: &Value) -> bool {
    matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed")
}

/// Returns whether a pod has ended because its container did, and not because its node evicted it.
pub(crate) fn has_finished(pod: &Value) -> bool {
    has_ended(pod) && text(&pod["status"]["reason"]).is_empty()
}

/// Returns the image of a pod or pod template.
pub(crate) fn image(pod: &Value) -> &str {
    text(&pod["spec"]["containers"][0]["image"])
}

pub(crate) fn is_ready(pod: &Value) -> bool {
    status(pod)["ready"] == true && !is_terminating(pod)
}

/// Returns whether a pod that has been terminating for `age` is more than `patience` past its grace period.
pub(crate) fn is_stuck(pod: &Value, age: Duration, patience: Duration) -> bool {
    let grace = Duration::from_secs(number(&pod["metadata"]["deletionGracePeriodSeconds"]));
    is_terminating(pod) && age.saturating_sub(grace) > patience
}

/// Says what to do about a pod that does not stop.
pub(crate) fn describe_stuck(pod: &Value) -> String {
    let node = text(&pod["spec"]["nodeName"]);
    format!(
        "{node} has not stopped the pod {}; start that node or, if it is off for good, run `kubectl delete node {node}`",
        name(pod)
    )
}

/// Returns the container's termination, if it has exited and is not running again.
pub(crate) fn termination(pod: &Value) -> Option<&Value> {
    let status = status(pod);
    [&status["state"]["terminated"], &status["lastState"]["terminated"]]
        .into_iter()
        .find(|state| state.is_object())
        .filter(|_| !is_running(pod))
}

/// Returns the ports that a one-off container holds on its node. A removed one holds none, because a node that is down
/// never reports its end.
pub(crate) fn host_ports(pod: &Value) -> impl Iterator<Item = &Value> {
    let holds = is_one_off(pod, &[]) && !has_ended(pod) && !is_terminating(pod);
    let ports = crate::json::items(&pod["spec"]["containers"][0]["ports"]);
    ports.iter().filter(move |port| holds && port["hostPort"].is_number())
}

/// Returns the names of the claims that a pod or pod template mounts.
pub(crate) fn claims(pod: &Value) -> impl Iterator<Item = &str> {
    crate::json::items(&pod["spec"]["volumes"])
        .iter()
        .filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
}

/// Returns the Secrets and ConfigMaps that a pod or pod template mounts.
pub(crate) fn files(pod: &Value) -> impl Iterator<Item = (Kind, &str)> {
    crate::json::items(&pod["spec"]["volumes"]).iter().filter_map(|volume| {
        let secret = volume["secret"]["secretName"].as_str().map(|name| (Kind::Secret, name));
        secret.or_else(|| Some((Kind::ConfigMap, volume["configMap"]["name"].as_str()?)))
    })
}
