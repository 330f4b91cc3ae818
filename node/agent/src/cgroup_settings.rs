//! The cgroup settings of pods and containers on this node: their own limits plus memory QoS, huge pages and the PID
//! limit. Pure.

use corten_api::api::core::v1::{Container, Pod};
use corten_api::quantity::Quantity;

use crate::memory_qos;
use crate::node_info::NodeInfo;
use crate::ports::Resources;
use crate::resources::{self, HUGE_PAGES, amounts_of, requested};

/// Returns the cgroup settings of a new container, including the immutable ones.
pub(crate) fn new_container(pod: &Pod, container: &Container, node: &NodeInfo) -> Resources {
    let huge_pages = huge_pages(node, |name| amounts_of(container, name).1);
    Resources { huge_pages, ..container_with_qos(pod, container, node) }
}

/// Returns a container's cgroup limits with memory QoS applied.
pub(crate) fn container_with_qos(pod: &Pod, container: &Container, node: &NodeInfo) -> Resources {
    memory_qos::apply(
        node.memory_qos,
        resources::container(pod, container),
        pod,
        container,
        node.allocatable.memory_bytes,
    )
}

/// Returns the cgroup settings of a new pod, including the immutable ones.
pub(crate) fn new_pod(pod: &Pod, node: &NodeInfo) -> Resources {
    let huge_pages = huge_pages(node, |name| requested(pod, name));
    Resources {
        pids_limit: node.pod_max_pids,
        huge_pages,
        ..memory_qos::apply_to_pod(node.memory_qos, resources::pod(pod), pod)
    }
}

/// Returns a limit for each huge page size that the node has; sizes not requested are limited to 0.
fn huge_pages(node: &NodeInfo, amount_of: impl Fn(&str) -> Quantity) -> Vec<(String, u64)> {
    let sizes = node.allocatable.huge_pages.iter().filter(|(_, bytes)| **bytes > 0).map(|(size, _)| size);
    let limit = |size: &String| {
        let bytes = u64::try_from(amount_of(&format!("{HUGE_PAGES}{size}")).units()).unwrap_or(0);
        // The kernel writes 2MB for 2Mi.
        (format!("{}B", size.trim_end_matches('i')), bytes)
    };
    sizes.map(limit).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn huge_pages_are_limited_to_the_request() {
        let mut node = NodeInfo::example();
        let amounts = json!({"cpu": "1", "memory": "1Mi", "hugepages-2Mi": "4Mi"});
        let spec = json!({"containers": [{"name": "a", "resources": {"requests": amounts, "limits": amounts}}, {"name": "b"}]});
        let pod: Pod = serde_json::from_value(json!({"spec": spec})).expect("a pod");
        let containers = &pod.spec.as_ref().expect("a spec").containers;
        assert!(new_pod(&pod, &node).huge_pages.is_empty(), "the machine has none");
        let sizes = [("1Gi", 1 << 30), ("2Mi", 64 << 20), ("64Ki", 0)];
        node.allocatable.huge_pages = sizes.map(|(size, bytes)| (size.to_owned(), bytes)).into();
        let limits = |bytes| vec![("1GB".to_owned(), 0), ("2MB".to_owned(), bytes)];
        assert_eq!(new_pod(&pod, &node).huge_pages, limits(4 << 20));
        assert_eq!(new_container(&pod, &containers[0], &node).huge_pages, limits(4 << 20));
        assert_eq!(new_container(&pod, &containers[1], &node).huge_pages, limits(0));
    }
}
