//! Matching of pods to nodes by node selector, required node affinity and tolerations.
//!
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/assign-pod-node/>

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{NodeSelector, PodSpec, Taint, Toleration};

use crate::selector::selects_node;

type Labels = BTreeMap<String, String>;

/// Whether a node with this name and these labels matches the pod's node selector and required node affinity.
#[must_use]
pub fn matches_node(pod: &PodSpec, name: &str, labels: Option<&Labels>) -> bool {
    let none = Labels::new();
    let labels = labels.unwrap_or(&none);
    let mut selector = pod.node_selector.iter().flatten();
    selector.all(|(key, value)| labels.get(key) == Some(value))
        && required_node_affinity(pod).is_none_or(|selector| selects_node(selector, name, labels))
}

/// A pod's required node affinity.
fn required_node_affinity(pod: &PodSpec) -> Option<&NodeSelector> {
    pod.affinity.as_ref()?.node_affinity.as_ref()?.required_during_scheduling_ignored_during_execution.as_ref()
}

/// Returns the node that a pod is bound to, or the single node that its affinity names.
#[must_use]
pub fn target_node(pod: &PodSpec) -> Option<&str> {
    if let Some(node) = pod.node_name.as_deref().filter(|node| !node.is_empty()) {
        return Some(node);
    }
    let fields =
        required_node_affinity(pod)?.node_selector_terms.iter().flat_map(|term| term.match_fields.iter().flatten());
    let mut named = fields.filter(|field| field.key == "metadata.name" && field.operator == "In");
    named.find_map(|field| match field.values.as_deref() {
        Some([node]) => Some(node.as_str()),
        _ => None,
    })
}

/// Whether any of the tolerations matches the taint.
#[must_use]
pub fn tolerates(tolerations: &[Toleration], taint: &Taint) -> bool {
    tolerations.iter().any(|toleration| tolerates_taint(toleration, taint))
}

/// Whether a toleration matches the taint.
#[must_use]
pub fn tolerates_taint(toleration: &Toleration, taint: &Taint) -> bool {
    let effect = toleration.effect.as_deref().unwrap_or_default();
    let key = toleration.key.as_deref().unwrap_or_default();
    let tolerated = toleration.value.as_deref().unwrap_or_default();
    let value = taint.value.as_deref().unwrap_or_default();
    let numbers = || Some((value.parse::<i64>().ok()?, tolerated.parse::<i64>().ok()?));
    (effect.is_empty() || effect == taint.effect)
        && (key.is_empty() || key == taint.key)
        && match toleration.operator.as_deref().unwrap_or_default() {
            "" | "Equal" => tolerated == value,
            "Exists" => true,
            "Gt" => numbers().is_some_and(|(value, tolerated)| value > tolerated),
            "Lt" => numbers().is_some_and(|(value, tolerated)| value < tolerated),
            _ => false,
        }
}

/// The annotation of a pod that says when it is replaced after its node has stopped responding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplaceAfter {
    /// The cluster's option applies.
    Unset,
    /// As if it were unset.
    Invalid,
    /// Only its tolerations apply.
    Never,
    /// After this time.
    Delay(std::time::Duration),
}

impl ReplaceAfter {
    /// Reads the annotation.
    #[must_use]
    pub fn of(metadata: &crate::meta::ObjectMeta) -> Self {
        let annotations = metadata.annotations.as_ref();
        match annotations.and_then(|all| all.get(crate::well_known::REPLACE_AFTER_ANNOTATION)).map(String::as_str) {
            None => Self::Unset,
            Some("never") => Self::Never,
            Some(text) => corten_base::duration::parse(text).map_or(Self::Invalid, Self::Delay),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(spec: Value) -> PodSpec {
        let mut spec = spec;
        spec["containers"] = json!([]);
        serde_json::from_value(spec).expect("a spec")
    }

    fn affinity(terms: Value) -> PodSpec {
        let required = json!({"nodeSelectorTerms": terms});
        pod(json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": required}}}))
    }

    #[test]
    fn nodes_are_selected_by_labels_and_by_name() {
        let labels = Labels::from([("disk".to_owned(), "ssd".to_owned()), ("cores".to_owned(), "8".to_owned())]);
        let expression = |key: &str, operator: &str, values: Value| {
            affinity(json!([{"matchExpressions": [{"key": key, "operator": operator, "values": values}]}]))
        };
        for (pod, expected) in [
            (pod(json!({})), true),
            (pod(json!({"nodeSelector": {"disk": "ssd"}})), true),
            (pod(json!({"nodeSelector": {"disk": "hdd"}})), false),
            (expression("disk", "In", json!(["ssd", "nvme"])), true),
            (expression("disk", "NotIn", json!(["ssd"])), false),
            (expression("zone", "NotIn", json!(["a"])), true),
            (expression("zone", "Exists", json!(null)), false),
            (expression("zone", "DoesNotExist", json!(null)), true),
            (expression("cores", "Gt", json!(["7"])), true),
            (expression("cores", "Lt", json!(["8"])), false),
            (affinity(json!([{}])), false),
            (
                affinity(json!([{}, {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n"]}]}])),
                true,
            ),
            (affinity(json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["m"]}]}])), false),
        ] {
            assert_eq!(matches_node(&pod, "n", Some(&labels)), expected, "{pod:?}");
        }
    }

    #[test]
    fn target_node_comes_from_node_name_or_affinity() {
        let named = affinity(json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n"]}]}]));
        assert_eq!(target_node(&named), Some("n"));
        assert_eq!(target_node(&PodSpec { node_name: Some("m".to_owned()), ..named }), Some("m"));
        assert_eq!(target_node(&pod(json!({"nodeSelector": {"disk": "ssd"}}))), None);
    }

    #[test]
    fn tolerations_match_key_value_and_effect() {
        let taint = serde_json::from_value(json!({"key": "k", "value": "v", "effect": "NoSchedule"})).expect("a taint");
        for (toleration, expected) in [
            (json!({"operator": "Exists"}), true),
            (json!({"key": "k", "operator": "Exists"}), true),
            (json!({"key": "k", "operator": "Equal", "value": "v"}), true),
            (json!({"key": "k", "value": "other"}), false),
            (json!({"key": "k", "operator": "Gt", "value": "1"}), false),
            (json!({"key": "other", "operator": "Exists"}), false),
            (json!({"key": "k", "operator": "Exists", "effect": "NoExecute"}), false),
        ] {
            let parsed: Toleration = serde_json::from_value(toleration.clone()).expect("a toleration");
            assert_eq!(tolerates(&[parsed], &taint), expected, "{toleration}");
        }
    }
}
