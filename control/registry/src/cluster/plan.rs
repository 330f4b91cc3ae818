//! Compares a server's disk with the records, and derives the records of pushes and deletions. Pure.

use std::collections::{BTreeMap, BTreeSet};

use super::records::{Change, ManifestRecord, Names, Records, TagRecord};
use crate::names::{Digest, Name, Reference, Tag};

/// A repository on one server's disk.
#[derive(Default)]
pub(super) struct Disk {
    pub(super) manifests: BTreeSet<Digest>,
    /// Each tag's manifest and time.
    pub(super) tags: BTreeMap<Tag, (Digest, u64)>,
}

/// The changes that bring a disk up to date, apart from the manifests that it lacks.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Updates {
    pub(super) deleted: Vec<Digest>,
    /// Manifests that were pushed again, which restarts their retention.
    pub(super) pushed: Vec<Digest>,
    pub(super) tags: Vec<(Tag, Option<(Digest, u64)>)>,
}

/// Plans the changes of a disk. `since` is the revision that it mirrored last, if that is known.
pub(super) fn updates(disk: &Disk, records: &Records, since: Option<u64>) -> Updates {
    let mut updates = Updates::default();
    for (digest, record) in records.manifests.iter().filter(|(digest, _)| disk.manifests.contains(digest)) {
        match record {
            ManifestRecord::Deleted { .. } => updates.deleted.push(digest.clone()),
            ManifestRecord::Present { pushed, .. } if since.is_some_and(|since| *pushed >= since) => {
                updates.pushed.push(digest.clone());
            }
            ManifestRecord::Present { .. } => {}
        }
    }
    for (tag, record) in &records.tags {
        let wanted = record.digest.as_deref().and_then(|digest| Digest::parse(digest).ok());
        let stored = disk.tags.get(tag);
        let is_newer = stored.is_some_and(|(_, time)| *time > record.time);
        if !is_newer && stored.map(|(digest, _)| digest) != wanted.as_ref() {
            updates.tags.push((tag.clone(), wanted.map(|digest| (digest, record.time))));
        }
    }
    updates
}

/// Plans the records that an updated disk gives rise to: content that the store lacks, this server's claims, and the
/// tombstones that it has seen. `examined` says for some manifests whether the server has all their blobs.
pub(super) fn publish(disk: &Disk, records: &Records, server: &str, examined: &BTreeMap<Digest, bool>) -> Vec<Change> {
    let mut changes = Vec::new();
    let seen = |awaited: &Names| -> Names {
        awaited.iter().filter(|other| *other != server && records.members.contains_key(*other)).cloned().collect()
    };
    for digest in disk.manifests.iter().filter(|digest| !records.manifests.contains_key(digest)) {
        let holders = (examined.get(digest) == Some(&true)).then(|| server.to_owned()).into_iter().collect();
        changes.push(Change::Manifest(
            digest.clone(),
            Some(ManifestRecord::Present { holders, pushed: records.revision }),
        ));
    }
    for (digest, record) in &records.manifests {
        match record {
            ManifestRecord::Present { .. } => {
                let is_held = if disk.manifests.contains(digest) { examined.get(digest).copied() } else { Some(false) };
                changes.extend(is_held.and_then(|is_held| claim(records, digest, server, is_held)));
            }
            ManifestRecord::Deleted { awaited } if seen(awaited) != *awaited => {
                let awaited = Some(seen(awaited)).filter(|awaited| !awaited.is_empty());
                changes
                    .push(Change::Manifest(digest.clone(), awaited.map(|awaited| ManifestRecord::Deleted { awaited })));
            }
            ManifestRecord::Deleted { .. } => {}
        }
    }
    let mut adopted = BTreeSet::new();
    for (tag, (digest, time)) in disk.tags.iter().filter(|(_, (digest, _))| disk.manifests.contains(digest)) {
        if records.tags.get(tag).is_none_or(|record| *time > record.time) {
            adopted.insert(tag);
            changes.push(set_tag(tag, digest, *time));
        }
    }
    for (tag, record) in records.tags.iter().filter(|(tag, _)| !adopted.contains(tag)) {
        let awaited = seen(&record.awaited);
        if awaited != record.awaited {
            changes
                .push(Change::Tag(tag.clone(), (!awaited.is_empty()).then(|| TagRecord { awaited, ..record.clone() })));
        }
    }
    changes
}

/// Adds a server to a manifest's holders, or removes it.
pub(super) fn claim(records: &Records, digest: &Digest, server: &str, is_held: bool) -> Option<Change> {
    let ManifestRecord::Present { holders, pushed } = records.manifests.get(digest)? else { return None };
    (holders.contains(server) != is_held).then(|| {
        let holders = with_claim(records, holders, server, is_held);
        Change::Manifest(digest.clone(), Some(ManifestRecord::Present { holders, pushed: *pushed }))
    })
}

