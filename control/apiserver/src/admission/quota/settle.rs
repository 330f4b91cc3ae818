//! A second look of a quota at what is there, once every write is charged to it.

use corten_api::status::Status;

use super::{STORAGE, counted, kind};
use crate::storage::commit::{self, Charges, Commit, Committed, Fence};
use crate::storage::{self, Storage};

/// How often a count is made anew because objects came and went meanwhile.
const ATTEMPTS: u32 = 32;

/// Settles the quota of this name if what was written with these charges is one that has another status now.
pub(crate) async fn settle(storage: &Storage, namespace: Option<&str>, name: &str, written: &Charges) {
    if written.fence.as_ref().is_some_and(|fence| fence.moves) {
        recount(storage, namespace, name).await;
    }
}

/// Settles all quotas of a namespace, from which something went that could not be read.
pub(crate) async fn settle_all(storage: &Storage, namespace: Option<&str>) {
    if namespace.is_none() {
        return;
    }
    for quota in super::all(&storage.snapshot(), STORAGE, namespace) {
        recount(storage, namespace, quota["metadata"]["name"].as_str().unwrap_or_default()).await;
    }
}

/// Puts the count of a quota right if it is not. The client has its answer, so that what fails here is for the log.
async fn recount(storage: &Storage, namespace: Option<&str>, name: &str) {
    if let Err(status) = counted_again(storage, namespace, name).await {
        tracing::warn!(namespace, name, error = status.message, "a quota may count wrongly until it is changed");
    }
}

/// From its commit on every write is charged to a quota, and what is charged changes it: a count that is written to the
/// very quota that was counted against is true. Only what the quota did not say it bounds was charged to nobody: such a
/// count moves the fence, and is made once more.
async fn counted_again(storage: &Storage, namespace: Option<&str>, name: &str) -> Result<(), Status> {
    let Some(kind) = kind() else { return Ok(()) };
    let key = storage::key(STORAGE, namespace, name);
    for _ in 0..ATTEMPTS {
        let snapshot = storage.snapshot();
        let Some(entry) = snapshot.get(&key) else { return Ok(()) };
        let old = storage::decode(entry)?;
        let mut new = old.clone();
        counted(&snapshot, namespace, &mut new, false);
        if new == old {
            return Ok(());
        }
        let bounds_anew = new["status"]["hard"] != old["status"]["hard"];
        let fence = namespace.filter(|_| bounds_anew).map(|namespace| Fence::of(&snapshot, namespace, true));
        let charges = &Charges { list: Vec::new(), fence };
        let before = Some((&old, entry.mod_revision));
        let commit = Commit { kind, key: key.clone(), old: before, new: Some(&new), lease: 0, charges };
        let committed = commit::commit(storage, commit).await?;
        if matches!(committed, Committed::Done(..)) && !bounds_anew {
            return Ok(());
        }
    }
    Err(Status::internal("objects come and go too fast to be counted"))
}
