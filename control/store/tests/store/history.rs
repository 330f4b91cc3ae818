//! History, watches and leases, on virtual time where it matters.

use std::time::Duration;

use bytes::Bytes;
use corten_base::Clock;
use corten_store::{Interest, Location, Op, Options, RevisionError, Store, StoreError, Txn};
use futures::FutureExt;

use crate::common::{delete, in_memory, on_disk, options, put, write};

#[tokio::test]
async fn a_snapshot_never_changes() {
    let store = in_memory().await;
    write(&store, put("a", "1")).await;
    let before = store.snapshot();
    write(&store, put("a", "2")).await;
    assert_eq!(before.get(b"a").expect("a").value, "1");
    assert_eq!(store.snapshot().get(b"a").expect("a").value, "2");
}

#[tokio::test]
async fn every_retained_revision_can_be_read() {
    let store = in_memory().await;
    for number in 0..600 {
        write(&store, put("a", &number.to_string())).await;
    }
    for number in [0_u64, 1, 253, 254, 255, 256, 400, 599] {
        let snapshot = store.snapshot_at(number + 2).expect("kept");
        assert_eq!(snapshot.get(b"a").expect("a").value, number.to_string());
    }
    store.compact(300).await.expect("compacts");
    assert_eq!(store.snapshot_at(299).err(), Some(RevisionError::Compacted { requested: 299, oldest: 300 }));
    assert_eq!(store.snapshot_at(300).expect("kept").get(b"a").expect("a").value, "298");
    assert_eq!(store.snapshot_at(700).err(), Some(RevisionError::Future { requested: 700, current: 601 }));
}

#[tokio::test]
async fn history_is_bounded_by_bytes() {
    let store = Store::open(Options { history_bytes: 10_000, ..options(Location::Memory) }).await.expect("opens");
    for _ in 0..100 {
        write(&store, put("a", &"x".repeat(1000))).await;
    }
    std::assert_matches!(store.snapshot_at(50).err(), Some(RevisionError::Compacted { .. }));
    assert!(store.snapshot_at(99).is_ok());
}

#[tokio::test(start_paused = true)]
async fn history_is_bounded_by_age() {
    let clock = Clock::virtual_from("2026-01-01T00:00:00Z".parse().expect("a time"));
    let store = Store::open(Options { clock: clock.clone(), ..options(Location::Memory) }).await.expect("opens");
    let first = write(&store, put("a", "1")).await;
    let second = write(&store, put("a", "2")).await;
    assert!(store.snapshot_at(first).is_ok());
    clock.jump(3601);
    write(&store, put("a", "3")).await;
    assert_eq!(store.snapshot_at(first).err(), Some(RevisionError::Compacted { requested: first, oldest: second }));
    assert_eq!(store.snapshot_at(second).expect("the newest of that time").get(b"a").expect("a").value, "2");
}

#[tokio::test]
async fn a_watch_sees_every_change_once_and_in_order() {
    let store = in_memory().await;
    write(&store, put("a/1", "x")).await;
    let mut watch = store.watch(Bytes::from_static(b"a/"), 1).expect("watches");
    write(&store, put("b/1", "x")).await;
    let last = write(&store, delete("a/1")).await;
    let first = watch.next().await.expect("replayed");
    assert_eq!((first[0].revision, first[0].entry.is_some()), (2, true));
    let second = watch.next().await.expect("live");
    assert_eq!((second[0].revision, second[0].entry.is_some(), second[0].previous.is_some()), (4, false, true));
    assert_eq!(watch.progress(), last);
    let waiting = tokio::time::timeout(Duration::from_millis(20), watch.next()).await;
    assert!(waiting.is_err(), "nothing more happened");
    write(&store, put("b/2", "x")).await;
    let _ = tokio::time::timeout(Duration::from_millis(20), watch.next()).await;
    assert_eq!(watch.progress(), 5, "progress includes changes outside the watched prefix");
}

#[tokio::test]
async fn compaction_fails_old_and_slow_watches() {
    let store = in_memory().await;
    let mut slow = store.watch(Bytes::new(), 1).expect("watches");
    for _ in 0..10 {
        write(&store, put("a", "x")).await;
    }
    store.compact(8).await.expect("compacts");
    assert_eq!(slow.next().await.err(), Some(RevisionError::Slow));
    assert_eq!(store.watch(Bytes::new(), 3).err(), Some(RevisionError::Compacted { requested: 3, oldest: 8 }));
    assert!(store.watch(Bytes::new(), 8).is_ok());
}

