//! Profiles: the settings of the plugins for one `spec.schedulerName`.

use corten_api::api::core::v1 as core;

use crate::model::{NodeSelector, NodeTerm};

/// The scheduler name for pods that specify none.
pub const DEFAULT_SCHEDULER: &str = "default-scheduler";

/// A scheduling profile, for the pods of one `spec.schedulerName`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Profile {
    /// The scheduler's name in pods and events.
    pub name: String,
    /// Names of disabled plugins.
    pub disabled: Vec<String>,
    /// Weights of scores that differ from the default, by plugin.
    pub weights: Vec<(String, i64)>,
    /// `percentageOfNodesToScore`: the share of nodes that must be found feasible before the search stops. `None`
    /// selects the default, which decreases with cluster size.
    pub percentage_of_nodes: Option<u32>,
    /// Node affinity that is added to that of every pod.
    pub added_affinity: AddedAffinity,
    /// The scoring strategy of `NodeResourcesFit`.
    pub scoring: Scoring,
    /// The resources that count for [`Scoring`], and their weights.
    pub scored_resources: Vec<(String, i64)>,
    /// `hardPodAffinityWeight`: the score weight of an existing pod's required affinity term that matches the incoming
    /// pod.
    pub hard_affinity_weight: i64,
    /// Whether pods without constraints get the default soft spread by node and zone.
    pub spread_by_default: bool,
}

impl Default for Profile {
    fn default() -> Self {
        Self {
            name: DEFAULT_SCHEDULER.to_owned(),
            disabled: Vec::new(),
            weights: Vec::new(),
            percentage_of_nodes: None,
            added_affinity: AddedAffinity::default(),
            scoring: Scoring::LeastAllocated,
            scored_resources: vec![("cpu".to_owned(), 1), ("memory".to_owned(), 1)],
            hard_affinity_weight: 1,
            spread_by_default: true,
        }
    }
}

impl Profile {
    /// Whether a plugin is enabled.
    pub(crate) fn is_enabled(&self, plugin: &str) -> bool {
        !self.disabled.iter().any(|name| name == plugin)
    }
}

/// Node affinity that a profile adds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddedAffinity {
    pub(crate) required: Option<NodeSelector>,
    pub(crate) preferred: Vec<(i64, NodeTerm)>,
}

impl AddedAffinity {
    /// Converts the API type.
    #[must_use]
    pub fn from_api(affinity: &core::NodeAffinity) -> Self {
        Self {
            required: affinity.required_during_scheduling_ignored_during_execution.as_ref().map(NodeSelector::from_api),
            preferred: NodeTerm::preferred(affinity).collect(),
        }
    }
}

/// The scoring strategy of `NodeResourcesFit`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scoring {
    /// Prefers nodes with the least requested resources.
    LeastAllocated,
    /// Prefers nodes with the most requested resources.
    MostAllocated,
    /// Interpolates linearly between points of utilization (percent) and score (0 to 10).
    RequestedToCapacityRatio(Vec<(i64, i64)>),
}
