//! Node helpers.

use corten_api::api::core::v1::Node;
use corten_api::node_state::has_condition;

const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

pub(crate) fn is_ready(node: &Node) -> bool {
    has_condition(node, "Ready")
}

/// Whether the node has the out-of-service taint and is not ready.
pub(crate) fn is_out_of_service(node: &Node) -> bool {
    let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    !is_ready(node) && taints.any(|taint| taint.key == OUT_OF_SERVICE)
}
