//! Common interface of ReplicaSets and ReplicationControllers.

use corten_api::api::apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetStatus};
use corten_api::api::core::v1::{PodTemplateSpec, ReplicationController};
use corten_api::selector::Labels;
use corten_client::{Kind, Selecting};

/// The desired state of a set.
pub(crate) struct ReplicaSpec<'a> {
    pub(super) replicas: usize,
    pub(super) selector: Labels,
    pub(super) template: &'a PodTemplateSpec,
    pub(super) min_ready_seconds: i32,
}

/// A kind that maintains a number of identical pods.
pub(crate) trait Replicated: Kind + Selecting {
    /// Whether its status has `terminatingReplicas`.
    const REPORTS_TERMINATING: bool;

    /// Returns the desired state; `None` if the spec is incomplete or invalid.
    fn replica_spec(&self) -> Option<ReplicaSpec<'_>>;

    /// Returns its status as a `ReplicaSetStatus`.
    fn status(&self) -> ReplicaSetStatus;
}

fn count(replicas: Option<i32>) -> usize {
    usize::try_from(replicas.unwrap_or(1)).unwrap_or(0)
}

impl Replicated for ReplicaSet {
    const REPORTS_TERMINATING: bool = true;

    fn replica_spec(&self) -> Option<ReplicaSpec<'_>> {
        let spec = self.spec.as_ref()?;
        Some(ReplicaSpec {
            replicas: count(spec.replicas),
            selector: Labels::from_selector(&spec.selector).ok()?,
            template: spec.template.as_ref()?,
            min_ready_seconds: spec.min_ready_seconds.unwrap_or(0),
        })
    }

    fn status(&self) -> ReplicaSetStatus {
        self.status.clone().unwrap_or_default()
    }
}

impl Replicated for ReplicationController {
    const REPORTS_TERMINATING: bool = false;

    fn replica_spec(&self) -> Option<ReplicaSpec<'_>> {
        let spec = self.spec.as_ref()?;
        Some(ReplicaSpec {
            replicas: count(spec.replicas),
            selector: Labels::from_map(spec.selector.as_ref().filter(|selector| !selector.is_empty())?),
            template: spec.template.as_ref()?,
            min_ready_seconds: spec.min_ready_seconds.unwrap_or(0),
        })
    }

    fn status(&self) -> ReplicaSetStatus {
        let status = self.status.clone().unwrap_or_default();
        let conditions = status.conditions.map(|conditions| {
            let condition = |source: corten_api::api::core::v1::ReplicationControllerCondition| ReplicaSetCondition {
                type_: source.type_,
                status: source.status,
                reason: source.reason,
                message: source.message,
                last_transition_time: source.last_transition_time,
            };
            conditions.into_iter().map(condition).collect()
        });
        ReplicaSetStatus {
            replicas: status.replicas,
            fully_labeled_replicas: status.fully_labeled_replicas,
            ready_replicas: status.ready_replicas,
            available_replicas: status.available_replicas,
            observed_generation: status.observed_generation,
            conditions,
            terminating_replicas: None,
        }
    }
}
