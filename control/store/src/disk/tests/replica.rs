//! The log of a member that has peers.

use super::*;
use crate::members::Peer;

fn entry(term: u64, index: u64) -> LogEntry {
    LogEntry { id: LogId { term, index }, payload: put(&format!("key-{index}"), &format!("term {term}")) }
}

fn append(disk: &mut Disk, term: u64, indexes: std::ops::RangeInclusive<u64>) {
    indexes.for_each(|index| disk.append(&[Record::Entry(entry(term, index))]).unwrap());
}

fn apply(disk: &mut Disk, term: u64, indexes: std::ops::RangeInclusive<u64>) {
    indexes.for_each(|index| drop(disk.view.apply(&entry(term, index))));
}

/// Creates a member of three, whose first entry is the membership.
fn replica() -> (Fixture, Disk) {
    let fixture = Fixture::new();
    let mut disk = fixture.open().unwrap();
    let peer = |id: u64| (id, Peer { name: id.to_string(), address: ([192, 0, 2, 1], 6444).into() });
    let ids = [disk.identity().member, 2, 4];
    disk.commit(Payload::Membership(Membership { voters: vec![ids.into()], members: ids.map(peer).into() })).unwrap();
    (fixture, disk)
}

/// Returns the store, its applied index, and the terms and indexes of the later entries.
fn reopen(fixture: &Fixture) -> (Disk, u64, Vec<(u64, u64)>) {
    let (disk, tail) = Disk::open(&fixture.directory, Retention::default(), SIZES).unwrap();
    let applied = disk.view.machine().applied.index;
    (disk, applied, tail.unwrap().iter().map(|entry| (entry.id.term, entry.id.index)).collect())
}

#[test]
fn a_conflicting_tail_stays_truncated() {
    // With and without a checkpoint whose replay starts among the discarded entries.
    for has_checkpoint in [false, true] {
        let (fixture, mut disk) = replica();
        append(&mut disk, 1, 2..=40);
        disk.append(&[Record::Truncate(3)]).unwrap();
        append(&mut disk, 2, 4..=7);
        apply(&mut disk, 1, 2..=3);
        apply(&mut disk, 2, 4..=5);
        disk.append(&[Record::Commit(5)]).unwrap();
        let machine = disk.view.machine();
        if has_checkpoint {
            disk.replace_checkpoints(machine.clone()).unwrap();
        }
        drop(disk);
        let (mut disk, applied, tail) = reopen(&fixture);
        assert_eq!((applied, tail, disk.view.machine()), (5, vec![(2, 6), (2, 7)], machine));
        disk.append(&[Record::Truncate(6)]).unwrap();
        disk.close();
        assert_eq!(reopen(&fixture).2, [(2, 6)]);
    }
}

#[test]
fn a_vote_outlives_its_segment() {
    let (fixture, mut disk) = replica();
    let (first, second) =
        (Vote { term: 2, candidate: 2, is_committed: false }, Vote { term: 3, candidate: 4, is_committed: true });
    disk.append(&[Record::Vote(first)]).unwrap();
    drop(disk);
    let (mut disk, ..) = reopen(&fixture);
    assert_eq!(disk.vote, first);
    disk.append(&[Record::Vote(second)]).unwrap();
    for index in 2..=150 {
        append(&mut disk, 3, index..=index);
        apply(&mut disk, 3, index..=index);
        disk.checkpoint_if_due();
        disk.join_checkpoint().unwrap();
    }
    assert!(!fixture.segment(1).exists());
    drop(disk);
    assert_eq!(reopen(&fixture).0.vote, second);
}

#[test]
fn a_checkpoint_may_be_ahead_of_the_log() {
    let (fixture, mut disk) = replica();
    append(&mut disk, 1, 2..=5);
    let received = StateMachine { applied: LogId { term: 4, index: 100 }, revision: 90, ..disk.view.machine() };
    disk.replace_checkpoints(received.clone()).unwrap();
    let (copied, applied, tail) = reopen(&fixture.copy());
    assert_eq!((copied.view.machine(), applied, tail), (received, 100, vec![]));
    append(&mut disk, 4, 101..=102);
    disk.close();
    let (_, applied, tail) = reopen(&fixture);
    assert_eq!((applied, tail), (100, vec![(4, 101), (4, 102)]));
}

#[test]
fn rotation_keeps_the_old_key_while_unapplied_entries_need_it() {
    let (fixture, mut disk) = replica();
    append(&mut disk, 1, 2..=3);
    disk.rotate_key().unwrap();
    let first_segment = disk.last_segment();
    append(&mut disk, 1, 4..=4);
    assert!(!disk.drop_old_keys(first_segment).unwrap());
    apply(&mut disk, 1, 2..=3);
    assert!(disk.drop_old_keys(first_segment).unwrap());
    drop(disk);
    let (_, applied, tail) = reopen(&fixture);
    assert_eq!((applied, tail), (3, vec![(1, 4)]));
}

#[test]
fn a_damaged_replica_is_not_repaired_but_can_be_recovered() {
    let (fixture, mut disk) = replica();
    append(&mut disk, 1, 2..=3);
    let offset = usize::try_from(disk.segment.end.offset).unwrap();
    append(&mut disk, 1, 4..=5);
    drop(disk);
    edit(&fixture.segment(1), |bytes| bytes[offset + 20] ^= 1);
    let before = fixture.files();
    std::assert_matches!(offline::repair(&fixture.directory, NOW), Err(OpenError::Refused(_)));
    assert!(before == fixture.files());
    offline::recover(&fixture.directory, NOW).unwrap();
    assert!(!offline::verify(&fixture.directory).unwrap().has_peers);
    assert_eq!(fixture.contents().unwrap().len(), 2);
}
