//! What the fields of objects mean for a backup, and the edits that several commands make.

use std::path::Path;
use std::time::Duration;

use corten_api::generation::{self, HOLD_ANNOTATION, Hold};
use corten_api::json::condition;
pub(crate) use corten_api::json::{annotation, is_terminating, label, name, namespace, text};
use corten_api::local_volume::{self, DRIVER, REPORT_ANNOTATION, REQUESTS_ANNOTATION, SIZE_ANNOTATION};
use corten_api::replication::{self, Replication};
use corten_api::well_known::{
    COMPOSE_MANAGER, HOSTNAME_LABEL, LOCAL_PATH, MANAGED_BY_LABEL, MOVING_FROM_ANNOTATION, PROVISIONED_BY_ANNOTATION,
    RETAIN_UNTIL_ANNOTATION, VOLUME_NODE_LABEL,
};
use corten_base::Timestamp;
pub(crate) use corten_cli::portable::{remove, renew};
use serde_json::{Value, json};

use crate::views::{Object, Pod, Reference, Source, Volume};

/// The time after a restore in which no controller deletes a volume's data.
pub(crate) const RETAIN_PERIOD: Duration = Duration::from_hours(24);

pub(crate) fn set_annotation(object: &mut Value, key: &str, value: impl Into<Value>) {
    object["metadata"]["annotations"][key] = value.into();
}

pub(crate) fn set_label(object: &mut Value, key: &str, value: &str) {
    object["metadata"]["labels"][key] = value.into();
}

pub(crate) fn kind(object: &Value) -> &str {
    Object(object).kind()
}

/// Returns the kind of an object's controller.
pub(crate) fn controller(object: &Value) -> Option<&str> {
    Object(object).owners().into_iter().find(|owner| owner.is_controller()).map(Reference::kind)
}

/// Returns the `NAMESPACE/NAME` of the claim that a volume refers to.
pub(crate) fn claim_of(volume: &Value) -> Option<String> {
    Volume(volume).claim().map(|claim| format!("{}/{}", claim.namespace(), claim.name()))
}

pub(crate) fn phase(object: &Value) -> &str {
    Object(object).phase()
}

/// Returns the node of a pod, or `""`.
pub(crate) fn node_of(pod: &Value) -> &str {
    Pod(pod).node().unwrap_or_default()
}

pub(crate) fn has_condition(object: &Value, name: &str) -> bool {
    condition(object, name).is_some()
}

pub(crate) fn is_finished(pod: &Value) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

/// Whether the corten compose command manages an object.
pub(crate) fn is_compose(object: &Value) -> bool {
    label(object, MANAGED_BY_LABEL) == COMPOSE_MANAGER
}

/// Returns the value of a node's hostname label.
pub(crate) fn hostname(node: &Value) -> &str {
    Some(label(node, HOSTNAME_LABEL)).filter(|hostname| !hostname.is_empty()).unwrap_or(name(node))
}

/// Returns the name of the claim behind one of a pod's volumes.
pub(crate) fn claim_name(pod: &Value, volume: Source<'_>) -> Option<String> {
    let ephemeral = volume.is("ephemeral").then(|| format!("{}-{}", name(pod), volume.name()));
    volume.claim_name().map(str::to_owned).or(ephemeral)
}

pub(crate) fn claim_names(pod: &Value) -> impl Iterator<Item = String> {
    Pod(pod).volumes().into_iter().filter_map(|volume| claim_name(pod, volume))
}

/// Whether a pod has the claim of a volume.
pub(crate) fn uses(pod: &Value, volume: &Value) -> bool {
    let claim = Volume(volume).claim().filter(|claim| phase(volume) == "Bound" && claim.namespace() == namespace(pod));
    claim.is_some_and(|claim| claim_names(pod).any(|name| claim.name() == name))
}

/// Whether a pod mounts a directory of its node that is at or below `path`.
pub(crate) fn mounts_below(pod: &Value, path: &Path) -> bool {
    Pod(pod).volumes().iter().any(|volume| Path::new(volume.host_path().unwrap_or_default()).starts_with(path))
}

