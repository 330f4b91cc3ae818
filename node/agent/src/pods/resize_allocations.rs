//! CPU and memory that this node has allocated to resized pods.
//!
//! Pod statuses lag behind, so without this two pods could be allocated the same capacity. A restarted agent falls back
//! to the statuses.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use corten_api::api::core::v1::Pod;
use kube::ResourceExt;
use parking_lot::Mutex;

use super::resize::{check_fit, with_status_resources};
use crate::allocatable::Allocatable;
use crate::api_pod::{is_terminal, priority};
use crate::resources::qos;

/// The allocated and the deferred resizes of a node.
#[derive(Default)]
pub(crate) struct ResizeAllocations(Mutex<State>);

#[derive(Default)]
struct State {
    /// Each pod with its latest allocated resources, by UID.
    allocated: HashMap<String, Arc<Pod>>,
    /// The pods whose resize is deferred, with their desired resources, oldest first.
    deferred: Vec<Arc<Pod>>,
}

impl ResizeAllocations {
    /// Returns these pods with their allocated resources.
    pub(crate) fn apply_to(&self, pods: impl Iterator<Item = Arc<Pod>>) -> Vec<Arc<Pod>> {
        with_allocations(&self.0.lock().allocated, pods)
    }

    /// Allocates the desired resources to a pod if they fit beside the node's other pods. Deferred resizes that rank
    /// higher and fit now count as allocated, so the result does not depend on which worker asks first.
    pub(crate) fn allocate(
        &self,
        desired: &Arc<Pod>,
        pods: Vec<Arc<Pod>>,
        node: &Allocatable,
    ) -> Result<(), (&'static str, String)> {
        let is_this = |pod: &Arc<Pod>| pod.metadata.uid == desired.metadata.uid;
        let mut state = self.0.lock();
        match state.deferred.iter().position(is_this) {
            Some(index) => state.deferred[index] = Arc::clone(desired),
            None => state.deferred.push(Arc::clone(desired)),
        }
        let mut pods = with_allocations(&state.allocated, pods.into_iter().filter(|pod| !is_terminal(pod)));
        // As upstream: by priority, then Guaranteed pods, then the longest wait.
        let mut queue = state.deferred.clone();
        queue.sort_by_key(|pod| (Reverse(priority(pod)), qos(pod) != "Guaranteed"));
        for ahead in queue.into_iter().take_while(|pod| !is_this(pod)) {
            let Some(index) = pods.iter().position(|pod| pod.metadata.uid == ahead.metadata.uid) else { continue };
            let current = pods.swap_remove(index);
            pods.push(if check_fit(&ahead, &pods, node).is_ok() { ahead } else { current });
        }
        pods.retain(|pod| !is_this(pod));
        let result = check_fit(desired, &pods, node);
        if !matches!(result, Err(("Deferred", _))) {
            state.deferred.retain(|pod| !is_this(pod));
        }
        if result.is_ok() {
            state.allocated.insert(desired.uid().unwrap_or_default(), Arc::clone(desired));
        }
        result
    }

    /// Removes a pod's deferred resize.
    pub(crate) fn withdraw(&self, uid: &str) {
        self.0.lock().deferred.retain(|pod| pod.metadata.uid.as_deref() != Some(uid));
    }

    /// Removes a pod's allocation and its deferred resize.
    pub(crate) fn forget(&self, uid: &str) {
        self.withdraw(uid);
        self.0.lock().allocated.remove(uid);
    }
}

fn with_allocations(allocated: &HashMap<String, Arc<Pod>>, pods: impl Iterator<Item = Arc<Pod>>) -> Vec<Arc<Pod>> {
    let granted = |pod: &Arc<Pod>| pod.uid().and_then(|uid| allocated.get(&uid)).cloned();
    pods.map(|pod| granted(&pod).unwrap_or_else(|| with_status_resources(&pod))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node_info::NodeInfo;

    #[test]
    fn capacity_is_not_allocated_twice() {
        let pod = |uid: &str, cpu: &str| {
            let container = serde_json::json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
            let pod = serde_json::json!({"metadata": {"uid": uid}, "spec": {"containers": [container]}});
            Arc::new(serde_json::from_value::<Pod>(pod).expect("a pod"))
        };
        let node = NodeInfo::example().allocatable;
        // According to the API, each has half of a CPU, out of two.
        let shown = || vec![pod("a", "500m"), pod("b", "500m")];
        let grants = ResizeAllocations::default();
        assert_eq!(grants.allocate(&pod("a", "1500m"), shown(), &node), Ok(()));
        assert!(grants.allocate(&pod("b", "1500m"), shown(), &node).is_err_and(|(reason, _)| reason == "Deferred"));
        assert_eq!(grants.allocate(&pod("a", "250m"), shown(), &node), Ok(()));
        assert_eq!(grants.allocate(&pod("b", "1500m"), shown(), &node), Ok(()));
    }

    #[test]
    fn deferred_resizes_are_served_by_priority_then_qos_class_then_age() {
        let pod = |uid: &str, cpu: &str| {
            let amounts = serde_json::json!({"cpu": cpu, "memory": "1Mi"});
            let limits = (uid == "guaranteed").then_some(&amounts);
            let container = serde_json::json!({"name": "c", "resources": {"requests": amounts, "limits": limits}});
            let spec = serde_json::json!({"priority": i32::from(uid == "important"), "containers": [container]});
            let pod = serde_json::json!({"metadata": {"uid": uid}, "spec": spec});
            Arc::new(serde_json::from_value::<Pod>(pod).expect("a pod"))
        };
        let node = NodeInfo::example().allocatable;
        let by_age = ["old", "new", "guaranteed", "important"];
        let by_rank = ["important", "guaranteed", "old", "new"];
        for (rank, winner) in by_rank.into_iter().enumerate() {
            let allocations = ResizeAllocations::default();
            let grow = |uid: &str, large: &str| {
                let pods = by_age.iter().map(|uid| pod(uid, "100m")).chain([pod("large", large)]).collect();
                allocations.allocate(&pod(uid, "1200m"), pods, &node).is_ok()
            };
            assert!(!by_age.into_iter().any(|uid| grow(uid, "1200m")));
            by_rank[..rank].iter().for_each(|uid| allocations.withdraw(uid));
            // There is now room for one of them, and the lowest ranks ask first.
            let served: Vec<_> = by_rank[rank..].iter().rev().filter(|uid| grow(uid, "0")).collect();
            assert_eq!(served, [&winner]);
        }
    }
}
