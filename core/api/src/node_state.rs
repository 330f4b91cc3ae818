//! Predicates on the status of a Node.

use crate::api::core::v1::Node;
use crate::well_known::{HOLLOW_NODE_LABEL, UNREACHABLE_TAINT};

/// Start of the runtime version of a node that has an image store.
const BUILTIN_RUNTIME: &str = "corten://";

/// Whether a node is a real machine with the built-in runtime.
#[must_use]
pub fn has_image_store(node: &Node) -> bool {
    let info = node.status.as_ref().and_then(|status| status.node_info.as_ref());
    !node.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(HOLLOW_NODE_LABEL))
        && info.is_some_and(|info| info.container_runtime_version.starts_with(BUILTIN_RUNTIME))
}

/// Whether a condition of a node is true.
#[must_use]
pub fn has_condition(node: &Node, name: &str) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == name && condition.status == "True")
}

/// Whether a node responds. One that is down has its taint before it stops being Ready.
#[must_use]
pub fn is_up(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    has_condition(node, "Ready") && !taints.any(|taint| taint.key == UNREACHABLE_TAINT)
}
