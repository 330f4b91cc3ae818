//! Reads Kubernetes objects from a snapshot of the store, for a decision that needs them at the revision of a record.

use corten_api::Typed;
use corten_store::Snapshot;

/// The prefix of Secrets, which are encrypted in an external etcd.
pub const SECRETS_PREFIX: &str = "/registry/secrets/";
/// The prefix of Nodes.
pub const NODES_PREFIX: &str = "/registry/minions/";

/// Returns the object with this key.
#[must_use]
pub fn object<T: Typed>(snapshot: &Snapshot, key: &str) -> Option<T> {
    T::from_json(&snapshot.get(key.as_bytes())?.value).ok()
}

/// Returns the objects below a prefix, by the rest of their keys.
pub fn objects<'a, T: Typed>(snapshot: &'a Snapshot, prefix: &'a str) -> impl Iterator<Item = (&'a str, T)> {
    snapshot.below(prefix).filter_map(|(key, entry)| Some((key, T::from_json(&entry.value).ok()?)))
}
