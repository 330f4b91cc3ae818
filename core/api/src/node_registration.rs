//! The labels, taints and provider ID with which a machine creates its Node.

use std::collections::BTreeMap;

use crate::api::core::v1::{Node, NodeSpec, Taint};
use crate::label::{key_problems, value_problems};
use crate::meta::ObjectMeta;
use crate::node_network::annotation;

/// Taint of a node that a cloud controller manager has yet to initialize.
pub const UNINITIALIZED_TAINT: &str = "node.cloudprovider.kubernetes.io/uninitialized";
/// Annotation with the labels and taints that the options gave a Node when it was created, separated by commas.
pub const REGISTERED_ANNOTATION: &str = "corten.dev/registered-with";
const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];
/// Reserved Kubernetes labels that a kubelet may set.
const KUBELET_LABELS: [&str; 12] = [
    "kubernetes.io/hostname",
    "kubernetes.io/os",
    "kubernetes.io/arch",
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
    "node.kubernetes.io/instance-type",
    "beta.kubernetes.io/instance-type",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/arch",
    "node.kubernetes.io/windows-build",
];

/// The settings that apply only when a Node is created. Afterwards, the administrator and controllers own them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Registration {
    /// Labels beyond the well-known ones.
    pub labels: BTreeMap<String, String>,
    /// Taints, without that of the cloud provider.
    pub taints: Vec<Taint>,
    /// The machine's ID at its cloud provider.
    pub provider_id: Option<String>,
    /// Whether a cloud controller manager initializes the Node, and then owns its addresses.
    pub has_cloud_provider: bool,
}

impl Registration {
    /// Returns the Node to create, without a status.
    #[must_use]
    pub fn node(&self, name: &str) -> Node {
        let items = Vec::from_iter(self.labels.iter().map(label_text).chain(self.taints.iter().map(taint_text)));
        let mut taints = self.taints.clone();
        if self.has_cloud_provider && taints.iter().all(|taint| taint.key != UNINITIALIZED_TAINT) {
            taints.push(uninitialized());
        }
        Node {
            metadata: ObjectMeta {
                name: Some(name.to_owned()),
                labels: Some(self.labels.clone()),
                annotations: (!items.is_empty()).then(|| [(REGISTERED_ANNOTATION.to_owned(), items.join(","))].into()),
                ..ObjectMeta::default()
            },
            spec: Some(NodeSpec {
                provider_id: self.provider_id.clone(),
                taints: Some(taints).filter(|taints| !taints.is_empty()),
                ..NodeSpec::default()
            }),
            status: None,
        }
    }

    /// Returns the settings that an existing Node has never had. Those that someone has removed since do not count.
    #[must_use]
    pub fn missing_from(&self, node: &Node) -> Self {
        let spec = node.spec.clone().unwrap_or_default();
        let (labels, taints) = (node.metadata.labels.iter().flatten(), spec.taints.unwrap_or_default());
        let registered = annotation(node, REGISTERED_ANNOTATION).unwrap_or_default().split(',').map(str::to_owned);
        let known = Vec::from_iter(labels.map(label_text).chain(taints.iter().map(taint_text)).chain(registered));
        let mut missing = self.clone();
        missing.labels.retain(|key, value| !known.contains(&label_text((key, value))));
        missing.taints.retain(|taint| !known.contains(&taint_text(taint)));
        missing.provider_id.take_if(|id| spec.provider_id.as_deref() == Some(id.as_str()));
        // A cloud controller manager sets the provider ID when it removes the taint.
        missing.has_cloud_provider &= spec.provider_id.is_none_or(|id| id.is_empty())
            && taints.iter().all(|taint| taint.key != UNINITIALIZED_TAINT);
        missing
    }

    /// Returns the commands that give these settings to an existing Node.
    #[must_use]
    pub fn commands(&self, node: &str) -> Vec<String> {
        let patch = |id| format!("patch node {node} -p '{}'", serde_json::json!({"spec": {"providerID": id}}));
        let labels = self.labels.iter().map(|it| format!("label --overwrite node {node} {}", label_text(it)));
        let taints = self.taints.iter().cloned().chain(self.has_cloud_provider.then(uninitialized));
        let taints = taints.map(|taint| format!("taint --overwrite node {node} {}", taint_text(&taint)));
        self.provider_id.iter().map(patch).chain(labels).chain(taints).map(|it| format!("kubectl {it}")).collect()
    }
}

/// Parses `KEY=VALUE`, a label that a node may give itself.
pub fn parse_node_label(text: &str) -> Result<(String, String), String> {
    let (key, value) = key_and_value(text)?;
    if !is_kubelet_label(&key) {
        return Err(format!("a node cannot give itself the reserved label {key}; set it with `kubectl label node`"));
    }
    Ok((key, value))
}

