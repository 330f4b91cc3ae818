//! The subset of the store's contents that the invariants use.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::Value;

/// An object. Fields that its kind does not have are empty.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Object {
    pub(crate) kind: String,
    pub(crate) metadata: Metadata,
    pub(crate) spec: Spec,
    pub(crate) status: Status,
}

/// Object metadata.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Metadata {
    pub(crate) name: String,
    pub(crate) namespace: String,
    pub(crate) uid: String,
    pub(crate) generation: i64,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) deletion_timestamp: Option<String>,
    pub(crate) finalizers: Vec<String>,
    pub(crate) owner_references: Vec<Owner>,
}

/// An owner reference.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Owner {
    pub(crate) kind: String,
    pub(crate) uid: String,
    pub(crate) controller: bool,
}

/// Spec fields of all parsed kinds.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Spec {
    pub(crate) replicas: i64,
    pub(crate) paused: bool,
    pub(crate) strategy: Strategy,
    pub(crate) completions: Option<i64>,
    pub(crate) parallelism: Option<i64>,
    pub(crate) node_name: String,
    pub(crate) min_available: Option<i64>,
    pub(crate) max_unavailable: Option<i64>,
    pub(crate) selector: Value,
}

/// Update strategy of a Deployment.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Strategy {
    #[serde(rename = "type")]
    pub(crate) kind: String,
    pub(crate) rolling_update: RollingUpdate,
}

/// Each value is a number or a percentage string.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct RollingUpdate {
    pub(crate) max_surge: Value,
    pub(crate) max_unavailable: Value,
}

/// Status fields of all parsed kinds.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Status {
    pub(crate) observed_generation: i64,
    pub(crate) phase: String,
    pub(crate) conditions: Vec<Condition>,
    pub(crate) replicas: i64,
    pub(crate) ready_replicas: i64,
    pub(crate) updated_replicas: i64,
    pub(crate) available_replicas: i64,
    pub(crate) desired_number_scheduled: i64,
    pub(crate) number_available: i64,
    pub(crate) updated_number_scheduled: i64,
    pub(crate) succeeded: i64,
    pub(crate) failed: i64,
    pub(crate) uncounted_terminated_pods: Uncounted,
}

/// A condition.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Condition {
    #[serde(rename = "type")]
    pub(crate) kind: String,
    pub(crate) status: String,
    pub(crate) reason: String,
}

/// UIDs of pods that a Job is about to count.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Uncounted {
    pub(crate) succeeded: BTreeSet<String>,
    pub(crate) failed: BTreeSet<String>,
}

/// Kinds whose spec and status are parsed. Other kinds have metadata only.
const PARSED_KINDS: [&str; 7] =
    ["Pod", "ReplicaSet", "Deployment", "StatefulSet", "DaemonSet", "Job", "PodDisruptionBudget"];

/// Fields common to all objects.
#[derive(Deserialize)]
struct ObjectHeader {
    #[serde(default)]
    kind: String,
    #[serde(default)]
    metadata: Metadata,
}

