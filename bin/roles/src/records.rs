//! Reads and watches Corten's own keys in the store.

use corten_store::{Entry, Snapshot, Store, cluster_version};

/// Returns the entries below a prefix, by the rest of their keys.
pub(crate) fn below<'a>(snapshot: &'a Snapshot, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a Entry)> {
    let entries = snapshot.prefix(prefix.as_bytes());
    entries.filter_map(|(key, entry)| Some((str::from_utf8(&key[prefix.len()..]).ok()?, entry)))
}

/// Returns once a key with this prefix has changed after `revision`, or may have.
pub(crate) async fn changed(store: &Store, prefix: &str, revision: u64) {
    if let Ok(mut watch) = store.watch(prefix.to_owned().into(), revision) {
        let _ = watch.next().await;
    }
}

/// Returns once the cluster has at least this version.
pub(crate) async fn wait_for_version(store: &Store, version: u32) {
    loop {
        let revision = store.revision();
        if cluster_version::of(&store.snapshot()) >= version {
            return;
        }
        changed(store, cluster_version::KEY, revision).await;
    }
}
