//! The registry's records in the store. An unreadable one counts as missing, so a server that has the content writes it
//! again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use corten_store::{Compare, Entry, Format, Op, Record, Snapshot, Txn};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Members;
use crate::names::{Digest, Name, Reference, Tag};

/// With a name, an empty key that is written with every change of that repository.
pub(super) const REPOSITORIES: &str = "/registry/corten-images/registry/repositories/";
/// By `<name>@<digest>`: a manifest's holders, or its tombstone.
static MANIFESTS: Record<ManifestRecord> =
    Record::new("the registry's manifests", "/registry/corten-images/registry/manifests/", 1);
/// By `<name>:<tag>`: a tag's manifest, or its tombstone.
static TAGS: Record<TagRecord> = Record::new("the registry's tags", "/registry/corten-images/registry/tags/", 1);

/// The names of servers.
pub(super) type Names = BTreeSet<String>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) enum ManifestRecord {
    /// `holders` have all its blobs. `pushed` is the revision of the store just before its last push.
    Present { holders: Names, pushed: u64 },
    /// The record goes once the `awaited` servers have seen it.
    Deleted { awaited: Names },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(super) struct TagRecord {
    /// A hybrid logical time in microseconds, which rises with every change. Tag files have it as their modification
    /// time.
    pub(super) time: u64,
    /// `None` in a tombstone.
    pub(super) digest: Option<String>,
    /// The servers that have yet to see the tombstone.
    #[serde(default, skip_serializing_if = "Names::is_empty")]
    pub(super) awaited: Names,
}

/// A new record, or its removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Manifest(Digest, Option<ManifestRecord>),
    Tag(Tag, Option<TagRecord>),
}

/// The records of a repository at one revision.
#[derive(Default)]
pub(super) struct Records {
    /// The revision of the store.
    pub(super) revision: u64,
    /// The revision of the repository's last change; 0 if it has no records.
    pub(super) head: u64,
    /// The revision of the last change of a tag.
    pub(super) tagged: u64,
    pub(super) manifests: BTreeMap<Digest, ManifestRecord>,
    pub(super) tags: BTreeMap<Tag, TagRecord>,
    pub(super) members: Members,
}

impl Records {
    pub(super) fn read(snapshot: &Snapshot, name: &Name, members: Members) -> Self {
        let mut records =
            Self { revision: snapshot.revision(), head: head(snapshot, name), members, ..Self::default() };
        for (digest, entry) in snapshot.below(stored_manifest(name, "").key()) {
            records.manifests.extend(Digest::parse(digest).ok().zip(MANIFESTS.decode(entry).ok()));
        }
        for (tag, entry) in snapshot.below(TAGS.named(&format!("{name}:")).key()) {
            records.tags.extend(Tag::parse(tag).zip(TAGS.decode(entry).ok()));
            records.tagged = records.tagged.max(entry.mod_revision);
        }
        records
    }

    /// Returns the manifests that have not been deleted, with the servers that claim to hold them.
    pub(super) fn present(&self) -> impl Iterator<Item = (&Digest, &Names)> {
        self.manifests.iter().filter_map(|(digest, record)| Some((digest, record.holders()?)))
    }

    /// Returns those of these servers that are alive.
    pub(super) fn alive<'a>(&'a self, servers: &'a Names) -> impl Iterator<Item = &'a String> {
        servers.iter().filter(|server| self.members.get(*server) == Some(&true))
    }

    /// Returns the transaction that makes these changes, unless the repository has changed meanwhile.
    pub(super) fn transaction(&self, name: &Name, changes: &[Change]) -> Txn {
        let op = |change: &Change| match change {
            Change::Manifest(digest, record) => stored_manifest(name, digest.as_str()).put_or_delete(record.as_ref()),
            Change::Tag(tag, record) => stored_tag(name, tag).put_or_delete(record.as_ref()),
        };
        let mut then: Vec<Op> = changes.iter().map(op).collect();
        let removes_all = then.iter().all(|op| matches!(op, Op::Delete { .. }))
            && then.len() == self.manifests.len() + self.tags.len();
        let key = Bytes::from(format!("{REPOSITORIES}{name}"));
        let compare = vec![Compare::ModRevision(key.clone(), self.head)];
        then.push(if removes_all {
            Op::Delete { key }
        } else {
            Op::Put { key, value: Bytes::new(), stamp: None, lease: 0 }
        });
        Txn { compare, then }
    }
}

