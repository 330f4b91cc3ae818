//! Wording that the rules share: commands, durations and lists.

use corten_api::IntOrString;
use serde::Serialize;

use crate::log::cut;
use crate::object::Object;

const MAX_TEXT_BYTES: usize = 1000;
const MAX_LISTED: usize = 5;

pub(crate) fn shorten(text: &str) -> String {
    cut(text, MAX_TEXT_BYTES)
}

/// Returns a word for a shell command. Names also come from messages, so one that a shell would interpret is replaced.
pub(super) fn word(text: &str) -> &str {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./:@=,".contains(&byte));
    if is_plain && !text.is_empty() && !text.starts_with('-') { text } else { "NAME" }
}

/// Returns a kubectl command, in backticks, for the namespace of `object`.
pub(super) fn kubectl(object: &Object, arguments: impl AsRef<str>) -> String {
    match object.namespace.as_str() {
        "" => format!("`kubectl {}`", arguments.as_ref()),
        namespace => format!("`kubectl -n {} {}`", word(namespace), arguments.as_ref()),
    }
}

/// Returns `kind/name` for a command.
pub(super) fn name(object: &Object) -> String {
    format!("{}/{}", word(&object.resource.kind.to_lowercase()), word(&object.name))
}

/// Returns the kubectl command that describes `object`.
pub(super) fn describe(object: &Object) -> String {
    kubectl(object, format!("describe {}", name(object)))
}

/// Returns `kind/name` of a pod's workload, or else of the pod.
pub(super) fn workload(pod: &Object) -> String {
    template(pod).unwrap_or_else(|| name(pod))
}

/// Returns `kind/name` of the workload whose template defines the pods of `object`, if it can be edited.
pub(super) fn template(object: &Object) -> Option<String> {
    let (kind, name) = match (object.resource.kind.as_str(), &object.owner) {
        ("Pod", Some(owner)) | ("ReplicaSet" | "Job", Some(owner)) => (owner.kind.as_str(), owner.name.as_str()),
        (kind, _) => (kind, object.name.as_str()),
    };
    let hash = object.labels.get("pod-template-hash");
    match (kind, hash.and_then(|hash| name.strip_suffix(hash)?.strip_suffix('-'))) {
        ("ReplicaSet", Some(deployment)) => Some(format!("deployment/{}", word(deployment))),
        ("Deployment" | "ReplicaSet" | "ReplicationController" | "StatefulSet" | "DaemonSet" | "CronJob", _) => {
            Some(format!("{}/{}", kind.to_lowercase(), word(name)))
        }
        _ => None,
    }
}

/// Returns a sentence that tells the user where to make `change` to the pods of `object`.
pub(super) fn edit(object: &Object, change: impl AsRef<str>) -> String {
    let change = change.as_ref();
    match (template(object), &object.owner) {
        (Some(workload), _) => format!("{change}: {}.", kubectl(object, format!("edit {workload}"))),
        (None, Some(owner)) if owner.kind == "Node" => format!("{change} in the static pod's manifest."),
        (None, Some(owner)) => format!("{change} in the manifest of {} {}, and recreate it.", owner.kind, owner.name),
        (None, None) => format!("{change} in the {}'s manifest, and recreate it.", object.resource.kind),
    }
}

/// Returns a sentence that tells the user to make `change` to `object` itself.
pub(super) fn edit_object(object: &Object, change: &str) -> String {
    format!("{change}: {}.", kubectl(object, format!("edit {}", name(object))))
}

/// Joins the first few entries.
pub(super) fn list<T: AsRef<str>>(entries: impl IntoIterator<Item = T>) -> String {
    let entries: Vec<T> = entries.into_iter().collect();
    let first = entries.iter().take(MAX_LISTED).map(AsRef::as_ref).collect::<Vec<_>>().join(", ");
    if entries.len() > MAX_LISTED { format!("{first} and {} more", entries.len() - MAX_LISTED) } else { first }
}

pub(super) fn duration(seconds: i64) -> String {
    match seconds.max(0) {
        seconds @ ..120 => format!("{seconds}s"),
        seconds @ ..7200 => format!("{}m", seconds / 60),
        seconds @ ..172_800 => format!("{}h", seconds / 3600),
        seconds => format!("{}d", seconds / 86_400),
    }
}

/// Returns a port's name or number.
pub(super) fn plain(port: &IntOrString) -> String {
    match port {
        IntOrString::Int(number) => number.to_string(),
        IntOrString::String(name) => name.clone(),
    }
}

/// Quotes a small part of a spec.
pub(super) fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}
