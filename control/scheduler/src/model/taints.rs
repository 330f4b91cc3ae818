//! Matching of tolerations against taints.
//!
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration/>

use std::hash::{Hash, Hasher};

use corten_api::api::core::v1::{Taint, Toleration};
use corten_api::placement::tolerates;

use super::NodeFacts;

/// The taint effect that affects only scoring.
pub(crate) const PREFER: &str = "PreferNoSchedule";

/// The taint of a cordoned node.
pub(crate) const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";

/// A pod's tolerations.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Tolerations(pub(crate) Vec<Toleration>);

// Tolerations contain only strings and integers.
impl Eq for Tolerations {}

impl Hash for Tolerations {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.len().hash(state);
    }
}

impl Tolerations {
    pub(crate) fn cover(&self, taint: &Taint) -> bool {
        tolerates(&self.0, taint)
    }

    /// Returns the first untolerated taint that prevents scheduling on the node.
    pub(crate) fn repelled_by<'a>(&self, node: &'a NodeFacts) -> Option<&'a Taint> {
        node.taints.iter().find(|taint| taint.effect != PREFER && !self.cover(taint))
    }
}