/// Returns the node that has the data of a built-in volume; `None` for another volume.
pub(crate) fn data_node(volume: &Value) -> Option<&str> {
    let nodes = [annotation(volume, MOVING_FROM_ANNOTATION), label(volume, VOLUME_NODE_LABEL)];
    let is_local = [LOCAL_PATH, DRIVER].contains(&annotation(volume, PROVISIONED_BY_ANNOTATION));
    nodes.into_iter().find(|node| is_local && !node.is_empty())
}

/// Returns the size of a volume's image; `None` if it is not one.
pub(crate) fn image_bytes(volume: &Value) -> Option<u64> {
    let csi = Volume(volume).csi().filter(|csi| csi.driver() == DRIVER)?;
    let reserve = local_volume::reserve_percent(csi.reserve()).unwrap_or(0);
    Some(local_volume::image_bytes(capacity(volume), reserve))
}

pub(crate) fn capacity(volume: &Value) -> u64 {
    local_volume::bytes(Volume(volume).capacity().unwrap_or_default())
}

pub(crate) fn set_capacity(volume: &mut Value, bytes: u64) {
    Volume::set_capacity(volume, Some(&format!("{}Mi", bytes.div_ceil(1 << 20))));
}

/// Returns when a volume's data was put in its place. Of two places, the later one has the current data.
pub(crate) fn generation(volume: &Value) -> Timestamp {
    let times = [annotation(volume, generation::ANNOTATION), Object(volume).created()];
    times.into_iter().find_map(|time| time.parse().ok()).unwrap_or_default()
}

/// Records that a volume has got new data on its node.
pub(crate) fn start_generation(volume: &mut Value) {
    // Another server's clock may have been ahead.
    let next = generation(volume).saturating_add(Duration::from_micros(1)).unwrap_or_default().max(Timestamp::now());
    set_annotation(volume, generation::ANNOTATION, next.to_string());
    remove(volume, "/metadata/annotations", &[HOLD_ANNOTATION]);
    forget_copies(volume);
}

pub(crate) fn hold(volume: &Value) -> Option<Hold> {
    Hold::parse(annotation(volume, HOLD_ANNOTATION))
}

/// Keeps a volume's data if its claim is deleted soon after a restore.
pub(crate) fn retain_after_restore(volume: &mut Value, now: Timestamp) {
    set_annotation(volume, RETAIN_UNTIL_ANNOTATION, format!("{:.0}", now + RETAIN_PERIOD));
}

/// Removes what a volume records about its previous image.
pub(crate) fn forget_image(volume: &mut Value) {
    remove(volume, "/metadata/annotations", &[REPORT_ANNOTATION, REQUESTS_ANNOTATION, SIZE_ANNOTATION]);
}

pub(crate) fn replication(volume: &Value) -> Option<Replication> {
    Replication::parse(annotation(volume, replication::ANNOTATION))
}

/// Makes a replicated volume start anew from the image on its node. Its previous copies stay on their disks.
pub(crate) fn forget_copies(volume: &mut Value) {
    let Some(old) = replication(volume) else { return };
    let new = Replication { revision: old.revision, ..Replication::default() };
    set_annotation(volume, replication::ANNOTATION, new.next());
    remove(volume, "/metadata/labels", &Vec::from_iter(old.labels().keys().map(String::as_str)));
}

/// Assigns a built-in volume to a node.
pub(crate) fn assign(volume: &mut Value, node: &str, hostname: &str) {
    set_label(volume, VOLUME_NODE_LABEL, node);
    let requirement = json!({"key": HOSTNAME_LABEL, "operator": "In", "values": [hostname]});
    volume["spec"]["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [requirement]}]}});
    remove(volume, "/metadata/annotations", &[MOVING_FROM_ANNOTATION]);
    forget_image(volume);
}

/// Takes a pod of a snapshot off its node. Returns whether it must stay, because no controller would replace it.
pub(crate) fn unbind_pod(pod: &mut Value) -> bool {
    remove(pod, "/spec", &["nodeName"]);
    pod["status"] = json!({"phase": "Pending", "qosClass": Pod(pod).qos_class()});
    controller(pod).is_none() && !is_terminating(pod)
}
