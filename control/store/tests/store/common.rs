//! Helpers of all tests.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use corten_base::Clock;
use corten_store::{Directory, Location, Op, Options, Outcome, Store, Txn};

pub(crate) fn options(location: Location) -> Options {
    Options { location, history: Duration::from_secs(3600), history_bytes: 64 << 20, clock: Clock::system() }
}

pub(crate) fn directory(parent: &Path) -> Directory {
    Directory { path: parent.join("store"), key_file: parent.join("keys"), must_exist: false }
}

pub(crate) async fn in_memory() -> Store {
    Store::open(options(Location::Memory)).await.expect("opens")
}

pub(crate) async fn on_disk(parent: &Path) -> Store {
    Store::open(options(Location::Disk(directory(parent)))).await.expect("opens")
}

pub(crate) fn put(key: &str, value: &str) -> Op {
    Op::Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value.as_bytes()),
        stamp: None,
        lease: 0,
    }
}

pub(crate) fn delete(key: &str) -> Op {
    Op::Delete { key: Bytes::copy_from_slice(key.as_bytes()) }
}

pub(crate) async fn write(store: &Store, op: Op) -> u64 {
    match store.transact(Txn { compare: vec![], then: vec![op] }).await.expect("written") {
        Outcome::Committed { revision, .. } | Outcome::Conflict { revision, .. } => revision,
    }
}

pub(crate) fn contents(store: &Store) -> BTreeMap<String, String> {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    store.snapshot().prefix(b"").map(|(key, entry)| (text(key), text(&entry.value))).collect()
}
