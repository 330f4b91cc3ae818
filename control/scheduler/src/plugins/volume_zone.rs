//! VolumeZone: rejects nodes outside the zone or region in a volume's labels.

use std::sync::Arc;

use super::{CycleState, Plugin};
use crate::cache::{Cache, VolumeInfo};
use crate::framework::{ClusterEvent, Cycle, PreFilterResult, Rejection};
use crate::model::{NodeInfo, PodInfo, hashed};

pub(crate) struct VolumeZone;

fn volumes<'a>(cycle: &Cycle<'a>) -> impl Iterator<Item = &'a Arc<VolumeInfo>> {
    let storage = &cycle.cache.storage;
    let namespace = &cycle.pod.key.namespace;
    let claims = cycle.pod.claims.iter().filter_map(move |claim| storage.claim(namespace, &claim.name));
    claims.filter_map(move |claim| storage.volume(&claim.volume)).filter(|volume| !volume.zones.is_empty())
}

impl Plugin for VolumeZone {
    fn pre_filter(&self, cycle: &Cycle<'_>, _state: &mut CycleState) -> PreFilterResult {
        if volumes(cycle).next().is_none() { PreFilterResult::Skip } else { PreFilterResult::Filter }
    }

    fn filter(&self, cycle: &Cycle<'_>, _state: &CycleState, node: &NodeInfo) -> Result<(), Rejection> {
        // A node without zone labels is assumed to be in a single-zone cluster.
        let keys = ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"];
        let old = ["failure-domain.beta.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/region"];
        let label = |key: &str| node.attrs.labels.get(hashed(key));
        if keys.iter().chain(&old).all(|key| label(key).is_none()) {
            return Ok(());
        }
        let value = |key: u64| {
            let exact = node.attrs.labels.get(key);
            // The current and the deprecated label keys are interchangeable.
            exact.or_else(|| {
                let other = keys.iter().zip(&old).flat_map(|(new, old)| [(new, old), (old, new)]);
                other.into_iter().find(|(from, _)| hashed(from) == key).and_then(|(_, to)| label(to))
            })
        };
        let fits = |volume: &Arc<VolumeInfo>| {
            volume.zones.iter().all(|(key, values)| value(*key).is_some_and(|value| values.contains(&value)))
        };
        if volumes(cycle).all(fits) {
            Ok(())
        } else {
            Err(Rejection::unresolvable("node(s) had no available volume zone"))
        }
    }

    fn is_relevant(&self, change: &ClusterEvent<'_>) -> bool {
        matches!(change, ClusterEvent::Storage | ClusterEvent::Claim(_)) || change.node().is_some()
    }

    fn should_requeue(&self, pod: &PodInfo, change: &ClusterEvent<'_>, _cache: &Cache) -> bool {
        change.affects_storage_of(pod) || change.node().is_some()
    }
}
