//! Objects and events, reduced to what the rules read.
//!
//! Invariant: only `metadata`, `spec`, `status` and a few named fields are kept, so a Secret's values never are.

mod bodies;
mod conditions;
mod decode;
mod kinds;
mod managed_fields;
mod pods;
mod sockets;
mod values;
mod workloads;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use corten_client::{EventCode, Resource};
use jiff::Timestamp;
use serde::Deserialize;

use crate::report::Ref;

pub(crate) use conditions::{Condition, is_negative};
pub(crate) use decode::{Decoder, Page};
pub(crate) use kinds::RouteReference;
pub(crate) use pods::{PodSummary, Port, RECENT_SECONDS};
pub(crate) use sockets::{Listeners, Sockets};
pub(crate) use values::{Flaw, Values};

pub(crate) type LabelMap = BTreeMap<String, String>;

pub(crate) struct Object {
    pub(crate) resource: Arc<Resource>,
    /// Empty if it is cluster-scoped.
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) labels: Arc<LabelMap>,
    /// The controller, or else the first owner.
    pub(crate) owner: Option<Arc<Owner>>,
    pub(crate) generation: i64,
    pub(crate) created: Option<Timestamp>,
    /// When the grace period of its deletion ends.
    pub(crate) deleted: Option<Timestamp>,
    pub(crate) finalizers: Vec<String>,
    pub(crate) conditions: Vec<Condition>,
    /// The other fields, which the accessors in `kinds` return.
    body: Option<kinds::Body>,
    /// Whether those fields do not match the type of its kind. Its state is then unknown.
    pub(crate) is_undecodable: bool,
    pub(crate) pod: PodSummary,
    /// The number of objects that it stands for: itself, and pods in the same state that are only summarized.
    pub(crate) weight: usize,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Owner {
    pub(crate) kind: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    controller: Option<bool>,
}

impl Object {
    /// Returns the API group and the kind.
    pub(crate) fn kind(&self) -> (&str, &str) {
        (&self.resource.group, &self.resource.kind)
    }

    pub(crate) fn reference(&self) -> Ref {
        Ref {
            api_version: self.resource.api_version(),
            kind: self.resource.kind.clone(),
            namespace: self.resource.namespaced.then(|| self.namespace.clone()),
            name: self.name.clone(),
        }
    }

    /// Returns a UID that the replicas of a pod share.
    pub(crate) fn replica_key(&self) -> &str {
        self.owner.as_ref().map_or(&self.uid, |owner| &owner.uid)
    }

    /// Whether it is a pod of which only the summary is kept.
    pub(crate) fn is_summary(&self) -> bool {
        self.body.is_none() && self.kind() == ("", "Pod")
    }

    /// Returns the condition of this type, or an empty one.
    pub(crate) fn condition(&self, name: &str) -> &Condition {
        static ABSENT: LazyLock<Condition> = LazyLock::new(Condition::default);
        self.conditions.iter().find(|condition| condition.type_ == name).unwrap_or(&ABSENT)
    }

    pub(crate) fn has_condition(&self, name: &str) -> bool {
        self.condition(name).status == "True"
    }
}

/// An event.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Event {
    metadata: EventMetadata,
    pub(crate) involved_object: Involved,
    pub(crate) reason: String,
    pub(crate) message: String,
    last_timestamp: Option<Timestamp>,
    event_time: Option<Timestamp>,
    series: Option<Series>,
    source: EventSource,
    reporting_component: String,
}

#[derive(Default, Deserialize)]
struct EventMetadata {
    annotations: Option<EventAnnotations>,
}

#[derive(Deserialize)]
struct EventAnnotations {
    #[serde(rename = "corten.dev/code")]
    code: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct EventSource {
    component: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Involved {
    pub(crate) uid: String,
    field_path: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Series {
    last_observed_time: Option<Timestamp>,
}

impl Event {
    /// Returns when it last occurred.
    pub(crate) fn time(&self) -> Option<Timestamp> {
        self.series.as_ref().and_then(|series| series.last_observed_time).or(self.last_timestamp).or(self.event_time)
    }

    /// Returns the code that it carries, or else the one that its message shows.
    pub(crate) fn code(&self) -> Option<EventCode> {
        match self.metadata.annotations.as_ref().and_then(|annotations| annotations.code.as_ref()) {
            Some(json) if let Ok(code) = serde_json::from_str(json) => Some(code),
            _ => crate::messages::nodes::event_code(&self.reason, &self.message),
        }
    }

    pub(crate) fn reporter(&self) -> &str {
        if self.source.component.is_empty() { &self.reporting_component } else { &self.source.component }
    }

    /// Whether the message may quote the output of a probe or hook.
    pub(crate) fn quotes_container(&self) -> bool {
        ["Unhealthy", "ProbeWarning", "FailedPostStartHook", "FailedPreStopHook"].contains(&self.reason.as_str())
    }

    pub(crate) fn is_about_container(&self, name: &str) -> bool {
        self.involved_object.field_path.ends_with(&format!("{{{name}}}"))
    }
}
