//! The stored revocations, and their effect on an authenticated user.

use bytes::Bytes;
use corten_api::status::Status;
use corten_revocation::{Generation, List, Revocation, node_user};
use corten_store::Snapshot;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Authenticator, CREDENTIAL_ID_KEY, peer, user_token};
use crate::identity::Identity;
use crate::storage;

pub(crate) const PREFIX: &str = "/registry/corten-access/v1/revocations/";
/// Keys in a user's `extra`.
const GENERATION_KEY: &str = "corten.dev/credential-generation";
pub(crate) const NODE_NAME_KEY: &str = "authentication.kubernetes.io/node-name";
const NODE_UID_KEY: &str = "authentication.kubernetes.io/node-uid";

pub(crate) fn key(name: &str) -> Bytes {
    format!("{PREFIX}{name}").into()
}

/// Returns the revocation of a name in the store.
#[must_use]
pub fn stored(snapshot: &Snapshot, name: &str) -> Option<Revocation> {
    serde_json::from_slice(&snapshot.get(&key(name))?.value).ok()
}

pub(crate) fn all_stored(snapshot: &Snapshot) -> List {
    records(snapshot, PREFIX).collect()
}

/// Returns the JSON values below a prefix, by the rest of their keys.
pub(super) fn records<T: DeserializeOwned>(
    snapshot: &Snapshot,
    prefix: &'static str,
) -> impl Iterator<Item = (String, T)> {
    snapshot.prefix(prefix.as_bytes()).filter_map(move |(key, entry)| {
        Some((str::from_utf8(&key[prefix.len()..]).ok()?.to_owned(), serde_json::from_slice(&entry.value).ok()?))
    })
}

pub(super) fn set_generation(user: &mut Identity, generation: Option<Generation>) {
    user.extra.extend(generation.map(|generation| (GENERATION_KEY.to_owned(), vec![generation.to_string()])));
}

impl Authenticator {
    /// Returns the latest revocation of a name. The store is ahead of the process's list just after a commit, and behind
    /// it after a restore or without a quorum.
    pub(crate) fn revocation(&self, name: &str) -> Option<Revocation> {
        stored(&self.storage.snapshot(), name).max(self.revocations.get(name))
    }

    /// Fails if the credential that authenticated this user is revoked.
    pub(crate) fn check_revocation(&self, user: &Identity) -> Result<(), Status> {
        let own = self.revocation(&user.name).filter(|revocation| is_revoked(user, revocation));
        let Some(Revocation { time, .. }) = own.or_else(|| self.node_revocation(user)) else { return Ok(()) };
        let message = format!("this credential of user {} was revoked at {time:.0}", user.name);
        Err(Status::failure(401, "Unauthorized", message))
    }

    /// A removed node has the tokens of its pods, which exist for a while longer.
    fn node_revocation(&self, user: &Identity) -> Option<Revocation> {
        let name = user.first_extra(NODE_NAME_KEY)?;
        let revocation = self.revocation(&node_user(name))?;
        let node = storage::find::<Value>(&self.storage.snapshot(), "minions", None, name).ok().flatten();
        node.is_none_or(|node| node["metadata"]["uid"].as_str() != user.first_extra(NODE_UID_KEY)).then_some(revocation)
    }
}

fn is_revoked(user: &Identity, revocation: &Revocation) -> bool {
    let id = user.first_extra(CREDENTIAL_ID_KEY).unwrap_or_default();
    if id.starts_with(peer::ID_PREFIX) || id.starts_with(user_token::ID_PREFIX) {
        revocation.covers(user.first_extra(GENERATION_KEY).and_then(|text| text.to_owned().try_into().ok()))
    } else {
        !revocation.allows_id_tokens
    }
}
