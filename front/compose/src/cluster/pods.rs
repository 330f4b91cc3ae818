//! Reads the state of a project's pods. Each has one container.

use serde_json::Value;

use crate::json::{annotation, is_terminating, label};
use crate::translate::names;

/// Returns whether a pod is one of the workload `id`.
pub(crate) fn belongs_to(pod: &Value, id: &str) -> bool {
    label(pod, names::SERVICE) == id
}

/// Returns whether a pod or pod template is of one of the named services. No names select all services.
pub(crate) fn is_selected(pod: &Value, services: &[String]) -> bool {
    !service(pod).is_empty()
        && (services.is_empty() || services.iter().any(|name| belongs_to(pod, &names::dns_label(name))))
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

pub(crate) fn is_ready(pod: &Value) -> bool {
    status(pod)["ready"] == true && !is_terminating(pod)
}

/// Returns the container's termination, if it has exited and is not running again.
pub(crate) fn termination(pod: &Value) -> Option<&Value> {
    let status = status(pod);
    [&status["state"]["terminated"], &status["lastState"]["terminated"]]
        .into_iter()
        .find(|state| state.is_object())
        .filter(|_| !is_running(pod))
}

/// Returns the names of the claims that a pod or pod template mounts.
pub(crate) fn claims(pod: &Value) -> impl Iterator<Item = &str> {
    crate::json::items(&pod["spec"]["volumes"])
        .iter()
        .filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
}