#[tokio::test]
async fn a_quiet_watch_is_not_slow() {
    let store = Store::open(Options { history_bytes: 10_000, ..options(Location::Memory) }).await.expect("opens");
    let mut quiet = store.watch(Bytes::from_static(b"/registry/nodes/"), 1).expect("watches");
    let waiting = tokio::time::timeout(Duration::from_millis(5), quiet.next()).await;
    assert!(waiting.is_err(), "nothing happened");
    for _ in 0..100 {
        write(&store, put("/registry/pods/a/b", &"x".repeat(1000))).await;
    }
    let last = write(&store, put("/registry/nodes/a", "x")).await;
    assert_eq!(quiet.next().await.expect("only other prefixes were compacted")[0].revision, last);
    assert_eq!(quiet.progress(), last);
    for _ in 0..100 {
        write(&store, put("/registry/nodes/a", &"x".repeat(1000))).await;
    }
    assert_eq!(quiet.next().await.err(), Some(RevisionError::Slow), "its events were compacted");
}

#[tokio::test]
async fn watch_starts_if_only_other_prefixes_were_compacted() {
    let store = Store::open(Options { history_bytes: 10_000, ..options(Location::Memory) }).await.expect("opens");
    let nodes = Bytes::from_static(b"/registry/nodes/");
    // Compaction of a key prefix is tracked as long as it has a watcher.
    let _known = store.watch(nodes.clone(), 1).expect("watches");
    let before = write(&store, put("/registry/nodes/a", "x")).await;
    for _ in 0..100 {
        write(&store, put("/registry/pods/a/b", &"x".repeat(1000))).await;
    }
    let last = write(&store, put("/registry/nodes/b", "x")).await;
    assert!(store.snapshot_at(before).is_err(), "that revision is compacted");
    let mut late = store.watch(nodes.clone(), before).expect("none of its events are compacted");
    assert_eq!(late.next().await.expect("a change")[0].revision, last);
    let refused = store.watch(nodes, before - 1).err();
    assert!(
        matches!(refused, Some(RevisionError::Compacted { requested: asked, .. }) if asked == before - 1),
        "{refused:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn lease_expires_unless_renewed() {
    let store = in_memory().await;
    let lease = store.grant(Duration::from_secs(10)).await.expect("granted");
    let key = Bytes::from_static(b"a");
    let op = Op::Put { key, value: Bytes::new(), stamp: None, lease };
    write(&store, op).await;
    tokio::time::sleep(Duration::from_secs(8)).await;
    assert!(store.keep_alive(lease).await.expect("asked").is_some());
    tokio::time::sleep(Duration::from_secs(8)).await;
    assert!(store.snapshot().get(b"a").is_some(), "renewed");
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(store.snapshot().get(b"a").is_none(), "ended");
    assert!(store.keep_alive(lease).await.expect("asked").is_none());
}

#[tokio::test]
async fn a_closed_store_refuses_writes() {
    let dir = tempfile::tempdir().expect("a directory");
    for store in [in_memory().await, on_disk(dir.path()).await] {
        store.close().await;
        std::assert_matches!(store.transact(Txn::default()).await, Err(StoreError::Closed));
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_is_released_early() {
    let clock = Clock::virtual_from("2026-01-01T00:00:00Z".parse().expect("a time"));
    let options = Options { clock: clock.clone(), history_bytes: 160_000, ..options(Location::Memory) };
    let store = Store::open(options).await.expect("opens");
    for _ in 0..100 {
        write(&store, put("a", &"x".repeat(1000))).await;
    }
    for (seconds, expected) in [(899, [true, true]), (2, [false, true])] {
        clock.jump(seconds);
        write(&store, put("b", "")).await;
        assert_eq!([100, 101].map(|revision| store.snapshot_at(revision).is_ok()), expected);
    }
}

#[tokio::test]
async fn a_narrow_watch_skips_other_changes_and_outlives_their_compaction() {
    let store = in_memory().await;
    let watch = |prefix: &'static str, interest| store.watch_for(prefix.into(), interest, 1).expect("starts");
    let mut watches = [
        watch("/registry/pods/", Interest::Tag(|value| vec![value], b"mine")),
        watch("/registry/pods/n/a", Interest::Key),
        watch("/registry/pods/n/", Interest::Prefix),
    ];
    let other = || put("/registry/pods/m/a", "other");
    store.compact(write(&store, other()).await).await.expect("compacts");
    // The second round has more changes than a topic lists, so the watchers must scan.
    for count in [1, 300] {
        let mut expected = Vec::new();
        for _ in 0..count {
            expected.push(write(&store, put("/registry/pods/n/a", "mine")).await);
            expected.push(write(&store, delete("/registry/pods/n/a")).await);
        }
        write(&store, other()).await;
        for watch in &mut watches {
            let seen = std::iter::from_fn(|| watch.next().now_or_never());
            assert_eq!(seen.map(|events| events.expect("events")[0].revision).collect::<Vec<_>>(), expected);
            assert_eq!(watch.progress(), store.revision());
        }
    }
    store.compact(write(&store, put("/registry/pods/n/a", "mine")).await).await.expect("compacts");
    for watch in &mut watches {
        assert_eq!(watch.next().await.err(), Some(RevisionError::Slow));
    }
}
