//! The plugin interface: the inputs of a cycle, rejections and cluster events.

use std::borrow::Cow;

use corten_client::Key;

use crate::cache::Cache;
use crate::model::{NodeAttributes, PodInfo, SchedulingSpec};
use crate::profile::Profile;

/// Maximum normalized score of a plugin.
pub(crate) const MAX_NODE_SCORE: i64 = 100;

/// The inputs of one scheduling cycle.
#[derive(Clone, Copy)]
pub(crate) struct Cycle<'a> {
    pub(crate) cache: &'a Cache,
    pub(crate) profile: &'a Profile,
    pub(crate) pod: &'a PodInfo,
    pub(crate) spec: &'a SchedulingSpec,
}

/// The result of a plugin's PreFilter.
pub(crate) enum PreFilterResult {
    /// Skip this plugin's Filter.
    Skip,
    /// Run Filter on each node.
    Filter,
    /// Run Filter, and consider only the nodes with these name hashes.
    FilterOnly(Vec<u64>),
    /// The pod is unschedulable on every node.
    Reject(Rejection),
}

/// Why a pod does not fit a node, or any node. Small and usually allocation-free, because one cycle in a large cluster
/// creates thousands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rejection {
    messages: Messages,
    /// Whether preemption cannot help (upstream's `UnschedulableAndUnresolvable`).
    pub(crate) unresolvable: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Messages {
    One(&'static str),
    More(Box<(Vec<Cow<'static, str>>, Option<String>)>),
}

impl Rejection {
    /// Creates a rejection with reasons in upstream's wording. `detail` appears only in the decision's explanation.
    pub(crate) fn new(reasons: Vec<Cow<'static, str>>, detail: Option<String>, unresolvable: bool) -> Self {
        let messages = match (reasons.as_slice(), &detail) {
            ([Cow::Borrowed(reason)], None) => Messages::One(reason),
            _ => Messages::More(Box::new((reasons, detail))),
        };
        Self { messages, unresolvable }
    }

    fn one(reason: Cow<'static, str>, unresolvable: bool) -> Self {
        match reason {
            Cow::Borrowed(reason) => Self { messages: Messages::One(reason), unresolvable },
            reason @ Cow::Owned(_) => Self::new(vec![reason], None, unresolvable),
        }
    }

    /// Creates a rejection that preemption may resolve.
    pub(crate) fn unschedulable(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::one(reason.into(), false)
    }

    /// Creates a rejection that preemption cannot resolve.
    pub(crate) fn unresolvable(reason: impl Into<Cow<'static, str>>) -> Self {
        Self::one(reason.into(), true)
    }

    /// Returns the reasons in upstream's wording, for events and conditions.
    pub(crate) fn reasons(&self) -> impl Iterator<Item = &str> {
        let (one, more) = match &self.messages {
            Messages::One(reason) => (Some(*reason), &[][..]),
            Messages::More(more) => (None, more.0.as_slice()),
        };
        one.into_iter().chain(more.iter().map(|reason| &**reason))
    }

    /// Returns additional detail for the decision's explanation.
    pub(crate) fn detail(&self) -> Option<&str> {
        match &self.messages {
            Messages::One(_) => None,
            Messages::More(more) => more.1.as_deref(),
        }
    }
}

/// A cluster event that may make pods schedulable.
pub(crate) enum ClusterEvent<'a> {
    NodeAdded(&'a NodeAttributes),
    NodeUpdated {
        old: &'a NodeAttributes,
        new: &'a NodeAttributes,
    },
    NodeDeleted(&'a NodeAttributes),
    /// A pod was assigned to a node, or an assigned pod's labels changed (new state).
    PodAdded(&'a PodInfo),
    /// A pod or its nomination was removed from a node, or its requests shrank or its labels changed (old state).
    PodRemoved(&'a PodInfo),
    /// A PersistentVolumeClaim changed.
    Claim(&'a Key),
    /// A volume, storage class, CSI driver limit or capacity changed.
    Storage,
    /// Namespace labels changed.
    Namespaces,
}

impl<'a> ClusterEvent<'a> {
    /// Returns the old and new node of a node add or update event.
    pub(crate) fn node(&self) -> Option<(Option<&'a NodeAttributes>, &'a NodeAttributes)> {
        match self {
            Self::NodeAdded(new) => Some((None, new)),
            Self::NodeUpdated { old, new } => Some((Some(old), new)),
            _ => None,
        }
    }

    /// Whether the event concerns storage that the pod may use: one of its claims, or any other storage object.
    pub(crate) fn affects_storage_of(&self, pod: &PodInfo) -> bool {
        match self {
            Self::Storage => true,
            Self::Claim(key) => {
                key.namespace == pod.key.namespace && pod.claims.iter().any(|claim| claim.name == key.name)
            }
            _ => false,
        }
    }

    /// Whether the event is for a node that satisfies `accepts` now and did not before.
    pub(crate) fn node_becomes(&self, accepts: impl Fn(&NodeAttributes) -> bool) -> bool {
        self.node().is_some_and(|(old, new)| accepts(new) && !old.is_some_and(&accepts))
    }
}

/// Scales scores to the range from 0 to [`MAX_NODE_SCORE`] relative to the highest; `reverse` if lower is better.
pub(crate) fn normalize_by_max(scores: &mut [i64], reverse: bool) {
    let greatest = scores.iter().copied().max().unwrap_or(0);
    for score in scores {
        let share = if greatest == 0 { 0 } else { *score * MAX_NODE_SCORE / greatest };
        *score = if reverse { MAX_NODE_SCORE - share } else { share };
    }
}