impl Object {
    /// Parses a store value. Returns `None` if it is not an API object, such as a port allocation.
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let ObjectHeader { kind, metadata } = serde_json::from_slice(bytes).ok()?;
        if metadata.uid.is_empty() {
            return None;
        }
        if PARSED_KINDS.contains(&kind.as_str()) {
            // A parse error here is a bug in the simulation and must not be ignored.
            return Some(serde_json::from_slice(bytes).expect("Object's fields match all PARSED_KINDS"));
        }
        Some(Self { kind, metadata, ..Self::default() })
    }

    pub(crate) fn has_condition(&self, condition: &str) -> bool {
        self.status.conditions.iter().any(|candidate| candidate.kind == condition && candidate.status == "True")
    }

    pub(crate) fn is_terminating(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }

    /// Returns whether the pod is in a terminal phase.
    pub(crate) fn is_finished(&self) -> bool {
        ["Succeeded", "Failed"].contains(&self.status.phase.as_str())
    }

    /// Returns whether the pod counts as a replica of its owner.
    pub(crate) fn is_active(&self) -> bool {
        !self.is_finished() && !self.is_terminating()
    }

    /// Returns whether the pod is active and ready.
    pub(crate) fn is_healthy(&self) -> bool {
        self.has_condition("Ready") && self.is_active()
    }

    /// Returns the controller owner reference.
    pub(crate) fn controller(&self) -> Option<&Owner> {
        self.metadata.owner_references.iter().find(|owner| owner.controller)
    }

    pub(crate) fn is_controlled_by(&self, owner: &Self) -> bool {
        self.controller().is_some_and(|reference| reference.uid == owner.metadata.uid)
    }

    /// Returns the kind and name.
    pub(crate) fn title(&self) -> String {
        format!("{} {}", self.kind, self.metadata.name)
    }

    /// Returns a one-line summary for the trace.
    pub(crate) fn summary(&self) -> String {
        let Self { spec, status, .. } = self;
        let mut text = self.title();
        text += &match &*self.kind {
            "Pod" => {
                let ready = if self.has_condition("Ready") { "ready" } else { "unready" };
                format!(" on {:?} {} {ready}", spec.node_name, status.phase)
            }
            "Deployment" | "ReplicaSet" | "StatefulSet" => format!(
                " desired {} current {} ready {} updated {} available {} observed {}/{}",
                spec.replicas,
                status.replicas,
                status.ready_replicas,
                status.updated_replicas,
                status.available_replicas,
                status.observed_generation,
                self.metadata.generation
            ),
            "Job" => {
                let Uncounted { succeeded, failed } = &status.uncounted_terminated_pods;
                format!(" succeeded {}+{} failed {}+{}", status.succeeded, succeeded.len(), status.failed, failed.len())
            }
            _ => String::new(),
        };
        if self.is_terminating() {
            text += " (terminating)";
        }
        text
    }
}

/// A change of one object.
#[derive(Clone, Debug, Default)]
pub(crate) struct Change {
    pub(crate) before: Option<Object>,
    pub(crate) after: Option<Object>,
}

impl Change {
    /// Returns the new object, or the last state of a deleted one.
    pub(crate) fn object(&self) -> &Object {
        self.after.as_ref().or(self.before.as_ref()).expect("a change is of an object")
    }

    /// Returns the object if this change created it.
    pub(crate) fn created(&self) -> Option<&Object> {
        self.after
            .as_ref()
            .filter(|after| self.before.as_ref().is_none_or(|before| before.metadata.uid != after.metadata.uid))
    }
}

/// Fault classes enabled for a seed. They determine how strictly the invariants apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FaultProfile {
    /// Machines fail, and users delete pods or release them from their owners.
    pub(crate) pods_are_lost: bool,
    /// Responses to writes can be lost.
    pub(crate) responses_are_lost: bool,
    /// Watch events can be up to 30 seconds late.
    pub(crate) watches_are_slow: bool,
}

/// All objects, and the pods that are actually running.
#[derive(Default)]
pub(crate) struct World {
    /// Objects by store key.
    pub(crate) objects: BTreeMap<String, Object>,
    pub(crate) profile: FaultProfile,
    /// Seconds since the cluster started.
    pub(crate) now: u64,
    /// Whether the cluster is expected to be idle.
    pub(crate) idle: bool,
    /// UIDs of pods with running containers, by namespace and name. Taken from the machines, not from the store.
    pub(crate) running: BTreeMap<(String, String), BTreeSet<String>>,
}

impl World {
    pub(crate) fn of_kind(&self, kind: &str) -> impl Iterator<Item = &Object> {
        self.objects.values().filter(move |object| object.kind == kind)
    }

    pub(crate) fn controlled_by<'a>(&'a self, owner: &'a Object, kind: &'a str) -> impl Iterator<Item = &'a Object> {
        self.of_kind(kind).filter(move |object| object.is_controlled_by(owner))
    }

    /// The pods of a Deployment's ReplicaSets.
    pub(crate) fn pods_of(&self, deployment: &Object) -> Vec<&Object> {
        let sets: Vec<&Object> = self.controlled_by(deployment, "ReplicaSet").collect();
        self.of_kind("Pod").filter(|pod| sets.iter().any(|set| pod.is_controlled_by(set))).collect()
    }

    pub(crate) fn by_uid(&self, uid: &str) -> Option<&Object> {
        self.objects.values().find(|object| object.metadata.uid == uid)
    }
}
