//! The cluster version: the highest one that all servers support.
//!
//! It is a key of the store, and never falls. A server uses a stored format or a peer message only once the cluster
//! has the version that introduced it, so servers can be upgraded one at a time.

use crate::error::OpenError;
use crate::model::{Compare, Op};
use crate::snapshot::Snapshot;

/// The version of a cluster that has recorded none.
pub const FIRST: u32 = 1;
/// The cluster's options are in the store.
pub const CLUSTER_OPTIONS: u32 = 2;
/// The store records the holders of images and the registry's tags, and servers copy the registry's content.
pub const IMAGE_COPIES: u32 = 3;
/// Servers accept the tokens of users, and enforce the revocation list.
pub const REVOCATION: u32 = 3;
/// Servers follow a rotation of the CA.
pub const CA_ROTATION: u32 = 3;
/// Servers send each other their history records.
pub const HISTORY_COPIES: u32 = 3;
/// The cluster can have IPv6 ranges.
pub const DUAL_STACK: u32 = 3;
/// Volumes can be images.
pub const VOLUME_IMAGES: u32 = 3;
/// Servers know the options that extend cluster DNS.
pub const DNS_RULES: u32 = 4;
/// The provisioners leave a claim alone while it waits for an import.
pub const AWAIT_IMPORT: u32 = 4;
/// The highest version that this release supports.
pub const SUPPORTED: u32 = 4;

/// The key that holds the version.
pub const KEY: &str = "/registry/corten/version";

/// Returns the cluster version.
#[must_use]
pub fn of(snapshot: &Snapshot) -> u32 {
    snapshot.get(KEY.as_bytes()).and_then(|entry| str::from_utf8(&entry.value).ok()?.parse().ok()).unwrap_or(FIRST)
}

/// Fails if the cluster may use formats that this release does not know.
pub fn check(snapshot: &Snapshot) -> Result<(), OpenError> {
    match of(snapshot) {
        ..=SUPPORTED => Ok(()),
        found => Err(OpenError::Version { what: "the cluster".to_owned(), found: found.to_string(), known: SUPPORTED }),
    }
}

/// Returns the condition and the write that raise the cluster to `version`, unless it is higher already.
#[must_use]
pub fn raise(snapshot: &Snapshot, version: u32) -> (Compare, Op) {
    let unchanged =
        Compare::ModRevision(KEY.into(), snapshot.get(KEY.as_bytes()).map_or(0, |entry| entry.mod_revision));
    (unchanged, Op::Put { key: KEY.into(), value: version.max(of(snapshot)).to_string().into(), stamp: None, lease: 0 })
}
