//! The constraints of `deploy.placement`, as node affinity.

use corten_api::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm};
use corten_api::selector::selects_node;
use corten_api::well_known::{HOSTNAME_LABEL, SERVER_LABEL};
use serde_json::{Value, json};

use super::{Service, Translator, host_name};

const KEY: &str = "deploy.placement.constraints";

impl Translator<'_> {
    /// Adds the constraints to a pod. Docker Compose ignores them, so those that no node meets are only reported.
    pub(super) fn add_constraints(&mut self, service: &Service<'_>, spec: &mut Value) {
        let mut requirements = Vec::new();
        for constraint in service.node.texts(KEY) {
            match requirement(constraint) {
                Some(requirement) => requirements.push(requirement),
                None => self.warn(
                    service,
                    KEY,
                    &format!(
                        "`{constraint}` is ignored: compare node.hostname, node.role, node.platform.* or node.labels.*"
                    ),
                ),
            }
        }
        let pinned = spec["nodeSelector"][HOSTNAME_LABEL].as_str();
        if requirements.is_empty() {
            return;
        }
        let term = NodeSelectorTerm { match_expressions: Some(requirements), match_fields: None };
        let selector = NodeSelector { node_selector_terms: vec![term] };
        let fits =
            |labels| pinned.is_none_or(|node| host_name(labels) == Some(node)) && selects_node(&selector, "", labels);
        if !self.target.nodes.is_empty() && !self.target.nodes.iter().any(fits) {
            let nodes =
                if pinned.is_some() { "the node that the service needs does not meet" } else { "no node meets" };
            self.warn(service, KEY, &format!("ignored, because {nodes} them: see `kubectl get nodes --show-labels`"));
        } else {
            spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] = json!(selector);
        }
    }
}

/// Translates `ATTRIBUTE == VALUE` or `ATTRIBUTE != VALUE`.
fn requirement(constraint: &str) -> Option<NodeSelectorRequirement> {
    let is_equal = constraint.contains("==");
    let (attribute, value) = constraint.split_once(if is_equal { "==" } else { "!=" })?;
    let (key, value) = match (attribute.trim(), value.trim()) {
        ("node.role", role @ ("manager" | "worker")) => {
            let operator = if is_equal == (role == "manager") { "Exists" } else { "DoesNotExist" };
            return Some(NodeSelectorRequirement { key: SERVER_LABEL.into(), operator: operator.into(), values: None });
        }
        ("node.hostname", name) => (HOSTNAME_LABEL, name),
        ("node.platform.os", name) => ("kubernetes.io/os", name),
        ("node.platform.arch", name) => (super::names::ARCHITECTURE, super::placement::architecture(name)),
        (attribute, value) => (attribute.strip_prefix("node.labels.")?, value),
    };
    let is_valid =
        corten_api::label::key_problems(key).is_empty() && corten_api::label::value_problems(value).is_empty();
    let operator = if is_equal { "In" } else { "NotIn" }.into();
    is_valid.then(|| NodeSelectorRequirement { key: key.into(), operator, values: Some(vec![value.into()]) })
}
