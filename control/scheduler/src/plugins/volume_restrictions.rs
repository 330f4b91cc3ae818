//! VolumeRestrictions: a `ReadWriteOncePod` claim may be used by only one pod.

use super::{CycleState, Plugin};
use crate::cache::{Cache, PodChange};
use crate::framework::{ClusterEvent, Cycle, PreFilterResult, Rejection};
use crate::model::{NodeInfo, PodInfo};
use corten_client::Key;

pub(crate) struct VolumeRestrictions;

impl Plugin for VolumeRestrictions {
    fn pre_filter(&self, cycle: &Cycle<'_>, state: &mut CycleState) -> PreFilterResult {
        let storage = &cycle.cache.storage;
        let namespace = &cycle.pod.key.namespace;
        let mut users = 0;
        for claim in &cycle.pod.claims {
            if storage.claim(namespace, &claim.name).is_some_and(|info| info.is_read_write_once_pod()) {
                users += storage.users(&Key::new(namespace.clone(), claim.name.clone()));
            }
        }
        state.volumes.read_write_once_pod_users = users;
        if users == 0 { PreFilterResult::Skip } else { PreFilterResult::Filter }
    }

    fn filter(&self, _cycle: &Cycle<'_>, state: &CycleState, _node: &NodeInfo) -> Result<(), Rejection> {
        if state.volumes.read_write_once_pod_users == 0 {
            return Ok(());
        }
        Err(Rejection::unschedulable(
            "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode",
        ))
    }

    fn add_or_remove_pod(&self, cycle: &Cycle<'_>, state: &mut CycleState, change: PodChange<'_>) {
        let PodChange { pod, added, .. } = change;
        if pod.namespace != cycle.pod.namespace {
            return;
        }
        let is_exclusive = |name: &str| {
            let claim = cycle.cache.storage.claim(&pod.key.namespace, name);
            claim.is_some_and(|claim| claim.is_read_write_once_pod())
        };
        let exclusive = cycle.pod.claims.iter().filter(|claim| is_exclusive(&claim.name));
        let shared = exclusive.filter(|claim| pod.claims.iter().any(|other| other.name == claim.name)).count();
        let users = &mut state.volumes.read_write_once_pod_users;
        *users = if added { *users + shared } else { users.saturating_sub(shared) };
    }

    fn is_relevant(&self, change: &ClusterEvent<'_>) -> bool {
        matches!(change, ClusterEvent::Claim(_) | ClusterEvent::PodRemoved(_))
    }

    fn should_requeue(&self, pod: &PodInfo, change: &ClusterEvent<'_>, _cache: &Cache) -> bool {
        match change {
            ClusterEvent::Claim(_) => change.affects_storage_of(pod),
            ClusterEvent::PodRemoved(removed) => {
                removed.namespace == pod.namespace
                    && removed.claims.iter().any(|claim| pod.claims.iter().any(|other| other.name == claim.name))
            }
            _ => false,
        }
    }
}