/// Parses `KEY[=VALUE]:EFFECT`.
pub fn parse_taint(text: &str) -> Result<Taint, String> {
    let parts = text.trim().rsplit_once(':').filter(|(_, effect)| EFFECTS.contains(effect));
    let (rest, effect) = parts.ok_or("expected KEY=VALUE:EFFECT, with NoSchedule, PreferNoSchedule or NoExecute")?;
    let (key, value) = key_and_value(rest)?;
    Ok(Taint { key, value: Some(value).filter(|it| !it.is_empty()), effect: effect.to_owned(), time_added: None })
}

/// Returns whether a node may set this label on itself: any label outside the Kubernetes domains, and those that
/// kubelets set. Workloads that need isolation select on `node-restriction.kubernetes.io` labels, which nodes cannot
/// set.
#[must_use]
pub fn is_kubelet_label(label: &str) -> bool {
    let Some((namespace, _)) = label.split_once('/') else { return true };
    let below =
        |domain: &str| namespace.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    if below("node-restriction.kubernetes.io") {
        return false;
    }
    let reserved = below("kubernetes.io") || below("k8s.io");
    !reserved || KUBELET_LABELS.contains(&label) || below("kubelet.kubernetes.io") || below("node.kubernetes.io")
}

fn key_and_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    let (key, value) = (key.trim(), value.trim());
    match (key_problems(key).first(), value_problems(value).first()) {
        (Some(problem), _) => Err(format!("the key {key:?} is invalid: {problem}")),
        (_, Some(problem)) => Err(format!("the value {value:?} is invalid: {problem}")),
        (None, None) => Ok((key.to_owned(), value.to_owned())),
    }
}

fn uninitialized() -> Taint {
    let (key, effect) = (UNINITIALIZED_TAINT.to_owned(), "NoSchedule".to_owned());
    Taint { key, value: Some("true".to_owned()), effect, time_added: None }
}

fn label_text((key, value): (&String, &String)) -> String {
    format!("{key}={value}")
}

fn taint_text(taint: &Taint) -> String {
    format!("{}={}:{}", taint.key, taint.value.as_deref().unwrap_or_default(), taint.effect)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn registration() -> Registration {
        Registration {
            labels: [parse_node_label("pool=db").unwrap()].into(),
            taints: vec![parse_taint("starting:NoExecute").unwrap()],
            provider_id: Some("cloud://1".to_owned()),
            has_cloud_provider: true,
        }
    }

    #[test]
    fn a_new_node_waits_for_its_cloud_controller() {
        let expected = json!({"providerID": "cloud://1", "taints": [
            {"key": "starting", "effect": "NoExecute"},
            {"key": UNINITIALIZED_TAINT, "value": "true", "effect": "NoSchedule"},
        ]});
        assert_eq!(json!(registration().node("a").spec), expected);
    }

    #[test]
    fn settings_that_were_removed_later_are_not_missing() {
        let mut node = registration().node("a");
        assert_eq!(registration().missing_from(&node), Registration::default());
        node.metadata.labels = None;
        node.spec.as_mut().unwrap().taints = None;
        assert_eq!(registration().missing_from(&node), Registration::default());
    }

    #[test]
    fn an_earlier_node_needs_commands() {
        let expected = [
            r#"kubectl patch node a -p '{"spec":{"providerID":"cloud://1"}}'"#,
            "kubectl label --overwrite node a pool=db",
            "kubectl taint --overwrite node a starting=:NoExecute",
            "kubectl taint --overwrite node a node.cloudprovider.kubernetes.io/uninitialized=true:NoSchedule",
        ];
        assert_eq!(registration().missing_from(&Registration::default().node("a")).commands("a"), expected);
    }

    #[test]
    fn invalid_taints_are_refused() {
        for text in ["a", "a=b", "a=b:Never", ":NoSchedule", "a=b c:NoSchedule", "a:b:NoSchedule"] {
            assert!(parse_taint(text).is_err(), "{text}");
        }
    }

    #[test]
    fn nodes_cannot_set_reserved_labels() {
        for label in [
            "plain",
            "example.com/anything",
            "notkubernetes.io/x",
            "kubernetes.io/hostname",
            "topology.kubernetes.io/zone",
            "node.kubernetes.io/anything",
            "a.kubelet.kubernetes.io/x",
        ] {
            assert!(parse_node_label(label).is_ok(), "{label}");
        }
        for label in [
            "node-restriction.kubernetes.io/x",
            "a.node-restriction.kubernetes.io/x",
            "node-role.kubernetes.io/control-plane",
            "kubernetes.io/anything",
            "a.k8s.io/x",
            "k8s.io/x",
        ] {
            assert!(parse_node_label(label).is_err(), "{label}");
        }
    }
}
