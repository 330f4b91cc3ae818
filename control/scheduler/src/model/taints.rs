//! Matching of tolerations against taints.
//!
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/taint-and-toleration/>

use std::hash::{Hash, Hasher};

use corten_api::api::core::v1::{Taint, Toleration};
use corten_api::placement::tolerates;

use super::NodeAttributes;

/// The taint effect that affects only scoring.
pub(crate) const PREFER_NO_SCHEDULE: &str = "PreferNoSchedule";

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
    pub(crate) fn tolerate(&self, taint: &Taint) -> bool {
        tolerates(&self.0, taint)
    }

    /// Returns the first untolerated taint that prevents scheduling on the node.
    pub(crate) fn untolerated_taint<'a>(&self, node: &'a NodeAttributes) -> Option<&'a Taint> {
        node.taints.iter().find(|taint| taint.effect != PREFER_NO_SCHEDULE && !self.tolerate(taint))
    }
}
