//! The network view of pods and nodes: the fields that a worker needs to route and filter traffic.
//!
//! A node may read only its own pods in full, because their specs can hold credentials. It lists and watches all pods
//! and nodes with `?view=network`, which is authorized as the subresource `network`.

use bytes::Bytes;
use corten_api::node_network;
use corten_api::status::Status;
use corten_api::well_known::{BALANCER_PORTS_ANNOTATION, INGRESS_ERROR_ANNOTATION, INGRESS_PORTS_ANNOTATION};
use serde_json::{Map, Value};

/// The visible fields. A path passes through lists.
const FIELDS: &[&[&str]] = &[
    &["apiVersion"],
    &["kind"],
    &["metadata", "name"],
    &["metadata", "namespace"],
    &["metadata", "uid"],
    &["metadata", "resourceVersion"],
    &["metadata", "creationTimestamp"],
    &["metadata", "deletionTimestamp"],
    &["metadata", "labels"],
    &["metadata", "annotations", "kubernetes.io/config.mirror"],
    // Pods.
    &["spec", "nodeName"],
    &["spec", "hostNetwork"],
    &["spec", "containers", "name"],
    &["spec", "containers", "ports"],
    &["spec", "initContainers", "name"],
    &["spec", "initContainers", "ports"],
    &["spec", "initContainers", "restartPolicy"],
    &["status", "phase"],
    &["status", "podIP"],
    &["status", "podIPs"],
    // Nodes.
    &["metadata", "annotations", INGRESS_PORTS_ANNOTATION],
    &["metadata", "annotations", INGRESS_ERROR_ANNOTATION],
    &["metadata", "annotations", BALANCER_PORTS_ANNOTATION],
    &["metadata", "annotations", node_network::EXTERNAL_IP_ANNOTATION],
    &["metadata", "annotations", node_network::PROVIDED_IP_ANNOTATION],
    &["metadata", "annotations", node_network::PUBLIC_KEY_ANNOTATION],
    &["metadata", "annotations", node_network::RETIRED_KEY_ANNOTATION],
    &["metadata", "annotations", node_network::UNREACHABLE_PEERS_ANNOTATION],
    &["metadata", "annotations", corten_api::node_registration::REGISTERED_ANNOTATION],
    &["spec", "providerID"],
    &["spec", "podCIDR"],
    &["spec", "podCIDRs"],
    &["spec", "taints"],
    &["spec", "unschedulable"],
    &["status", "addresses"],
    &["status", "daemonEndpoints"],
    &["status", "nodeInfo"],
    // Both.
    &["status", "conditions", "type"],
    &["status", "conditions", "status"],
    &["status", "conditions", "reason"],
    &["status", "conditions", "lastTransitionTime"],
];

/// Reduces a stored pod or node to its network view.
pub(crate) fn encode(object: &[u8]) -> Result<Bytes, Status> {
    let object: Value = serde_json::from_slice(object).map_err(Status::internal)?;
    Ok(select(object, FIELDS).to_string().into())
}

fn select(value: Value, paths: &[&[&str]]) -> Value {
    if paths.iter().any(|path| path.is_empty()) {
        return value;
    }
    match value {
        Value::Array(items) => items.into_iter().map(|item| select(item, paths)).collect(),
        Value::Object(fields) => {
            let visible = fields.into_iter().filter_map(|(name, value)| {
                let below: Vec<&[&str]> = paths.iter().filter_map(|path| path.strip_prefix(&[name.as_str()])).collect();
                (!below.is_empty()).then(|| (name.clone(), select(value, &below)))
            });
            Value::Object(visible.collect::<Map<_, _>>())
        }
        _ => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_network_fields_remain() {
        let pod = json!({
            "metadata": {"name": "a", "labels": {"app": "web"}, "annotations": {"last-applied": "secret"}},
            "spec": {"volumes": [{"name": "v"}], "containers": [
                {"name": "c", "args": ["secret"], "env": [{"name": "KEY", "value": "secret"}], "ports": [{"containerPort": 80}]},
            ]},
            "status": {"podIP": "10.42.0.2", "conditions": [{"type": "Ready", "status": "False", "message": "secret"}]},
        });
        let view: Value = serde_json::from_slice(&encode(pod.to_string().as_bytes()).unwrap()).unwrap();
        let expected = json!({
            "metadata": {"name": "a", "labels": {"app": "web"}, "annotations": {}},
            "spec": {"containers": [{"name": "c", "ports": [{"containerPort": 80}]}]},
            "status": {"podIP": "10.42.0.2", "conditions": [{"type": "Ready", "status": "False"}]},
        });
        assert_eq!(view, expected);
    }
}
