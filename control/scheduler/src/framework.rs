//! The scheduling framework: plugin interface, cycle state and cluster events.

use std::borrow::Cow;

use corten_client::Key;

use crate::cache::Cache;
use crate::config::Profile;
use crate::model::{NodeFacts, NodeInfo, PodInfo, Wants};
use crate::plugins::{FitState, ImageState, PodAffinityState, SpreadState, VolumeState};

/// Maximum normalized score of a plugin.
pub(crate) const MOST: i64 = 100;

/// The inputs of one scheduling cycle.
#[derive(Clone, Copy)]
pub(crate) struct Cycle<'a> {
    pub(crate) cache: &'a Cache,
    pub(crate) profile: &'a Profile,
    pub(crate) pod: &'a PodInfo,
    pub(crate) wants: &'a Wants,
}

/// Plugin state computed in PreFilter and PreScore for use in Filter and Score.
#[derive(Clone, Default)]
pub(crate) struct State {
    pub(crate) spread: SpreadState,
    pub(crate) pod_affinity: PodAffinityState,
    pub(crate) volumes: VolumeState,
    pub(crate) images: ImageState,
    pub(crate) fit: FitState,
}

/// The result of a plugin's PreFilter.
pub(crate) enum Ahead {
    /// Skip this plugin's Filter.
    Skip,
    /// Run Filter on each node.
    Look,
    /// Run Filter, and consider only the nodes with these name hashes.
    LookAt(Vec<u64>),
    /// The pod is unschedulable on every node.
    Refuse(Rejection),
}

