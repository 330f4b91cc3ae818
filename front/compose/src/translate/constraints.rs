//! The constraints of `deploy.placement`, as node affinity.

use corten_api::well_known::HOSTNAME_LABEL;
use corten_api::well_known::SERVER_LABEL;
use serde_json::{Value, json};

use super::{Service, Translator};
use crate::json::{items, text};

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
        let fits = |labels: &Value| {
            pinned.is_none_or(|node| labels[HOSTNAME_LABEL] == node) && requirements.iter().all(|it| is_met(it, labels))
        };
        if requirements.is_empty() {
        } else if !self.target.nodes.is_empty() && !self.target.nodes.iter().any(fits) {
            let nodes =
                if pinned.is_some() { "the node that the service needs does not meet" } else { "no node meets" };
            self.warn(service, KEY, &format!("ignored, because {nodes} them: see `kubectl get nodes --show-labels`"));
        } else {
            spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
                json!({"nodeSelectorTerms": [{"matchExpressions": requirements}]});
        }
    }
}

/// Translates `ATTRIBUTE == VALUE` or `ATTRIBUTE != VALUE`.
fn requirement(constraint: &str) -> Option<Value> {
    let is_equal = constraint.contains("==");
    let (attribute, value) = constraint.split_once(if is_equal { "==" } else { "!=" })?;
    let (key, value) = match (attribute.trim(), value.trim()) {
        ("node.role", role @ ("manager" | "worker")) => {
            let operator = if is_equal == (role == "manager") { "Exists" } else { "DoesNotExist" };
            return Some(json!({"key": SERVER_LABEL, "operator": operator}));
        }
        ("node.hostname", name) => (HOSTNAME_LABEL, name),
        ("node.platform.os", name) => ("kubernetes.io/os", name),
        ("node.platform.arch", name) => (super::names::ARCHITECTURE, super::placement::architecture(name)),
        (attribute, value) => (attribute.strip_prefix("node.labels.")?, value),
    };
    let is_valid =
        corten_api::label::key_problems(key).is_empty() && corten_api::label::value_problems(value).is_empty();
    is_valid.then(|| json!({"key": key, "operator": if is_equal { "In" } else { "NotIn" }, "values": [value]}))
}

fn is_met(requirement: &Value, labels: &Value) -> bool {
    let label = &labels[text(&requirement["key"])];
    match text(&requirement["operator"]) {
        "Exists" => !label.is_null(),
        "DoesNotExist" => label.is_null(),
        operator => items(&requirement["values"]).contains(label) == (operator == "In"),
    }
}
