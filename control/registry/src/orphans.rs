//! Keeps the content of a deleted namespace from a later one of the same name.
//!
//! The content stays in place, because workloads elsewhere may name it and the namespace may be restored. For the users
//! of the later namespace it is absent, until someone pushes it again.

use corten_store::{Record, Snapshot, Store};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::names::{Digest, Name};

/// With a name, an empty key. It stays, because nodes may cache the old images.
pub(crate) const REPOSITORIES: &str = "/registry/corten-images/orphans/repositories/";
/// By `<name>@<digest>`: the deleted namespace that had this manifest or blob.
pub(crate) static CONTENT: Record<Orphan> =
    Record::new("the images of deleted namespaces", "/registry/corten-images/orphans/content/", 1);

/// An unreadable record has no owner, so its content stays hidden.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Orphan {
    pub(crate) namespace_uid: String,
    pub(crate) is_manifest: bool,
}

/// Whether a deleted namespace had this repository.
#[must_use]
pub fn had_other_owner(snapshot: &Snapshot, repository: &str) -> bool {
    snapshot.get(format!("{REPOSITORIES}{repository}").as_bytes()).is_some()
}

/// Whether a deleted namespace of this name had any repository.
#[must_use]
pub fn had_predecessor(snapshot: &Snapshot, namespace: &str) -> bool {
    had_other_owner(snapshot, namespace)
        || snapshot.prefix(format!("{REPOSITORIES}{namespace}/").as_bytes()).next().is_some()
}

/// Returns the UID of the deleted namespace to which a manifest or blob belongs.
#[must_use]
pub fn former_owner(snapshot: &Snapshot, repository: &str, digest: &str) -> Option<String> {
    read(snapshot, repository, digest).map(|orphan| orphan.namespace_uid)
}

/// The content of one repository that a user must not see.
pub(crate) struct Hidden {
    pub(crate) name: Name,
    /// The store, and the namespaces whose content the user may see; `None` if nothing is hidden.
    pub(crate) filter: Option<(Store, Vec<String>)>,
}

impl Hidden {
    pub(crate) fn is_empty(&self) -> bool {
        self.filter.is_none()
    }

    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.filter.as_ref().is_some_and(|(store, visible)| {
            former_owner(&store.snapshot(), self.name.as_str(), digest.as_str())
                .is_some_and(|uid| !visible.contains(&uid))
        })
    }
}

pub(crate) fn read(snapshot: &Snapshot, repository: &str, digest: &str) -> Option<Orphan> {
    record(repository, digest).read(snapshot).unwrap_or_else(|_| Some(Orphan::default()))
}

pub(crate) fn record(repository: &str, digest: &str) -> Record<Orphan> {
    CONTENT.named(&format!("{repository}@{digest}"))
}
