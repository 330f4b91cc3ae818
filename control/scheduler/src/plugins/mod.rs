//! Scheduler plugins: filters reject nodes that cannot run a pod, and scores rank the rest.

mod balanced_allocation;
mod image_locality;
mod node_affinity;
mod node_ports;
mod node_resources_fit;
mod node_unschedulable;
mod node_volume_limits;
mod pod_affinity;
mod pod_topology_spread;
mod resource_claims;
mod taint_toleration;
mod volume_binding;
mod volume_restrictions;
mod volume_zone;

use image_locality::ImageState;
use node_resources_fit::FitState;
use pod_affinity::PodAffinityState;
use pod_topology_spread::SpreadState;
use volume_binding::VolumeState;
pub(crate) use volume_binding::{ClaimPlan, claim_names, plan as plan_claims};

use crate::cache::{Cache, PodChange};
use crate::framework::{ClusterEvent, Cycle, PreFilterResult, Rejection};
use crate::model::{NodeInfo, PodInfo};
use crate::profile::Profile;

/// All plugins in filter order, each with its name in configuration and reasons, and its score weight. The first filter
/// that rejects a node supplies the reason.
pub(crate) const PLUGINS: &[(&str, &dyn Plugin, i64)] = &[
    ("NodeUnschedulable", &node_unschedulable::NodeUnschedulable, 0),
    ("TaintToleration", &taint_toleration::TaintToleration, 3),
    ("NodeAffinity", &node_affinity::NodeAffinity, 2),
    ("NodePorts", &node_ports::NodePorts, 0),
    ("NodeResourcesFit", &node_resources_fit::NodeResourcesFit, 1),
    ("VolumeRestrictions", &volume_restrictions::VolumeRestrictions, 0),
    ("NodeVolumeLimits", &node_volume_limits::NodeVolumeLimits, 0),
    ("VolumeBinding", &volume_binding::VolumeBinding, 0),
    ("VolumeZone", &volume_zone::VolumeZone, 0),
    ("PodTopologySpread", &pod_topology_spread::PodTopologySpread, 2),
    ("InterPodAffinity", &pod_affinity::InterPodAffinity, 2),
    ("DynamicResources", &resource_claims::DynamicResources, 0),
    ("NodeResourcesBalancedAllocation", &balanced_allocation::NodeResourcesBalancedAllocation, 1),
    ("ImageLocality", &image_locality::ImageLocality, 1),
];

/// Returns the plugins in a bit mask, each with its index in [`PLUGINS`].
pub(crate) fn selected(mut mask: u32) -> impl Iterator<Item = (usize, &'static dyn Plugin)> {
    std::iter::from_fn(move || {
        let index = mask.lowest_one()? as usize;
        mask &= mask - 1;
        Some((index, PLUGINS[index].1))
    })
}

/// Returns the weight of each plugin's score, in the order of [`PLUGINS`].
pub(crate) fn weights(profile: &Profile) -> Vec<i64> {
    let weight_of = |plugin: &str, default: i64| {
        let configured = profile.weights.iter().find(|(name, _)| name == plugin).map(|(_, weight)| *weight);
        if profile.is_enabled(plugin) { configured.unwrap_or(default) } else { 0 }
    };
    PLUGINS.iter().map(|(name, _, weight)| weight_of(name, *weight)).collect()
}

/// Plugin state computed in PreFilter and PreScore for use in Filter and Score.
#[derive(Clone, Default)]
pub(crate) struct CycleState {
    pub(crate) spread: SpreadState,
    pub(crate) pod_affinity: PodAffinityState,
    pub(crate) volumes: VolumeState,
    pub(crate) images: ImageState,
    pub(crate) fit: FitState,
}

/// A plugin: it filters nodes, or scores them, or both. All methods are pure.
pub(crate) trait Plugin: Sync {
    /// PreFilter: computes per-pod state before any node is filtered.
    fn pre_filter(&self, _cycle: &Cycle<'_>, _state: &mut CycleState) -> PreFilterResult {
        PreFilterResult::Skip
    }

    /// Filter: checks whether the pod fits the node.
    fn filter(&self, _cycle: &Cycle<'_>, _state: &CycleState, _node: &NodeInfo) -> Result<(), Rejection> {
        Ok(())
    }

    /// Updates the state as if a pod were added to or removed from a node (upstream's `AddPod` and `RemovePod`). Used
    /// for preemption and nominated pods.
    fn add_or_remove_pod(&self, _cycle: &Cycle<'_>, _state: &mut CycleState, _change: PodChange<'_>) {}

    /// PreScore: computes state from the feasible nodes. Returns false to skip this plugin's Score.
    fn pre_score(&self, _cycle: &Cycle<'_>, _state: &mut CycleState, _nodes: &[u32]) -> bool {
        false
    }

    /// Score: rates the node, on any scale.
    fn score(&self, _cycle: &Cycle<'_>, _state: &CycleState, _node: &NodeInfo) -> i64 {
        0
    }

    /// NormalizeScore: maps the scores of `nodes` to the range from 0 to [`MAX_NODE_SCORE`].
    fn normalize(&self, _state: &CycleState, _nodes: &[u32], _scores: &mut [i64]) {}

    /// Whether events of this type can affect the plugin. A cheap check that does not depend on the pod.
    fn is_relevant(&self, _change: &ClusterEvent<'_>) -> bool {
        false
    }

    /// Queueing hint: whether a relevant event may make a pod that this plugin rejected schedulable.
    fn should_requeue(&self, _pod: &PodInfo, _change: &ClusterEvent<'_>, _cache: &Cache) -> bool {
        false
    }
}