/// Why a pod does not fit a node, or any node. Small and usually allocation-free, because one cycle in a large cluster
/// creates thousands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    words: Words,
    /// Whether preemption cannot help (upstream's `UnschedulableAndUnresolvable`).
    pub(crate) final_: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Words {
    One(&'static str),
    More(Box<(Vec<Cow<'static, str>>, Option<String>)>),
}

impl Rejection {
    /// Creates a rejection with reasons in upstream's wording. `detail` appears only in the decision's explanation.
    pub(crate) fn of(reasons: Vec<Cow<'static, str>>, detail: Option<String>, final_: bool) -> Self {
        let words = match (reasons.as_slice(), &detail) {
            ([Cow::Borrowed(reason)], None) => Words::One(reason),
            _ => Words::More(Box::new((reasons, detail))),
        };
        Self { words, final_ }
    }

    fn one(reason: Cow<'static, str>, final_: bool) -> Self {
        match reason {
            Cow::Borrowed(reason) => Self { words: Words::One(reason), final_ },
            reason @ Cow::Owned(_) => Self::of(vec![reason], None, final_),
        }
    }

    /// Creates a rejection that preemption may resolve.
    pub(crate) fn for_now(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::one(reason.into(), false)
    }

    /// Creates a rejection that preemption cannot resolve.
    pub(crate) fn for_good(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::one(reason.into(), true)
    }

    /// Returns the reasons in upstream's wording, for events and conditions.
    pub(crate) fn reasons(&self) -> impl Iterator<Item = &str> {
        let (one, more) = match &self.words {
            Words::One(reason) => (Some(*reason), &[][..]),
            Words::More(more) => (None, more.0.as_slice()),
        };
        one.into_iter().chain(more.iter().map(|reason| &**reason))
    }

    /// Returns additional detail for the decision's explanation.
    pub(crate) fn detail(&self) -> Option<&str> {
        match &self.words {
            Words::One(_) => None,
            Words::More(more) => more.1.as_deref(),
        }
    }
}

/// A plugin: it filters nodes, or scores them, or both. All methods are pure.
pub(crate) trait Plugin: Sync {
    /// Returns the name used in configuration and reasons.
    fn name(&self) -> &'static str;

    /// PreFilter: computes per-pod state before any node is filtered.
    fn before_filter(&self, _cycle: &Cycle<'_>, _state: &mut State) -> Ahead {
        Ahead::Skip
    }

    /// Filter: checks whether the pod fits the node.
    fn filter(&self, _cycle: &Cycle<'_>, _state: &State, _node: &NodeInfo) -> Result<(), Rejection> {
        Ok(())
    }

    /// Updates the state as if `pod` were added to or removed from the node (upstream's `AddPod` and `RemovePod`). Used
    /// for preemption and nominated pods.
    fn moved(&self, _cycle: &Cycle<'_>, _state: &mut State, _pod: &PodInfo, _node: &NodeInfo, _comes: bool) {}

    /// PreScore: computes state from the feasible nodes. Returns false to skip this plugin's Score.
    fn before_score(&self, _cycle: &Cycle<'_>, _state: &mut State, _nodes: &[u32]) -> bool {
        false
    }

    /// Score: rates the node, on any scale.
    fn score(&self, _cycle: &Cycle<'_>, _state: &State, _node: &NodeInfo) -> i64 {
        0
    }

    /// NormalizeScore: maps the scores of `nodes` to the range from 0 to [`MAX_NODE_SCORE`].
    fn normalize(&self, _state: &State, _nodes: &[u32], _scores: &mut [i64]) {}

    /// Whether events of this type can affect the plugin. A cheap check that does not depend on the pod.
    fn heeds(&self, _change: &Change<'_>) -> bool {
        false
    }

    /// Queueing hint: whether a relevant event may make a pod that this plugin rejected schedulable.
    fn helps(&self, _pod: &PodInfo, _change: &Change<'_>, _cache: &Cache) -> bool {
        false
    }
}

/// A cluster event that may make pods schedulable.
pub(crate) enum Change<'a> {
    NodeCame(&'a NodeFacts),
    NodeChanged {
        old: &'a NodeFacts,
        new: &'a NodeFacts,
    },
    NodeGone(&'a NodeFacts),
    /// A pod was assigned to a node, or an assigned pod's labels changed (new state).
    PodCame(&'a PodInfo),
    /// A pod or its nomination was removed from a node, or its requests shrank or its labels changed (old state).
    PodGone(&'a PodInfo),
    /// A PersistentVolumeClaim changed.
    Claim(&'a Key),
    /// A volume, storage class, CSI driver limit or capacity changed.
    Storage,
    /// Namespace labels changed.
    Namespaces,
}

impl<'a> Change<'a> {
    /// Returns the old and new node of a node add or update event.
    pub(crate) fn node(&self) -> Option<(Option<&'a NodeFacts>, &'a NodeFacts)> {
        match self {
            Self::NodeCame(new) => Some((None, new)),
            Self::NodeChanged { old, new } => Some((Some(old), new)),
            _ => None,
        }
    }

    /// Whether the event concerns storage that the pod may use: one of its claims, or any other storage object.
    pub(crate) fn is_storage_of(&self, pod: &PodInfo) -> bool {
        match self {
            Self::Storage => true,
            Self::Claim(key) => {
                key.namespace == pod.key.namespace && pod.claims.iter().any(|claim| claim.name == key.name)
            }
            _ => false,
        }
    }

    /// Whether the event is for a node that satisfies `accepts` now and did not before.
    pub(crate) fn makes(&self, accepts: impl Fn(&NodeFacts) -> bool) -> bool {
        self.node().is_some_and(|(old, new)| accepts(new) && !old.is_some_and(&accepts))
    }
}

/// Scales scores to the range from 0 to [`MAX_NODE_SCORE`] relative to the highest; `reverse` if lower is better.
pub(crate) fn normalize_by_greatest(scores: &mut [i64], reverse: bool) {
    let greatest = scores.iter().copied().max().unwrap_or(0);
    for score in scores {
        let share = if greatest == 0 { 0 } else { *score * MOST / greatest };
        *score = if reverse { MOST - share } else { share };
    }
}
