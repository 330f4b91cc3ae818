//! VolumeBinding: rejects nodes that cannot access the pod's bound volumes or satisfy its unbound claims.
//!
//! `WaitForFirstConsumer` claims are resolved here: they are bound to an available volume that the node can access, or
//! provisioned for the selected node.

use std::collections::BTreeSet;
use std::sync::Arc;

use corten_api::local_volume::{self, Support};
use corten_client::Key;

use super::{CycleState, Plugin};
use crate::cache::{Cache, ClaimInfo, VolumeInfo};
use crate::framework::{ClusterEvent, Cycle, PreFilterResult, Rejection};
use crate::model::{NodeInfo, PodInfo};

const NO_CAPACITY: &str = "node(s) did not have enough free storage";

pub(crate) struct VolumeBinding;

#[derive(Clone, Default)]
pub(crate) struct VolumeState {
    /// The volumes of the pod's bound claims.
    bound: Vec<Arc<VolumeInfo>>,
    /// Whether a claim is bound to a volume that does not exist.
    has_missing_volume: bool,
    /// Unbound `WaitForFirstConsumer` claims, each with its candidate volumes, best first.
    unbound: Vec<(Key, Arc<ClaimInfo>, Vec<Arc<VolumeInfo>>)>,
    /// Number of pods that use this pod's `ReadWriteOncePod` claims.
    pub(super) read_write_once_pod_users: usize,
}

/// How an unbound claim is satisfied on the selected node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ClaimPlan {
    /// Bind it to an existing volume.
    Bind { claim: Key, uid: String, volume: String },
    /// Provision a volume for the node.
    Provision { claim: Key },
}

/// Formats the claim names of the plans for messages.
pub(crate) fn claim_names(plans: &[ClaimPlan]) -> String {
    let names = plans.iter().map(|plan| match plan {
        ClaimPlan::Bind { claim, .. } | ClaimPlan::Provision { claim } => claim.to_string(),
    });
    names.collect::<Vec<_>>().join(", ")
}

/// Plans how to satisfy the pod's unbound claims on this node.
pub(crate) fn plan(cycle: &Cycle<'_>, state: &CycleState, node: &NodeInfo) -> Result<Vec<ClaimPlan>, Rejection> {
    let storage = &cycle.cache.storage;
    let (mut plans, mut taken) = (Vec::new(), BTreeSet::new());
    let mut image_bytes = 0_u64;
    for (key, claim, volumes) in &state.volumes.unbound {
        let selected_other_node = claim.selected_node.as_ref().is_some_and(|selected| **selected != *node.attrs.name);
        let found =
            volumes.iter().find(|volume| !taken.contains(&volume.name) && volume.is_accessible_from(&node.attrs));
        if let Some(volume) = found {
            taken.insert(volume.name.clone());
            plans.push(ClaimPlan::Bind { claim: key.clone(), uid: claim.uid.clone(), volume: volume.name.clone() });
            continue;
        }
        let class = storage.class(&claim.class).filter(|class| !class.provisioner.is_empty() && !selected_other_node);
        let Some(class) = class.filter(|class| class.allows_node(&node.attrs.labels)) else {
            return Err(Rejection::unresolvable("node(s) didn't find available persistent volumes to bind"));
        };
        if !storage.has_capacity(&class.provisioner, claim, &node.attrs.labels) {
            return Err(Rejection::unresolvable(NO_CAPACITY));
        }
        // Once a node is selected, its free space may already lack the image.
        if let Some(reserve) = class.reserve_percent.filter(|_| claim.selected_node.is_none()) {
            image_bytes = image_bytes.saturating_add(local_volume::image_bytes(claim.size.unsigned_abs(), reserve));
            check_image(claim, node, image_bytes)?;
            if let Some(why) = node.attrs.lacks_drbd.as_ref().filter(|_| class.is_replicated) {
                return Err(Rejection::unresolvable(format!("node(s) cannot create the volume ({why})")));
            }
        }
        plans.push(ClaimPlan::Provision { claim: key.clone() });
    }
    Ok(plans)
}

