//! The history of client operations, and its representation as ConfigMaps.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;

pub(super) const NAMESPACE: &str = "chaos";
pub(super) const PATH: &str = "/api/v1/namespaces/chaos/configmaps";
/// The ConfigMap that is created after the load. Watches end at it.
pub(super) const END_MARKER: &str = "end";

/// The number of a ConfigMap.
pub(super) type Key = usize;

/// One state of a ConfigMap. No two writes use the same value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Version {
    pub(super) revision: u64,
    pub(super) value: u64,
}

/// A request. `expected` is sent as a precondition on the resource version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Get,
    Create { value: u64 },
    Update { expected: Version, value: u64 },
    NoOpUpdate { expected: Version },
    Delete { expected: Version },
}

impl Request {
    pub(super) const VERBS: [&str; 5] = ["get", "create", "update", "no-op update", "delete"];

    pub(super) fn verb(self) -> &'static str {
        Self::VERBS[match self {
            Self::Get => 0,
            Self::Create { .. } => 1,
            Self::Update { .. } => 2,
            Self::NoOpUpdate { .. } => 3,
            Self::Delete { .. } => 4,
        }]
    }

    /// Returns the change and the value of the event that this request causes if it succeeds.
    pub(super) fn effect(self) -> Option<(Change, u64)> {
        match self {
            Self::Get | Self::NoOpUpdate { .. } => None,
            Self::Create { value } => Some((Change::Added, value)),
            Self::Update { value, .. } => Some((Change::Modified, value)),
            Self::Delete { expected } => Some((Change::Deleted, expected.value)),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Object(Version),
    Deleted,
    NotFound,
    Conflict,
    /// No response, or a server error. A write may take effect at any later time.
    Unknown,
}

/// A request with its outcome. Times count from the start of the run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub(super) client: usize,
    pub(super) server: usize,
    pub(super) key: Key,
    pub(super) request: Request,
    pub(super) outcome: Outcome,
    pub(super) sent: Duration,
    pub(super) received: Duration,
}

impl Record {
    pub(super) fn is_success(&self) -> bool {
        matches!(self.outcome, Outcome::Object(_) | Outcome::Deleted)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Change {
    Added,
    Modified,
    Deleted,
}

/// A watch event. A deletion has its own revision and the last value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) key: Key,
    pub(super) change: Change,
    pub(super) version: Version,
}

/// The events of a watch on one server, across all its reconnections.
#[derive(Debug)]
pub(super) struct Watch {
    pub(super) server: usize,
    /// It started after this revision.
    pub(super) after: u64,
    pub(super) events: Vec<Event>,
    /// False if it ended early, because the server no longer had the revision to resume from.
    pub(super) is_complete: bool,
}

pub(super) struct History {
    pub(super) records: Vec<Record>,
    /// The events of the watch that moves between the servers, each with the time of its arrival.
    pub(super) events: Vec<(Event, Duration)>,
    pub(super) watches: Vec<Watch>,
    /// Each server's objects at the revision of [`END_MARKER`].
    pub(super) replicas: Vec<BTreeMap<Key, Version>>,
}

pub(super) fn name(key: Key) -> String {
    format!("key-{key}")
}

/// Returns `None` for a ConfigMap that is not part of the load.
pub(super) fn key(object: &Value) -> Option<Key> {
    object["metadata"]["name"].as_str()?.strip_prefix("key-")?.parse().ok()
}

/// Returns the resource version of an object or a list.
pub(super) fn revision(object: &Value) -> Result<u64> {
    number(&object["metadata"]["resourceVersion"]).with_context(|| format!("no resource version in {object}"))
}

pub(super) fn version(object: &Value) -> Result<Version> {
    let value = number(&object["data"]["value"]).with_context(|| format!("no value in {object}"))?;
    Ok(Version { revision: revision(object)?, value })
}

pub(super) fn objects(list: &Value) -> Result<BTreeMap<Key, Version>> {
    let items = list["items"].as_array().with_context(|| format!("no items in {list}"))?;
    items.iter().filter_map(|item| key(item).map(|key| Ok((key, version(item)?)))).collect()
}

fn number(text: &Value) -> Option<u64> {
    text.as_str()?.parse().ok()
}
