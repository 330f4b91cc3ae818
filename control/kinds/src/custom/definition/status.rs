//! The accepted names and conditions of a definition.

use std::collections::HashSet;

use corten_api::json::{items, text};
use corten_api::meta::Time;
use corten_base::Timestamp;
use serde_json::{Value, json};

use super::approval::{self, Approval};
use super::canonical;

/// Returns the status that a definition should have, given the other definitions of its group. It reads only their
/// metadata, `spec.group`, `spec.names` and status. The result equals the current status if nothing changed.
#[must_use]
pub fn definition_status(definition: &Value, others_in_group: &[Value], now: Timestamp) -> Value {
    let now = json!(Time(now));
    let mut status = definition["status"].clone();
    if let Some((approval, message)) = approval::of(definition) {
        let reason = match approval {
            Approval::Approved => "ApprovedAnnotation",
            Approval::Bypassed => "UnapprovedAnnotation",
            Approval::Invalid => "InvalidAnnotation",
            Approval::Missing => "MissingAnnotation",
        };
        let state = (approval == Approval::Approved, reason, message.as_str());
        set_condition(&mut status, "KubernetesAPIApprovalPolicyConformant", state, &now);
    }
    let others = others_in_group.iter().filter(|other| other["metadata"]["name"] != definition["metadata"]["name"]);
    let taken: Vec<&Value> = others.map(|other| &other["status"]["acceptedNames"]).collect();
    let conflict = accept_names(&definition["spec"]["names"], &mut status["acceptedNames"], &taken);
    let (accepted, established) = match &conflict {
        Some((reason, message)) => ((false, *reason, &**message), (false, "NotAccepted", "not all names are accepted")),
        None => (
            (true, "NoConflicts", "no conflicts found"),
            (true, "InitialNamesAccepted", "the initial names have been accepted"),
        ),
    };
    set_condition(&mut status, "NamesAccepted", accepted, &now);
    // An established definition stays served under the names that were accepted.
    if !is_established(definition) {
        set_condition(&mut status, "Established", established, &now);
    }
    // The status was well-formed when it was stored, and only well-formed values were added.
    let _ = canonical::status(&mut status);
    status
}

pub(super) fn is_established(definition: &Value) -> bool {
    let conditions = items(&definition["status"]["conditions"]);
    conditions.iter().any(|condition| condition["type"] == "Established" && condition["status"] == "True")
}

/// Copies each requested name that is free to `accepted`. Returns the reason and message of the last conflict.
fn accept_names(requested: &Value, accepted: &mut Value, taken: &[&Value]) -> Option<(&'static str, String)> {
    const RESOURCES: &[&str] = &["plural", "singular", "shortNames"];
    const KINDS: &[&str] = &["kind", "listKind"];
    let fields = [
        ("plural", RESOURCES, "PluralConflict"),
        ("singular", RESOURCES, "SingularConflict"),
        ("shortNames", RESOURCES, "ShortNamesConflict"),
        ("kind", KINDS, "KindConflict"),
        ("listKind", KINDS, "ListKindConflict"),
        ("categories", &[], ""),
    ];
    let mut conflict = None;
    for (field, rivals, reason) in fields {
        let mut used: HashSet<&str> =
            taken.iter().flat_map(|other| rivals.iter().flat_map(|rival| names(&other[rival]))).collect();
        for own in names(&accepted[field]) {
            used.remove(own);
        }
        let clashes = names(&requested[field]).filter(|name| used.contains(name));
        match &clashes.map(|name| format!("{name:?} is already in use")).collect::<Vec<_>>()[..] {
            [] => accepted[field] = requested[field].clone(),
            [message] => conflict = Some((reason, message.clone())),
            messages => conflict = Some((reason, format!("[{}]", messages.join(", ")))),
        }
    }
    conflict
}

/// Returns the names in a string or an array.
fn names(value: &Value) -> impl Iterator<Item = &str> {
    value.as_str().into_iter().chain(items(value).iter().map(text))
}

/// Sets the status, reason and message of a condition. The transition time changes only with the status.
pub(super) fn set_condition(
    status: &mut Value,
    kind: &str,
    (is_true, reason, message): (bool, &str, &str),
    now: &Value,
) {
    let state = if is_true { "True" } else { "False" };
    let mut conditions = items(&status["conditions"]).to_vec();
    let position = conditions.iter().position(|condition| condition["type"] == kind);
    let unchanged = position.map(|index| &conditions[index]).filter(|condition| condition["status"] == state);
    let time = unchanged.map_or(now, |condition| &condition["lastTransitionTime"]);
    let new = json!({"type": kind, "status": state, "lastTransitionTime": time, "reason": reason, "message": message});
    match position {
        Some(index) => conditions[index] = new,
        None => conditions.push(new),
    }
    status["conditions"] = conditions.into();
}
