//! Deletes the objects of a terminating definition, and then releases the definition.
//!
//! No object can be created meanwhile: its commit is conditional on the revision of the definition.

use std::sync::Weak;

use bytes::Bytes;
use corten_api::status::Status;
use corten_kinds::{CLEANUP_FINALIZER, KindRef};
use corten_store::Revision;
use serde_json::Value;

use super::{RETRY_DELAY, write};
use crate::http::route::Target;
use crate::identity::Identity;
use crate::storage::kinds::Registered;
use crate::storage::{self, layout};
use crate::write::managed_fields::Tracking;
use crate::write::{Pipeline, Write};

/// Deletions in flight, so that they share disk syncs.
const CONCURRENCY: usize = 16;

/// Status, reason and message of the `Terminating` condition.
type Condition = (&'static str, &'static str, &'static str);
const IN_PROGRESS: Condition = ("True", "InstanceDeletionInProgress", "CustomResource deletion is in progress");
const COMPLETED: Condition = ("False", "InstanceDeletionCompleted", "removed all instances");

/// Whether a definition waits for this finalizer.
pub(super) fn is_pending(registered: &Registered) -> bool {
    let finalizers = registered.summary["metadata"]["finalizers"].as_array();
    registered.summary.is_terminating() && finalizers.is_some_and(|all| all.iter().any(|one| one == CLEANUP_FINALIZER))
}

enum Progress {
    Done,
    /// Objects with finalizers remained under this key prefix at this revision.
    Waiting(Bytes, Revision),
}

/// Finalizes the named definition.
pub(super) async fn run(weak: Weak<Pipeline>, name: String) {
    let mut has_deleted_all = false;
    while let Some(pipeline) = weak.upgrade() {
        let store = pipeline.storage().store().clone();
        let result = finalize(&pipeline, &name, &mut has_deleted_all).await;
        drop(pipeline);
        match result {
            Ok(Progress::Done) => return,
            Ok(Progress::Waiting(prefix, revision)) => storage::changed(&store, prefix, revision).await,
            Err(status) if status.code == 409 => {}
            Err(status) => {
                tracing::warn!(name, error = status.message, "cannot finalize a CustomResourceDefinition; retrying");
                tokio::time::sleep(RETRY_DELAY * 5).await;
            }
        }
    }
}

async fn finalize(pipeline: &Pipeline, name: &str, has_deleted_all: &mut bool) -> Result<Progress, Status> {
    let kinds = pipeline.storage().kinds();
    let Some(registered) = kinds.definition(name).filter(|one| is_pending(one)) else { return Ok(Progress::Done) };
    if let Some(resource) = &registered.resource
        && let Some(kind) = resource.storage_version()
    {
        let prefix = storage::prefix(kind.storage(), None);
        if !*has_deleted_all {
            // In the version in which it is stored, an object is deleted without a conversion webhook, which an
            // uninstallation may have removed already.
            let as_stored = |object: &[u8]| {
                let index = layout::api_version(object).and_then(|version| resource.definition.version_index(version));
                index.map_or(kind, |index| &resource.versions[index])
            };
            let snapshot = pipeline.storage().snapshot();
            let objects =
                snapshot.prefix(&prefix).map(|(key, entry)| target(as_stored(&entry.value), &key[prefix.len()..]));
            let objects: Vec<Target> = objects.collect();
            drop(snapshot);
            for batch in objects.chunks(CONCURRENCY) {
                futures::future::try_join_all(batch.iter().map(|target| delete(pipeline, target))).await?;
            }
            *has_deleted_all = true;
        }
        let snapshot = pipeline.storage().snapshot();
        let (revision, is_empty) = (snapshot.revision(), snapshot.prefix(&prefix).next().is_none());
        drop(snapshot);
        if !is_empty {
            let mut status = registered.summary["status"].clone();
            set_terminating(&mut status, IN_PROGRESS);
            if status != registered.summary["status"] {
                write::set_status(pipeline, registered, &status).await?;
            }
            return Ok(Progress::Waiting(prefix, revision));
        }
    }
    match write::update(pipeline, registered, release).await {
        Err(status) if status.code != 404 => Err(status),
        _ => Ok(Progress::Done),
    }
}

/// Returns the object at `path`: `NAMESPACE/NAME` or `NAME`.
fn target(kind: &KindRef, path: &[u8]) -> Target {
    let path = String::from_utf8_lossy(path);
    match path.split_once('/') {
        Some((namespace, name)) => Target::object(kind, Some(namespace), name),
        None => Target::object(kind, None, &path),
    }
}

async fn delete(pipeline: &Pipeline, target: &Target) -> Result<(), Status> {
    match pipeline.delete_internal(&Write::new(&Identity::admin(), target, Tracking::Untracked)).await {
        Err(status) if status.code != 404 => Err(status),
        _ => Ok(()),
    }
}

/// Removes the finalizer, and reports that in the `Terminating` condition for those who still hold the definition.
fn release(definition: &mut Value) {
    if let Some(finalizers) = definition["metadata"]["finalizers"].as_array_mut() {
        finalizers.retain(|finalizer| finalizer != CLEANUP_FINALIZER);
    }
    set_terminating(&mut definition["status"], COMPLETED);
}

fn set_terminating(status: &mut Value, (value, reason, message): Condition) {
    let mut conditions = status["conditions"].as_array_mut().into_iter().flatten();
    if let Some(condition) = conditions.find(|condition| condition["type"] == "Terminating") {
        (condition["status"], condition["reason"], condition["message"]) =
            (value.into(), reason.into(), message.into());
    }
}
