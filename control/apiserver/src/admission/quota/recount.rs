//! Recounts a quota's usage after its commit, from which point every write is charged to it.

use corten_api::status::Status;

use super::{STORAGE, compute_status, kind};
use crate::storage::commit::{self, Charges, Commit, CommitResult, Fence};
use crate::storage::{self, Storage};

/// Maximum number of recount attempts under concurrent writes.
const MAX_ATTEMPTS: u32 = 32;

/// Recounts the named quota if the write that was committed with these charges changed its status.
pub(crate) async fn recount_if_needed(storage: &Storage, namespace: Option<&str>, name: &str, written: &Charges) {
    if written.fence.as_ref().is_some_and(|fence| fence.moves) {
        recount(storage, namespace, name).await;
    }
}

/// Recounts all quotas of a namespace, after an undecodable object was deleted from it.
pub(crate) async fn recount_all(storage: &Storage, namespace: Option<&str>) {
    if namespace.is_none() {
        return;
    }
    for quota in storage::objects(&storage.snapshot(), STORAGE, namespace, |_| true) {
        recount(storage, namespace, quota["metadata"]["name"].as_str().unwrap_or_default()).await;
    }
}

/// Recounts a quota. The client's write is already committed, so a failure is only logged.
async fn recount(storage: &Storage, namespace: Option<&str>, name: &str) {
    if let Err(status) = try_recount(storage, namespace, name).await {
        tracing::warn!(
            namespace,
            name,
            error = status.message,
            "quota recount failed; usage may be wrong until the quota is updated"
        );
    }
}

/// Once a quota is committed, every charge modifies it, so a recount is exact if it commits against the quota revision
/// that it read. Only resources missing from `status.hard` were not charged: a recount that changes `status.hard`
/// advances the fence and runs again.
async fn try_recount(storage: &Storage, namespace: Option<&str>, name: &str) -> Result<(), Status> {
    let Some(kind) = kind() else { return Ok(()) };
    let key = storage::key(STORAGE, namespace, name);
    for _ in 0..MAX_ATTEMPTS {
        let snapshot = storage.snapshot();
        let Some(entry) = snapshot.get(&key) else { return Ok(()) };
        let old = storage::decode(entry)?;
        let mut new = old.clone();
        compute_status(storage, &snapshot, namespace, &mut new, false);
        if new == old {
            return Ok(());
        }
        let hard_changed = new["status"]["hard"] != old["status"]["hard"];
        let fence = namespace.filter(|_| hard_changed).map(|namespace| Fence::read(&snapshot, namespace, true));
        let charges = &Charges { list: Vec::new(), fence };
        let before = Some((&old, entry.mod_revision));
        let commit = Commit {
            kind,
            key: key.clone(),
            old: before,
            new: Some(&new),
            time_to_live: None,
            charges,
            definition: None,
        };
        let committed = commit::commit(storage, commit).await?;
        if matches!(committed, CommitResult::Done(..)) && !hard_changed {
            return Ok(());
        }
    }
    Err(Status::internal("too many concurrent writes to recount quota usage"))
}
