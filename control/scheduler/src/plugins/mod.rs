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

use crate::cache::Cache;
use crate::framework::{ClusterEvent, Cycle, PreFilterResult, Rejection};
use crate::model::{NodeInfo, PodInfo};
use crate::profile::Profile;

/// All plugins in filter order, with their score weights. The first filter that rejects a node supplies the reason.
pub(crate) const PLUGINS: &[(&dyn Plugin, i64)] = &[
    (&node_unschedulable::NodeUnschedulable, 0),
    (&taint_toleration::TaintToleration, 3),
    (&node_affinity::NodeAffinity, 2),
    (&node_ports::NodePorts, 0),
    (&node_resources_fit::NodeResourcesFit, 1),
    (&volume_restrictions::VolumeRestrictions, 0),
    (&node_volume_limits::NodeVolumeLimits, 0),
    (&volume_binding::VolumeBinding, 0),
    (&volume_zone::VolumeZone, 0),
    (&pod_topology_spread::PodTopologySpread, 2),
    (&pod_affinity::InterPodAffinity, 2),
    (&resource_claims::DynamicResources, 0),
    (&balanced_allocation::NodeResourcesBalancedAllocation, 1),
    (&image_locality::ImageLocality, 1),
];

/// Returns the weight of each plugin's score, in the order of [`PLUGINS`].
pub(crate) fn weights(profile: &Profile) -> Vec<i64> {
    let weight_of = |plugin: &str, default: i64| {
        let configured = profile.weights.iter().find(|(name, _)| name == plugin).map(|(_, weight)| *weight);
        if profile.is_enabled(plugin) { configured.unwrap_or(default) } else { 0 }
    };
    PLUGINS.iter().map(|(plugin, weight)| weight_of(plugin.name(), *weight)).collect()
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
    /// Returns the name used in configuration and reasons.
    fn name(&self) -> &'static str;

    /// PreFilter: computes per-pod state before any node is filtered.
    fn pre_filter(&self, _cycle: &Cycle<'_>, _state: &mut CycleState) -> PreFilterResult {
        PreFilterResult::Skip
    }

    /// Filter: checks whether the pod fits the node.
    fn filter(&self, _cycle: &Cycle<'_>, _state: &CycleState, _node: &NodeInfo) -> Result<(), Rejection> {
        Ok(())
    }

    /// Updates the state as if `pod` were added to or removed from the node (upstream's `AddPod` and `RemovePod`). Used
    /// for preemption and nominated pods.
    fn add_or_remove_pod(
        &self,
        _cycle: &Cycle<'_>,
        _state: &mut CycleState,
        _pod: &PodInfo,
        _node: &NodeInfo,
        _added: bool,
    ) {
    }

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