/// Records a push to `server`. Its tags outrank their earlier values, whatever the time `now` is.
pub(super) fn push(records: &Records, digest: &Digest, tags: &[Tag], server: &str, now: u64) -> Vec<Change> {
    let earlier = records.manifests.get(digest).and_then(ManifestRecord::holders).cloned().unwrap_or_default();
    let holders = with_claim(records, &earlier, server, true);
    let manifest =
        Change::Manifest(digest.clone(), Some(ManifestRecord::Present { holders, pushed: records.revision }));
    let time = |tag| now.max(records.tags.get(tag).map_or(0, |record| record.time.saturating_add(1)));
    let tags: BTreeSet<&Tag> = tags.iter().collect();
    [manifest].into_iter().chain(tags.into_iter().map(|tag| set_tag(tag, digest, time(tag)))).collect()
}

/// Returns the tombstones of a tag, or of a manifest and its tags; none if it does not exist.
pub(super) fn delete(records: &Records, reference: &Reference) -> Vec<Change> {
    let awaited = || records.members.keys().cloned().collect();
    let is_deleted = |(tag, record): &(&Tag, &TagRecord)| match reference {
        Reference::Tag(deleted) => deleted == *tag && record.digest.is_some(),
        Reference::Digest(deleted) => record.digest.as_deref() == Some(deleted.as_str()),
    };
    let tombstone = |(tag, record): (&Tag, &TagRecord)| {
        let time = record.time.saturating_add(1);
        Change::Tag(tag.clone(), Some(TagRecord { time, digest: None, awaited: awaited() }))
    };
    let mut changes: Vec<_> = records.tags.iter().filter(is_deleted).map(tombstone).collect();
    if let Reference::Digest(digest) = reference
        && records.manifests.get(digest).is_some_and(|record| record.holders().is_some())
    {
        changes.push(Change::Manifest(digest.clone(), Some(ManifestRecord::Deleted { awaited: awaited() })));
    }
    changes
}

/// Returns the live servers that lack a manifest, in the order in which they are asked for a copy. It is the same for
/// all manifests of a repository, which tend to share layers.
pub(super) fn targets(records: &Records, name: &Name, holders: &Names) -> Vec<String> {
    let lacking = records.members.iter().filter(|(server, is_alive)| **is_alive && !holders.contains(*server));
    let mut targets: Vec<String> = lacking.map(|(server, _)| server.clone()).collect();
    targets.sort_by_cached_key(|server| Digest::of(format!("{name} {server}").as_bytes()));
    targets
}

/// Also drops the servers that have left the cluster. One that returns claims its content again.
fn with_claim(records: &Records, holders: &Names, server: &str, is_held: bool) -> Names {
    let others = holders.iter().filter(|other| *other != server && records.members.contains_key(*other));
    others.cloned().chain(is_held.then(|| server.to_owned())).collect()
}

fn set_tag(tag: &Tag, digest: &Digest, time: u64) -> Change {
    Change::Tag(tag.clone(), Some(TagRecord { time, digest: Some(digest.to_string()), awaited: Names::new() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn latest() -> Tag {
        Tag::parse("latest").unwrap()
    }

    fn records(changes: Vec<Change>) -> Records {
        let mut records = Records { members: [("a".into(), true), ("b".into(), true)].into(), ..Records::default() };
        for change in changes {
            match change {
                Change::Manifest(digest, record) => records.manifests.extend(record.map(|record| (digest, record))),
                Change::Tag(tag, record) => records.tags.extend(record.map(|record| (tag, record))),
            }
        }
        records
    }

    #[test]
    fn the_later_push_wins_on_every_disk_even_if_its_clock_is_behind() {
        let [old, new] = [b"old", b"new"].map(|content| Digest::of(content));
        let first = push(&records(Vec::new()), &old, &[latest()], "a", 900);
        let second = push(&records(first.clone()), &new, &[latest()], "b", 100);
        let records = records([first, second].concat());
        let disk = Disk { manifests: [old.clone(), new.clone()].into(), tags: [(latest(), (old, 900))].into() };
        assert_eq!(updates(&disk, &records, None).tags, [(latest(), Some((new, 901)))]);
        assert_eq!(publish(&disk, &records, "a", &BTreeMap::new()), []);
    }

    #[test]
    fn a_tag_that_is_newer_than_a_restored_store_is_recorded_again() {
        let [old, new] = [b"old", b"new"].map(|content| Digest::of(content));
        let records = records(push(&records(Vec::new()), &old, &[latest()], "a", 100));
        let disk = Disk { manifests: [old, new.clone()].into(), tags: [(latest(), (new.clone(), 200))].into() };
        assert_eq!(updates(&disk, &records, None), Updates::default());
        let present = ManifestRecord::Present { holders: ["a".to_owned()].into(), pushed: 0 };
        let expected = [Change::Manifest(new.clone(), Some(present)), set_tag(&latest(), &new, 200)];
        assert_eq!(publish(&disk, &records, "a", &[(new, true)].into()), expected);
    }
}