/// Checks that a node can create a claim's image. `bytes` includes the pod's other new images.
fn check_image(claim: &ClaimInfo, node: &NodeInfo, bytes: u64) -> Result<(), Rejection> {
    Err(match &node.attrs.local_volumes {
        // The provisioner selects the node that has the source.
        _ if claim.has_source => Rejection::unresolvable("node(s) wait for the data source of a claim"),
        Some(Support::Available(available)) if bytes <= *available => return Ok(()),
        Some(Support::Available(_)) => Rejection::unresolvable(NO_CAPACITY),
        Some(Support::Unsupported(why)) => Rejection::unresolvable(format!("node(s) cannot create the volume ({why})")),
        None => Rejection::unresolvable("node(s) cannot create the volume (upgrade corten on the node)"),
    })
}

impl Plugin for VolumeBinding {
    fn pre_filter(&self, cycle: &Cycle<'_>, state: &mut CycleState) -> PreFilterResult {
        let (pod, storage) = (cycle.pod, &cycle.cache.storage);
        for name in &pod.claims {
            let key = Key::new(pod.key.namespace.clone(), name.name.clone());
            let quoted = format!("persistentvolumeclaim {:?}", key.name);
            let Some(claim) = storage.claim(&key.namespace, &key.name) else {
                let why = if name.ephemeral {
                    format!("waiting for ephemeral volume controller to create the {quoted}")
                } else {
                    format!("{quoted} not found")
                };
                return PreFilterResult::Reject(Rejection::unresolvable(why));
            };
            let why = if name.ephemeral && claim.owner != pod.uid {
                Some(format!("PVC {}/{} was not created for pod {}", key.namespace, key.name, pod.key))
            } else if claim.lost {
                Some(format!("{quoted} bound to non-existent persistentvolume {:?}", claim.volume))
            } else if claim.deleting {
                Some(format!("{quoted} is being deleted"))
            } else {
                None
            };
            if let Some(why) = why {
                return PreFilterResult::Reject(Rejection::unresolvable(why));
            }
            if claim.bound {
                match storage.volume(&claim.volume) {
                    Some(volume) => state.volumes.bound.push(Arc::clone(volume)),
                    None => state.volumes.has_missing_volume = true,
                }
            } else if claim.volume.is_empty()
                && storage.class(&claim.class).is_some_and(|class| class.waits_for_consumer)
            {
                // Once provisioning has started, existing volumes are no longer considered.
                let volumes =
                    if claim.selected_node.is_none() { storage.available_volumes(&key, claim) } else { Vec::new() };
                state.volumes.unbound.push((key, Arc::clone(claim), volumes));
            } else {
                return PreFilterResult::Reject(Rejection::unresolvable(
                    "pod has unbound immediate PersistentVolumeClaims",
                ));
            }
        }
        if pod.claims.is_empty() { PreFilterResult::Skip } else { PreFilterResult::Filter }
    }

    fn filter(&self, cycle: &Cycle<'_>, state: &CycleState, node: &NodeInfo) -> Result<(), Rejection> {
        if state.volumes.has_missing_volume {
            let why = "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)";
            return Err(Rejection::unresolvable(why));
        }
        if !state.volumes.bound.iter().all(|volume| volume.is_accessible_from(&node.attrs)) {
            return Err(Rejection::unresolvable("node(s) didn't match PersistentVolume's node affinity"));
        }
        plan(cycle, state, node).map(drop)
    }

    fn is_relevant(&self, change: &ClusterEvent<'_>) -> bool {
        matches!(change, ClusterEvent::Storage | ClusterEvent::Claim(_)) || change.node().is_some()
    }

    fn should_requeue(&self, pod: &PodInfo, change: &ClusterEvent<'_>, _cache: &Cache) -> bool {
        change.affects_storage_of(pod) || change.node().is_some()
    }
}
