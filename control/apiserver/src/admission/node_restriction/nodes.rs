//! Restrictions on a node's own Node object: no changes to taints, owner references or reserved labels.

use std::collections::BTreeSet;

use corten_api::json::items;
use corten_api::node_network::SITE_LABEL;
use corten_api::node_registration::is_kubelet_label;
use corten_api::status::Status;
use serde_json::Value;

use super::NodeRequest;
use crate::admission::AdmissionOperation;

pub(super) fn check(request: &NodeRequest<'_>) -> Result<(), Status> {
    let (node, name) = (request.node, request.write.name);
    request.require(name == node, format!("node {node:?} is not allowed to modify node {name:?}"))?;
    match request.write.operation {
        AdmissionOperation::Create => {
            let why = format!("node {node:?} is not allowed to create pods with a non-nil configSource");
            request.require(request.new["spec"]["configSource"].is_null(), why)?;
            let what = format!("node {node:?} is not allowed to set the following labels");
            request.require_allowed_labels(&changed_labels(&Value::Null, request.new), &what)
        }
        AdmissionOperation::Update => {
            let (old, new) = (request.old(), request.new);
            let source = |node: &'_ Value| node["spec"]["configSource"].clone();
            let why = format!("node {node:?} is not allowed to update configSource to a new non-nil configSource");
            request.require(source(new).is_null() || source(new) == source(old), why)?;
            let why = format!("node {node:?} is not allowed to modify taints");
            request.require(items(&old["spec"]["taints"]) == items(&new["spec"]["taints"]), why)?;
            request.require_allowed_labels(
                &changed_labels(old, new),
                &format!("node {node:?} is not allowed to modify labels"),
            )?;
            let why = format!("node {node:?} is not allowed to modify labels: {SITE_LABEL}");
            request.require(!changed_labels(old, new).contains(SITE_LABEL), why)?;
            let why = format!("node {node:?} is not allowed to modify ownerReferences");
            request
                .require(items(&old["metadata"]["ownerReferences"]) == items(&new["metadata"]["ownerReferences"]), why)
        }
        AdmissionOperation::Delete | AdmissionOperation::Connect => Ok(()),
    }
}

impl NodeRequest<'_> {
    fn require_allowed_labels(&self, changed: &BTreeSet<&str>, what: &str) -> Result<(), Status> {
        let forbidden: Vec<&str> = changed.iter().copied().filter(|label| !is_kubelet_label(label)).collect();
        self.require(forbidden.is_empty(), format!("{what}: {}", forbidden.join(", ")))
    }
}

/// Keys of the labels that differ.
fn changed_labels<'a>(old: &'a Value, new: &'a Value) -> BTreeSet<&'a str> {
    let labels = |node: &'a Value| node["metadata"]["labels"].as_object();
    let keys = [old, new].into_iter().filter_map(labels).flat_map(|labels| labels.keys());
    let value = |node: &'a Value, key: &str| labels(node).and_then(|labels| labels.get(key));
    keys.map(String::as_str).filter(|key| value(old, key) != value(new, key)).collect()
}
