//! Keeps the content of a deleted namespace from a later one of the same name.
//!
//! The content stays in place, because workloads elsewhere may name it and the namespace may be restored. For the users
//! of the later namespace it is absent, until someone pushes it again.
//!
//! ```text
//! /registry/corten-images/orphans/repositories/<name>       empty; stays, because nodes may cache the old images
//! /registry/corten-images/orphans/content/<name>@<digest>   the deleted namespace that had this manifest or blob
//! ```

mod record;

use bytes::Bytes;
use corten_store::{Snapshot, Store};
use serde::{Deserialize, Serialize};

use crate::User;
use crate::error::Result;
use crate::handlers::Handlers;
use crate::names::{Digest, Name, Reference};

const REPOSITORIES: &str = "/registry/corten-images/orphans/repositories/";
const CONTENT: &str = "/registry/corten-images/orphans/content/";

/// A damaged record has no owner, so its content stays hidden.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Orphan {
    namespace_uid: String,
    is_manifest: bool,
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
    name: Name,
    /// The store, and the namespaces whose content the user may see; `None` if nothing is hidden.
    filter: Option<(Store, Vec<String>)>,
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

impl Handlers {
    pub(crate) fn hidden(&self, name: &Name, user: &dyn User) -> Hidden {
        self.hidden_unless(name, || user.owners(name.as_str()).filter(|_| !user.sees_orphans(name.as_str())))
    }

    /// Returns the content that does not belong to the repository's current namespace.
    pub(crate) fn orphaned(&self, name: &Name, user: &dyn User) -> Hidden {
        self.hidden_unless(name, || user.owners(name.as_str()))
    }

    pub(crate) async fn is_manifest_hidden(&self, name: &Name, reference: &Reference, user: &dyn User) -> Result<bool> {
        let hidden = self.hidden(name, user);
        match reference {
            _ if hidden.is_empty() => Ok(false),
            Reference::Digest(digest) => Ok(hidden.contains(digest)),
            Reference::Tag(tag) => {
                self.catch_up(name).await?;
                let tag = tag.clone();
                let digest = self.storage.read(name, move |repository| repository.resolve(&tag)).await?;
                Ok(digest.is_some_and(|digest| hidden.contains(&digest)))
            }
        }
    }

    /// Returns the content of all deleted namespaces but the `visible` ones.
    pub(crate) fn hidden_unless(&self, name: &Name, visible: impl FnOnce() -> Option<Vec<String>>) -> Hidden {
        let store = self.store.as_ref().filter(|store| had_other_owner(&store.snapshot(), name.as_str()));
        Hidden { name: name.clone(), filter: store.and_then(|store| Some((store.clone(), visible()?))) }
    }
}

fn read(snapshot: &Snapshot, repository: &str, digest: &str) -> Option<Orphan> {
    snapshot.get(&key(repository, digest)).map(|entry| serde_json::from_slice(&entry.value).unwrap_or_default())
}

fn key(repository: &str, digest: &str) -> Bytes {
    format!("{CONTENT}{repository}@{digest}").into()
}
