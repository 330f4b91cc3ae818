//! The parts of a pod's spec that name the old cluster's machines.

use corten_api::json::{items, text};
use corten_api::well_known::HOSTNAME_LABEL;
use serde_json::{Map, Value};

use super::notes::ObjectNotes;
use super::provider;

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
/// The domains of the labels that describe a machine's place and type.
const MACHINE_DOMAINS: [&str; 2] = ["topology.kubernetes.io", "failure-domain.beta.kubernetes.io"];
/// The volume sources that work on every node.
const PORTABLE_VOLUMES: [&str; 9] = [
    "name",
    "configMap",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

/// Edits the fields of a pod's spec that an object has.
pub(super) fn edit(spec: &mut Map<String, Value>, notes: &mut ObjectNotes<'_>) {
    if let Some(selector) = spec.get_mut("nodeSelector").and_then(Value::as_object_mut) {
        selector.retain(|key, _| keeps_label(key, notes));
    }
    if let Some(affinity) = spec.get_mut("nodeAffinity").and_then(Value::as_object_mut) {
        edit_affinity(affinity, notes);
    }
    let field = |name: &str| spec.get(name).unwrap_or(&Value::Null);
    if field("whenUnsatisfiable") == "DoNotSchedule" && field("topologyKey") != HOSTNAME_LABEL {
        notes.decide(format!("Their pods spread by the label {}. Give it to the nodes.", text(field("topologyKey"))));
    }
    if !field("containers").is_array() {
        return;
    }
    let mut containers = items(field("containers")).iter().chain(items(field("initContainers")));
    if containers.any(|container| provider::hosts(text(&container["image"]))) && field("imagePullSecrets").is_null() {
        notes.decide("The old nodes may have pulled their images with a cloud identity. Add an image pull Secret.");
    }
    let sources = items(field("volumes")).iter().filter_map(Value::as_object).flat_map(Map::keys);
    for source in sources.filter(|source| !PORTABLE_VOLUMES.contains(&source.as_str())) {
        notes
            .decide(format!("Their pods have a volume of the type {source}. Check that the new nodes can provide it."));
    }
    if let Some(class) = field("runtimeClassName").as_str() {
        notes.decide(format!("Their pods need the runtime class {class}. Create it, or remove the field."));
    }
    if spec.contains_key("nodeName") {
        spec.shift_remove("nodeName");
        notes.changed("Removed the node name.");
    }
}

/// Removes the requirements that no new node would meet. A term without any matches every node.
fn edit_affinity(affinity: &mut Map<String, Value>, notes: &mut ObjectNotes<'_>) {
    let terms = affinity.get_mut(REQUIRED).and_then(|required| required.get_mut("nodeSelectorTerms")?.as_array_mut());
    let mut matches_all = false;
    for term in terms.into_iter().flatten().filter_map(Value::as_object_mut) {
        let had_requirements = !term.is_empty();
        if term.shift_remove("matchFields").is_some() {
            notes.changed("Removed the node name.");
        }
        let mut is_empty = true;
        if let Some(requirements) = term.get_mut("matchExpressions").and_then(Value::as_array_mut) {
            let is_negative = |it: &Value| matches!(text(&it["operator"]), "NotIn" | "DoesNotExist");
            requirements.retain(|it| is_negative(it) || keeps_label(text(&it["key"]), notes));
            is_empty = requirements.is_empty();
        }
        matches_all |= had_requirements && is_empty;
    }
    if matches_all {
        affinity.shift_remove(REQUIRED);
    }
}

/// Decides whether pods still require a label of their nodes.
fn keeps_label(key: &str, notes: &mut ObjectNotes<'_>) -> bool {
    let is_of_old_machines = provider::owns(key)
        || provider::has_domain(key, &MACHINE_DOMAINS)
        || key.ends_with("kubernetes.io/instance-type")
        || [HOSTNAME_LABEL, "agentpool"].contains(&key);
    if is_of_old_machines {
        notes.changed(format!("Removed the selection of nodes by {key}."));
    } else if !["kubernetes.io/os", "kubernetes.io/arch"].iter().any(|label| key.ends_with(label)) {
        notes.decide(format!("Their pods select nodes by the label {key}. Give it to the nodes."));
    }
    !is_of_old_machines
}
