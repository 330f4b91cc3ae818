//! The stored revocations, and their effect on an authenticated user.

use corten_api::status::Status;
use corten_revocation::{Generation, List, Revocation};
use corten_store::{Record, Snapshot};

use super::{Authenticator, CREDENTIAL_ID_KEY, origin, peer, user_token};
use crate::identity::Identity;
use crate::storage;

/// The revocations by name.
pub(crate) static REVOKED: Record<Revocation> = Record::new("the revocations", corten_store::REVOCATIONS_PREFIX, 1);
/// A key in a user's `extra`.
const GENERATION_KEY: &str = "corten.dev/credential-generation";
const TOKENS_PREFIX: &str = "system:user-tokens:";

/// Returns the name whose revocation ends a user's tokens from `corten user`, and whatever was obtained with them. It
/// spares the certificates and ID tokens of the user's name, which may be another person's.
pub(crate) fn tokens_name(user: &str) -> String {
    format!("{TOKENS_PREFIX}{user}")
}

/// Returns the revocation of a name in the store, if there is a readable one.
#[must_use]
pub fn stored(snapshot: &Snapshot, name: &str) -> Option<Revocation> {
    REVOKED.named(name).read(snapshot).ok().flatten()
}

/// Returns the readable revocations. [`Authenticator::check_revocation`] refuses the names of the others.
pub(crate) fn all_stored(snapshot: &Snapshot) -> List {
    REVOKED.all(snapshot).filter_map(|(name, revocation)| Some((name.to_owned(), revocation.ok()?))).collect()
}

/// Whether a name belongs to the cluster itself, and not to a person.
pub(crate) fn is_component(name: &str) -> bool {
    name.starts_with("system:") || [corten_pki::API_SERVER_USER, corten_pki::FRONT_PROXY_CLIENT].contains(&name)
}

pub(super) fn set_generations(user: &mut Identity, generations: &[Generation]) {
    if !generations.is_empty() {
        user.extra.insert(GENERATION_KEY.to_owned(), generations.iter().map(ToString::to_string).collect());
    }
}

impl Authenticator {
    /// Returns the latest revocation of a name. The store is ahead of the process's list just after a commit, and behind
    /// it after a restore or without a quorum.
    pub(crate) fn revocation(&self, name: &str) -> Option<Revocation> {
        stored(&self.storage.snapshot(), name).max(self.revocations.get(name))
    }

    /// Fails if the credential that authenticated this user is revoked, or may be because a revocation is unreadable.
    pub(crate) fn check_revocation(&self, user: &Identity) -> Result<(), Status> {
        let latest = |name: &str| {
            let stored = REVOKED.named(name).read(&self.storage.snapshot()).map_err(storage::unavailable);
            stored.map(|stored| stored.max(self.revocations.get(name)))
        };
        let refuse = |Revocation { time, .. }, cause: &str| {
            let message = format!("this credential of user {} was revoked at {time:.0}{cause}", user.name);
            Err(Status::failure(401, "Unauthorized", message))
        };
        if let Some(own) = latest(&user.name)?.filter(|revocation| is_revoked(user, revocation)) {
            return refuse(own, "");
        }
        for name in origin::names_of(user) {
            if let Some(other) = latest(&name)?.filter(|revocation| predates(user, revocation)) {
                let name = name.strip_prefix(TOKENS_PREFIX).unwrap_or(&name);
                let cause = if name == user.name { String::new() } else { format!(", with those of {name}") };
                return refuse(other, &cause);
            }
        }
        Ok(())
    }
}

fn predates(user: &Identity, revocation: &Revocation) -> bool {
    user.extra.get(GENERATION_KEY).is_none_or(|carried| !carried.contains(&revocation.generation.to_string()))
}

fn is_revoked(user: &Identity, revocation: &Revocation) -> bool {
    let id = user.first_extra(CREDENTIAL_ID_KEY).unwrap_or_default();
    if id.starts_with(peer::ID_PREFIX) || id.starts_with(user_token::ID_PREFIX) {
        predates(user, revocation)
    } else {
        !revocation.allows_id_tokens
    }
}
