//! Hides orphaned content, and writes and removes its records.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use corten_store::cluster_version::{self, IMAGE_COPIES};
use corten_store::{Op, Store, Txn};

use super::Handlers;
use crate::User;
use crate::cluster::{MAX_CHANGES, recorded_manifests, recorded_repositories};
use crate::error::{Code, Result};
use crate::names::{Digest, Name, Reference};
use crate::orphans::{Hidden, Orphan, REPOSITORIES, had_other_owner, read, record};
use crate::repository::Repository;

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

    /// Implements [`crate::Registry::orphan`].
    pub(crate) async fn orphan(&self, namespace: &str, uid: &str) -> io::Result<()> {
        // Older servers would neither hide the content nor release it after a push.
        let is_supported = |store: &&Store| cluster_version::of(&store.snapshot()) >= IMAGE_COPIES;
        let Some(store) = self.store.as_ref().filter(is_supported) else { return Ok(()) };
        let mut names: BTreeSet<Name> = recorded_repositories(&store.snapshot()).collect();
        if self.storage.exists() {
            names.extend(self.storage.repositories(|_| Ok(true)).await?);
        }
        names.retain(|name| name.namespace() == namespace);
        for name in names {
            let (content, _) = self.content(store, &name).await?;
            let key = format!("{REPOSITORIES}{name}").into();
            let mut ops = vec![Op::Put { key, value: Bytes::new(), stamp: None, lease: 0 }];
            for (digest, is_manifest) in content {
                if read(&store.snapshot(), name.as_str(), digest.as_str()).is_none() {
                    let orphan = Orphan { namespace_uid: uid.to_owned(), is_manifest };
                    ops.push(record(name.as_str(), digest.as_str()).put(&orphan));
                }
            }
            write(store, ops).await?;
            tracing::info!(repository = %name, uid, "keeping the images of a deleted namespace");
        }
        Ok(())
    }

    /// Gives content that was pushed again to the current namespace. The text of a manifest, pushed as a blob, does not
    /// prove that the client has its layers.
    pub(crate) async fn release(&self, name: &Name, manifest: Option<&Digest>, blobs: &[Digest]) -> Result<()> {
        let Some(store) = &self.store else { return Ok(()) };
        let delete = |digest: &Digest| {
            let orphan = read(&store.snapshot(), name.as_str(), digest.as_str())?;
            (!orphan.is_manifest || manifest == Some(digest)).then(|| record(name.as_str(), digest.as_str()).delete())
        };
        let ops = blobs.iter().chain(manifest).collect::<BTreeSet<_>>().into_iter().filter_map(delete).collect();
        write(store, ops).await
    }

    /// Removes the records of content that no longer exists, in the selected repositories.
    pub(crate) async fn forget_deleted_orphans(&self, is_selected: &(dyn Fn(&Name) -> bool + Sync)) -> Result<()> {
        let Some(store) = &self.store else { return Ok(()) };
        for name in suffixes(store, REPOSITORIES) {
            let name = Name::parse(&name)?;
            let mut digests = suffixes(store, record(name.as_str(), "").key());
            if digests.is_empty() || !is_selected(&name) {
                continue;
            }
            let (content, true) = self.content(store, &name).await? else { continue };
            digests.retain(|digest| Digest::parse(digest).is_ok_and(|digest| !content.contains_key(&digest)));
            let ops = digests.iter().map(|digest| record(name.as_str(), digest).delete()).collect();
            write(store, ops).await?;
        }
        Ok(())
    }

    /// Returns a repository's digests, each with whether it is a manifest, and whether all manifests could be read.
    async fn content(&self, store: &Store, name: &Name) -> Result<(BTreeMap<Digest, bool>, bool)> {
        self.catch_up(name).await?;
        let mut manifests = recorded_manifests(&store.snapshot(), name);
        let list = move |repository: &Repository| {
            manifests.extend(repository.manifest_digests()?);
            let mut blobs = BTreeSet::from_iter(repository.blobs()?);
            let mut is_complete = true;
            for digest in &manifests {
                match repository.manifest(digest) {
                    // Other servers may hold them.
                    Ok(Some(manifest)) => blobs.extend(manifest.required_blobs),
                    _ => is_complete = false,
                }
            }
            let mut content: BTreeMap<_, _> = blobs.into_iter().map(|digest| (digest, false)).collect();
            content.extend(manifests.into_iter().map(|digest| (digest, true)));
            Ok((content, is_complete))
        };
        self.storage.with_manifests(name, list).await
    }
}

fn suffixes(store: &Store, prefix: &str) -> Vec<String> {
    store.snapshot().below(prefix).map(|(suffix, _)| suffix.to_owned()).collect()
}

async fn write(store: &Store, ops: Vec<Op>) -> Result<()> {
    for batch in ops.chunks(MAX_CHANGES) {
        let outcome = store.transact(Txn { compare: Vec::new(), then: batch.to_vec() }).await;
        outcome.map_err(|error| Code::Unavailable.error(format!("cannot record the owner of the content: {error}")))?;
    }
    Ok(())
}
