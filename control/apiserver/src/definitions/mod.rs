//! The life cycle of CustomResourceDefinitions: accepts their names, establishes them, and deletes their objects.
//!
//! This runs in the API server, so that a definition is served without waiting for a leader. Every server runs it: each
//! write is conditional on the revision that it was computed from, and definitions are handled in revision order.

mod finalizer;
mod write;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use corten_api::status::Status;
use corten_kinds::definition_status;
use corten_store::Revision;
use serde_json::Value;
use tokio_util::task::AbortOnDropHandle;

use crate::metrics::Metrics;
use crate::storage;
use crate::storage::kinds::{DEFINITIONS_PREFIX, Kinds, Registered};
use crate::write::Pipeline;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Reconciles all definitions whenever one changes, until the pipeline is dropped.
pub(crate) async fn run(weak: Weak<Pipeline>, metrics: Arc<Metrics>) {
    // The finalizer task of each terminating definition, by UID.
    let mut finalizers: BTreeMap<String, AbortOnDropHandle<()>> = BTreeMap::new();
    let mut settled = Settled::new();
    while let Some(pipeline) = weak.upgrade() {
        let store = pipeline.storage().store().clone();
        let revision = store.snapshot().revision();
        let kinds = pipeline.storage().kinds();
        metrics.retain_served(&kinds);
        let mut previous = std::mem::take(&mut finalizers);
        for registered in kinds.definitions().filter(|registered| finalizer::is_pending(registered)) {
            let uid = registered.summary["metadata"]["uid"].to_string();
            let start =
                || AbortOnDropHandle::new(tokio::spawn(finalizer::run(weak.clone(), registered.name().to_owned())));
            let running = previous.remove(&uid).filter(|task| !task.is_finished());
            finalizers.insert(uid, running.unwrap_or_else(start));
        }
        let result = update_statuses(&pipeline, &kinds, &mut settled).await;
        drop((pipeline, kinds, previous));
        match result {
            Ok(()) => storage::changed(&store, DEFINITIONS_PREFIX.into(), revision).await,
            Err(status) => {
                tracing::warn!(
                    error = status.message,
                    "cannot update the status of a CustomResourceDefinition; retrying"
                );
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// For each group whose statuses are all correct, the revisions of its definitions.
type Settled = BTreeMap<String, Vec<Revision>>;

/// Writes the first outdated status of each group. One definition's names can decide those of the next, so the next is
/// handled in the pass that this write causes. Returns the last error.
async fn update_statuses(pipeline: &Pipeline, kinds: &Kinds, settled: &mut Settled) -> Result<(), Status> {
    let mut groups: BTreeMap<&str, Vec<&Registered>> = BTreeMap::new();
    for registered in kinds.definitions() {
        groups.entry(registered.summary.group()).or_default().push(registered);
    }
    settled.retain(|group, _| groups.contains_key(group.as_str()));
    let mut result = Ok(());
    for (group, mut members) in groups {
        members.sort_by_key(|member| member.revision);
        let revisions: Vec<Revision> = members.iter().map(|member| member.revision).collect();
        if settled.get(group) == Some(&revisions) {
            continue;
        }
        let mut summaries: Vec<Value> = members.iter().map(|member| Value::clone(&member.summary)).collect();
        let mut is_settled = true;
        for (index, member) in members.iter().enumerate() {
            // The front of the list is a slot for the definition itself; the rest are the others.
            summaries.swap(0, index);
            let status = definition_status(&summaries[0], &summaries[1..], pipeline.storage().clock().now());
            if status == member.summary["status"] {
                continue;
            }
            is_settled = false;
            match write::set_status(pipeline, member, &status).await {
                Err(status) if ![404, 409].contains(&status.code) => result = Err(status),
                _ => break,
            }
        }
        if is_settled {
            settled.insert(group.to_owned(), revisions);
        }
    }
    result
}
