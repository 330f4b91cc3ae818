//! Warnings that last, about objects whose status a node cannot write.
//!
//! Each is one Event, which is renewed while the warning lasts and becomes a `Normal` one when it ends. Unlike those of
//! a `Recorder`, these writes are retried. A checkpoint lets the next agent end the warnings of this one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Event, EventSource, ObjectReference};
use corten_api::meta::{ObjectMeta, Time};
use corten_base::chain;
use corten_client::{Api, EventCode};
use kube::api::{Patch, PatchParams, PostParams};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::checkpoint::Checkpoint;
use crate::config::Config;

/// Events expire, and `corten why` ignores those of a node that has stopped renewing them.
const RENEW_INTERVAL: Duration = Duration::from_mins(10);
/// The minimum time between writes that change only the message.
const MESSAGE_INTERVAL: Duration = Duration::from_mins(1);
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// The limits of one component.
const MAX_WARNINGS: usize = 500;
const MAX_MESSAGE_BYTES: usize = 1024;

/// A problem of a namespaced object.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Warning {
    /// The object, with its UID.
    pub object: ObjectReference,
    /// The reason of the Event. An object has at most one warning for each.
    pub reason: String,
    /// The message of the Event.
    pub message: String,
    /// The code of the Event, if programs need more than its reason.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<EventCode>,
}

/// The reporting component and the warning, by the name of the Event.
type Entries = BTreeMap<String, (String, Warning)>;

/// The current warnings of the node's components.
pub(crate) struct Warnings {
    config: Arc<Config>,
    checkpoint: Checkpoint,
    current: watch::Sender<Entries>,
}

impl Warnings {
    pub(crate) fn new(config: Arc<Config>) -> Self {
        let checkpoint = Checkpoint::new(&config.data_dir, "warnings.json");
        Self { config, current: watch::Sender::new(checkpoint.load()), checkpoint }
    }

    /// Returns a component's warnings, which at first are those of the previous agent.
    pub(crate) fn get(&self, component: &str) -> Vec<Warning> {
        let current = self.current.borrow();
        current.values().filter(|(source, _)| source == component).map(|(_, warning)| warning.clone()).collect()
    }

    /// Replaces a component's warnings.
    pub(crate) fn set(&self, component: &str, warnings: Vec<Warning>) {
        self.current.send_if_modified(|current| {
            let before = current.clone();
            current.retain(|_, (source, _)| source != component);
            for mut warning in warnings.into_iter().take(MAX_WARNINGS) {
                warning.message.truncate(warning.message.floor_char_boundary(MAX_MESSAGE_BYTES));
                current.insert(event_name(&self.config.node_name, &warning), (component.to_owned(), warning));
            }
            *current != before
        });
    }

    /// Writes the Events until it is dropped.
    pub(crate) async fn run(&self) {
        let mut changes = self.current.subscribe();
        // Those whose Event may be a warning.
        let mut open: Entries = self.checkpoint.load();
        let mut written: BTreeMap<String, (String, Instant)> = BTreeMap::new();
        loop {
            let current = changes.borrow_and_update().clone();
            let known = open.len();
            open.extend(current.clone());
            if open.len() > known {
                self.checkpoint.save(&open);
            }
            let saved = open.len();
            for (name, (component, warning)) in open.clone() {
                let is_recent = |(message, at): &(String, Instant)| {
                    at.elapsed() < if *message == warning.message { RENEW_INTERVAL } else { MESSAGE_INTERVAL }
                };
                let has_ended = !current.contains_key(&name);
                if !has_ended && written.get(&name).is_some_and(is_recent) {
                    continue;
                }
                written.remove(&name);
                match self.write(&name, component, &warning, has_ended).await {
                    Ok(()) if has_ended => drop(open.remove(&name)),
                    Ok(()) => drop(written.insert(name, (warning.message, Instant::now()))),
                    Err(error) => tracing::debug!(error = chain(&error), "cannot record a warning; retrying"),
                }
            }
            if open.len() < saved {
                self.checkpoint.save(&open);
            }
            let _ = timeout(if open.is_empty() { Duration::MAX } else { RETRY_DELAY }, changes.changed()).await;
        }
    }

    async fn write(&self, name: &str, component: String, warning: &Warning, has_ended: bool) -> kube::Result<()> {
        let Warning { object, reason, message, code } = warning;
        let annotations = code.as_ref().filter(|_| !has_ended).and_then(EventCode::annotations);
        let api: Api<Event> =
            Api::namespaced(self.config.client.clone(), object.namespace.as_deref().unwrap_or_default());
        let now = Time(self.config.clock.now());
        let mut change = if has_ended {
            json!({"type": "Normal", "reason": "Resolved", "message": format!("{reason} is no longer observed")})
        } else {
            json!({"type": "Warning", "reason": reason, "message": message})
        };
        change["lastTimestamp"] = json!(now);
        change["metadata"] = json!({"annotations": annotations});
        match api.patch(name, &PatchParams::default(), &Patch::Merge(change)).await {
            Err(kube::Error::Api(status)) if status.code == 404 && has_ended => return Ok(()),
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            result => return result.map(drop),
        }
        let event = Event {
            metadata: ObjectMeta { name: Some(name.to_owned()), annotations, ..ObjectMeta::default() },
            involved_object: object.clone(),
            type_: Some("Warning".to_owned()),
            reason: Some(reason.clone()),
            message: Some(message.clone()),
            source: Some(EventSource { component: Some(component), host: Some(self.config.node_name.clone()) }),
            first_timestamp: Some(now.clone()),
            last_timestamp: Some(now),
            count: Some(1),
            ..Event::default()
        };
        api.create(&PostParams::default(), &event).await.map(drop)
    }
}

fn event_name(node: &str, Warning { object, reason, .. }: &Warning) -> String {
    let digest = Sha256::digest([node, object.uid.as_deref().unwrap_or_default(), reason].join("/"));
    let suffix = u64::from_be_bytes(std::array::from_fn(|index| digest[index]));
    let prefix = format!("{:.200}", object.name.as_deref().unwrap_or_default());
    format!("{}.{suffix:016x}", prefix.trim_end_matches(['-', '.']))
}
