//! The behaviour that every backend must have. Writes go through one handle and are observed through another.

use std::time::Duration;

use bytes::Bytes;
use corten_store::{Compare, Op, Outcome, RevisionError, Store, StoreError, Txn};

use crate::common::{delete, in_memory, on_disk, put, write};

/// Runs the suite on two handles of one cluster. Uses keys under `/registry/suite`, and compacts the history.
pub(crate) async fn run(a: &Store, b: &Store) {
    acknowledged_writes_are_read_everywhere(a, b).await;
    transactions_are_atomic(a, b).await;
    revisions_are_stamped(a, b).await;
    concurrent_updates_are_not_lost(a, b).await;
    watches_are_ordered_and_complete(a, b).await;
    leases_expire_unless_renewed(a, b).await;
    compaction_ends_old_reads(a).await;
}

fn key(name: &str) -> String {
    format!("/registry/suite/{name}")
}

async fn value(store: &Store, name: &str) -> Option<Bytes> {
    store.read().await.expect("reads").get(key(name).as_bytes()).map(|entry| entry.value.clone())
}

async fn acknowledged_writes_are_read_everywhere(a: &Store, b: &Store) {
    for number in 0..20 {
        let revision = write(a, put(&key("read"), &number.to_string())).await;
        assert!(a.revision() >= revision, "a write is applied where it was made");
        assert_eq!(value(b, "read").await.expect("exists"), number.to_string());
        assert_eq!(
            b.snapshot_at(revision).expect("kept").get(key("read").as_bytes()).expect("exists").version,
            number + 1
        );
    }
    write(b, delete(&key("read"))).await;
    assert_eq!(value(a, "read").await, None);
}

async fn transactions_are_atomic(a: &Store, b: &Store) {
    let create = |value: &str| Txn {
        compare: vec![Compare::ModRevision(key("x").into(), 0), Compare::CreateRevision(key("absent").into(), 0)],
        then: vec![put(&key("x"), value), delete(&key("absent")), put(&key("y"), value)],
    };
    let Outcome::Committed { revision, puts } = a.transact(create("1")).await.expect("runs") else {
        panic!("conflict")
    };
    let revisions: Vec<_> =
        puts.iter().map(|entry| (entry.create_revision, entry.mod_revision, entry.version)).collect();
    assert_eq!(revisions, [(revision, revision, 1); 2]);
    let Outcome::Conflict { current, .. } = b.transact(create("2")).await.expect("runs") else { panic!("committed") };
    assert_eq!(current, [Some(puts[0].clone()), None]);
    assert_eq!(value(b, "y").await.expect("exists"), "1");
}

async fn revisions_are_stamped(a: &Store, b: &Store) {
    let op = Op::Put { key: key("stamp").into(), value: "<>".into(), stamp: Some(1), lease: 0 };
    let outcome = a.transact(Txn { compare: vec![], then: vec![op] }).await.expect("runs");
    let Outcome::Committed { revision, puts } = outcome else { panic!("conflict") };
    assert_eq!((&puts[0].value, puts[0].stamp), (&Bytes::from(format!("<{revision}>")), Some(1)));
    assert_eq!(b.read().await.expect("reads").get(key("stamp").as_bytes()), Some(&puts[0]));
}

async fn concurrent_updates_are_not_lost(a: &Store, b: &Store) {
    write(a, put(&key("counter"), "0")).await;
    let increment = async |store: &Store| {
        let mut done = 0;
        while done < 10 {
            let entry = store.read().await.expect("reads").get(key("counter").as_bytes()).expect("exists").clone();
            let next = str::from_utf8(&entry.value).expect("text").parse::<u32>().expect("a number") + 1;
            let compare = vec![Compare::ModRevision(key("counter").into(), entry.mod_revision)];
            let outcome = store.transact(Txn { compare, then: vec![put(&key("counter"), &next.to_string())] }).await;
            done += u32::from(matches!(outcome.expect("runs"), Outcome::Committed { .. }));
        }
    };
    tokio::join!(increment(a), increment(a), increment(b), increment(b));
    assert_eq!(value(a, "counter").await.expect("exists"), "40");
}

async fn watches_are_ordered_and_complete(a: &Store, b: &Store) {
    let start = b.read().await.expect("reads").revision();
    let mut watch = b.watch(key("watched").into(), start).expect("watches");
    let mut expected = Vec::new();
    for number in 0..10 {
        expected.push((write(a, put(&key("watched"), "")).await, true, number % 2 == 1));
        write(b, put(&key("other"), "")).await;
        if number % 2 == 1 {
            expected.push((write(b, delete(&key("watched"))).await, false, true));
        }
    }
    for expected in expected {
        let events = watch.next().await.expect("kept");
        assert_eq!((events[0].revision, events[0].entry.is_some(), events[0].previous.is_some()), expected);
    }
    let last = write(b, put(&key("other"), "")).await;
    assert!(watch.progress() >= last);
}

async fn leases_expire_unless_renewed(a: &Store, b: &Store) {
    let ttl = Duration::from_secs(3);
    let attach = |name: &str, lease| Txn {
        compare: vec![],
        then: vec![Op::Put { key: key(name).into(), value: Bytes::new(), stamp: None, lease }],
    };
    let (renewed, abandoned) = (a.grant(ttl).await.expect("granted"), a.grant(ttl).await.expect("granted"));
    a.transact(attach("renewed", renewed)).await.expect("written");
    b.transact(attach("abandoned", abandoned)).await.expect("written");
    let deadline = tokio::time::Instant::now() + 5 * ttl;
    while value(a, "abandoned").await.is_some() {
        assert!(tokio::time::Instant::now() < deadline, "the lease does not expire");
        assert_eq!(b.keep_alive(renewed).await.expect("asked"), Some(ttl));
        tokio::time::sleep(ttl / 10).await;
    }
    assert_eq!(b.keep_alive(abandoned).await.expect("asked"), None);
    std::assert_matches!(b.transact(attach("late", abandoned)).await, Err(StoreError::LeaseNotFound(_)));
    assert!(value(b, "renewed").await.is_some());
    b.revoke(renewed).await.expect("revoked");
    assert_eq!(value(a, "renewed").await, None);
}

async fn compaction_ends_old_reads(store: &Store) {
    let old = write(store, put(&key("compacted"), "1")).await;
    let new = write(store, put(&key("compacted"), "2")).await;
    store.compact(new).await.expect("compacts");
    std::assert_matches!(store.snapshot_at(old), Err(RevisionError::Compacted { .. }));
    std::assert_matches!(store.watch(key("").into(), old - 1), Err(RevisionError::Compacted { .. }));
    assert!(store.snapshot_at(new).is_ok());
}

#[tokio::test(start_paused = true)]
async fn memory_passes_the_suite() {
    let store = in_memory().await;
    run(&store, &store).await;
}

#[tokio::test]
async fn disk_passes_the_suite() {
    let dir = tempfile::tempdir().expect("a directory");
    let store = on_disk(dir.path()).await;
    run(&store, &store).await;
}
