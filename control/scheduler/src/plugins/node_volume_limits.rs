//! NodeVolumeLimits: enforces the per-node volume limits of CSI drivers.

use std::collections::{BTreeMap, BTreeSet};

use super::{CycleState, Plugin};
use crate::cache::Cache;
use crate::framework::{ClusterEvent, Cycle, PreFilterResult, Rejection};
use crate::model::{NodeInfo, PodInfo};

pub(crate) struct NodeVolumeLimits;

/// Collects a pod's volumes by driver. A volume that is not provisioned yet is identified by its claim.
fn add_volumes(cache: &Cache, pod: &PodInfo, to: &mut BTreeMap<String, BTreeSet<String>>) {
    let namespace = &pod.key.namespace;
    for claim_name in &pod.claims {
        let Some(claim) = cache.storage.claim(namespace, &claim_name.name) else { continue };
        if claim.volume.is_empty() {
            let class = cache.storage.class(&claim.class);
            if let Some(class) = class.filter(|class| !class.provisioner.is_empty()) {
                let name = format!("{namespace}/{}", claim_name.name);
                to.entry(class.provisioner.clone()).or_default().insert(name);
            }
        } else if let Some((driver, handle)) = cache.storage.volume(&claim.volume).and_then(|volume| volume.csi.clone())
        {
            to.entry(driver).or_default().insert(handle);
        }
    }
}

impl Plugin for NodeVolumeLimits {
    fn pre_filter(&self, cycle: &Cycle<'_>, _state: &mut CycleState) -> PreFilterResult {
        if cycle.pod.claims.is_empty() || !cycle.cache.storage.has_limits() {
            PreFilterResult::Skip
        } else {
            PreFilterResult::Filter
        }
    }

    fn filter(&self, cycle: &Cycle<'_>, _state: &CycleState, node: &NodeInfo) -> Result<(), Rejection> {
        let limits = cycle.cache.storage.limits(node.attrs.hash);
        if limits.is_empty() {
            return Ok(());
        }
        let mut requested = BTreeMap::new();
        add_volumes(cycle.cache, cycle.pod, &mut requested);
        requested.retain(|driver, _| limits.iter().any(|(limited, _)| limited == driver));
        if requested.is_empty() {
            return Ok(());
        }
        let mut attached = BTreeMap::new();
        node.pods.iter().for_each(|pod| add_volumes(cycle.cache, pod, &mut attached));
        for (driver, limit) in limits {
            let existing = attached.get(driver).cloned().unwrap_or_default();
            let new = requested.get(driver).map_or(0, |requested| requested.difference(&existing).count());
            if new > 0 && (existing.len() + new) as i64 > *limit {
                return Err(Rejection::unschedulable("node(s) exceed max volume count"));
            }
        }
        Ok(())
    }

    fn is_relevant(&self, change: &ClusterEvent<'_>) -> bool {
        matches!(
            change,
            ClusterEvent::Storage | ClusterEvent::Claim(_) | ClusterEvent::NodeAdded(_) | ClusterEvent::PodRemoved(_)
        )
    }

    fn should_requeue(&self, pod: &PodInfo, change: &ClusterEvent<'_>, _cache: &Cache) -> bool {
        match change {
            ClusterEvent::Storage | ClusterEvent::Claim(_) => change.affects_storage_of(pod),
            ClusterEvent::NodeAdded(_) => true,
            ClusterEvent::PodRemoved(removed) => !removed.claims.is_empty(),
            _ => false,
        }
    }
}