impl ManifestRecord {
    pub(super) fn holders(&self) -> Option<&Names> {
        if let Self::Present { holders, .. } = self { Some(holders) } else { None }
    }
}

/// Returns the revision of a repository's last change; 0 if it has no records.
pub(super) fn head(snapshot: &Snapshot, name: &Name) -> u64 {
    snapshot.get(format!("{REPOSITORIES}{name}").as_bytes()).map_or(0, |entry| entry.mod_revision)
}

/// Returns the repositories that have records.
pub(crate) fn repositories(snapshot: &Snapshot) -> impl Iterator<Item = Name> {
    snapshot.below(REPOSITORIES).filter_map(|(name, _)| Name::parse(name).ok())
}

/// Returns the recorded manifests of a repository.
pub(crate) fn manifests(snapshot: &Snapshot, name: &Name) -> BTreeSet<Digest> {
    Records::read(snapshot, name, Members::new()).present().map(|(digest, _)| digest.clone()).collect()
}

/// Whether the store has records of any repository.
#[must_use]
pub fn is_recorded(snapshot: &Snapshot) -> bool {
    repositories(snapshot).next().is_some()
}

/// A recorded manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pushed {
    /// Its repository.
    pub repository: String,
    /// Its digest.
    pub digest: String,
    /// The members that hold its blobs.
    pub holders: Members,
}

impl Pushed {
    fn parse(repository: &str, digest: &str, entry: &Entry, members: &Members) -> Option<Self> {
        let record = MANIFESTS.decode(entry).ok()?;
        let claims = record.holders()?;
        let holders = members.clone().into_iter().filter(|(server, _)| claims.contains(server)).collect();
        Some(Self { repository: repository.to_owned(), digest: digest.to_owned(), holders })
    }
}

/// Returns the manifest of a tag or digest; `None` if the store has no such manifest.
#[must_use]
pub fn find(snapshot: &Snapshot, members: &Members, repository: &str, version: &str) -> Option<Pushed> {
    let name = Name::parse(repository).ok()?;
    let digest = match Reference::parse(version).ok()?? {
        Reference::Digest(digest) => digest.to_string(),
        Reference::Tag(tag) => stored_tag(&name, &tag).read(snapshot).ok()??.digest?,
    };
    Pushed::parse(repository, &digest, snapshot.get(stored_manifest(&name, &digest).key().as_bytes())?, members)
}

/// Returns the manifests, in any repository, whose digests `is_wanted` accepts.
pub fn find_digests(snapshot: &Snapshot, members: &Members, is_wanted: impl Fn(&str) -> bool) -> Vec<Pushed> {
    let found = snapshot.below(MANIFESTS.key()).filter_map(|(key, entry)| {
        let (repository, digest) = key.split_once('@').filter(|(_, digest)| is_wanted(digest))?;
        Pushed::parse(repository, digest, entry, members)
    });
    found.collect()
}

/// Returns the repositories with a manifest that no other member than `server` holds.
#[must_use]
pub fn only_on(snapshot: &Snapshot, members: &Members, server: &str) -> BTreeSet<String> {
    let is_only_on = |holders: &Names| holders.iter().filter(|holder| members.contains_key(*holder)).eq([server]);
    let manifests = snapshot
        .below(MANIFESTS.key())
        .filter(|(_, entry)| MANIFESTS.decode(entry).is_ok_and(|record| record.holders().is_some_and(is_only_on)));
    manifests.filter_map(|(key, _)| Some(key.split_once('@')?.0.to_owned())).collect()
}

/// Describes the records of this crate.
#[must_use]
pub fn formats() -> Vec<Format> {
    vec![MANIFESTS.format(), TAGS.format(), crate::orphans::CONTENT.format()]
}

fn stored_manifest(name: &Name, digest: &str) -> Record<ManifestRecord> {
    MANIFESTS.named(&format!("{name}@{digest}"))
}

fn stored_tag(name: &Name, tag: &Tag) -> Record<TagRecord> {
    TAGS.named(&format!("{name}:{}", tag.as_str()))
}
