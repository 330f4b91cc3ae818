//! CPU and memory that this node has allocated to resized pods.
//!
//! Pod statuses lag behind, so without this two pods could be allocated the same capacity. A restarted agent falls back
//! to the statuses.

use std::collections::HashMap;
use std::sync::Arc;

use corten_api::api::core::v1::Pod;
use kube::ResourceExt;
use parking_lot::Mutex;

use super::resize::{check_fit, with_status_resources};
use crate::allocatable::Allocatable;
use crate::api_pod::is_terminal;

/// Each pod with its latest allocated resources, by UID.
#[derive(Default)]
pub(crate) struct ResizeAllocations(Mutex<HashMap<String, Arc<Pod>>>);

impl ResizeAllocations {
    /// Returns these pods with their allocated resources.
    pub(crate) fn apply_to(&self, pods: impl Iterator<Item = Arc<Pod>>) -> Vec<Arc<Pod>> {
        let allocated = self.0.lock();
        with_allocations(&allocated, pods)
    }

    /// Allocates the desired resources to a pod if they fit beside the node's other pods.
    pub(crate) fn allocate(
        &self,
        desired: &Arc<Pod>,
        pods: Vec<Arc<Pod>>,
        node: &Allocatable,
    ) -> Result<(), (&'static str, String)> {
        let uid = desired.uid().unwrap_or_default();
        let mut allocated = self.0.lock();
        let others = pods.into_iter().filter(|pod| pod.uid().as_ref() != Some(&uid) && !is_terminal(pod));
        check_fit(desired, &with_allocations(&allocated, others), node)?;
        allocated.insert(uid, Arc::clone(desired));
        Ok(())
    }

    /// Removes a pod's allocation.
    pub(crate) fn forget(&self, uid: &str) {
        self.0.lock().remove(uid);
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
}
