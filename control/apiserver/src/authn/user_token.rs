//! The tokens of `corten user`: `corten-user.NAME.SECRET`. The store has only their hashes, under a prefix that the API
//! can neither read nor write.

use std::time::Duration;

use corten_api::status::Status;
use corten_base::{Random, Timestamp};
use corten_revocation::{Generation, Revocation};
use corten_store::{Record, Snapshot};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{Authenticator, CREDENTIAL_ID_KEY, origin, revocation};
use crate::identity::Identity;
use crate::storage;

/// The users by name.
pub(crate) static STORED_USERS: Record<StoredUser> = Record::new("the users", "/registry/corten-access/v1/users/", 1);
const TOKEN_PREFIX: &str = "corten-user.";
/// The start of a credential ID, which the token's hash follows.
pub(super) const ID_PREFIX: &str = "TokenSHA256=";
const MAX_WARNING_PERIOD: Duration = Duration::from_hours(30 * 24);
/// A token with a shorter lifetime is meant to expire, and causes no finding.
const MIN_REPORTED_LIFETIME: Duration = Duration::from_hours(14 * 24);
const MAX_REPORTED: usize = 10;

/// A user.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct StoredUser {
    /// The namespace of its kubeconfig's context.
    pub(crate) namespace: Option<String>,
    /// Oldest first. Those that have ended stay, so that their holders learn why.
    pub(crate) tokens: Vec<Token>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Token {
    sha256: String,
    /// The generations of its [`revocations`] when it was issued.
    #[serde(default, alias = "generation", deserialize_with = "origin::one_or_many")]
    #[schemars(with = "Vec<String>")]
    pub(crate) generations: Vec<Generation>,
    issued: Timestamp,
    pub(crate) expires: Timestamp,
}

impl StoredUser {
    pub(crate) fn find(snapshot: &Snapshot, name: &str) -> Result<Option<Self>, Status> {
        STORED_USERS.named(name).read(snapshot).map_err(storage::unavailable)
    }

    /// Returns the users whose records are readable.
    pub(crate) fn all(snapshot: &Snapshot) -> impl Iterator<Item = (String, Self)> {
        STORED_USERS.all(snapshot).filter_map(|(name, user)| Some((name.to_owned(), user.ok()?)))
    }

    /// Returns the token that expires last, of those that are not revoked.
    pub(crate) fn last_token(&self, revocations: &[Revocation]) -> Option<&Token> {
        self.tokens.iter().filter(|token| !token.is_revoked(revocations)).max_by_key(|token| token.expires)
    }
}

impl Token {
    /// Returns a secret and its stored form.
    pub(crate) fn generate(name: &str, issued: Timestamp, expires: Timestamp, random: &Random) -> (String, Self) {
        let secret = format!("{TOKEN_PREFIX}{name}.{}", hex::encode([random.bytes16(), random.bytes16()].concat()));
        let sha256 = hex::encode(Sha256::digest(&secret));
        (secret, Self { sha256, generations: Vec::new(), issued, expires })
    }

    pub(crate) fn is_revoked(&self, revocations: &[Revocation]) -> bool {
        revocations.iter().any(|revocation| !self.generations.contains(&revocation.generation))
    }

    pub(crate) fn expires_soon(&self, now: Timestamp) -> bool {
        now < self.expires && self.expires <= now + MAX_WARNING_PERIOD.min(self.lifetime() / 5)
    }

    fn lifetime(&self) -> Duration {
        self.expires.duration_since(self.issued).unsigned_abs()
    }
}

/// Returns the revocations that apply to the tokens of a user.
pub(crate) fn revocations(user: &str, find: impl Fn(&str) -> Option<Revocation>) -> Vec<Revocation> {
    find(user).into_iter().chain(find(&revocation::tokens_name(user))).collect()
}

/// Returns the user name and the hash of a token of this form.
pub(crate) fn parse(token: &str) -> Option<(&str, String)> {
    let (name, _) = token.strip_prefix(TOKEN_PREFIX)?.rsplit_once('.')?;
    Some((name, hex::encode(Sha256::digest(token))))
}

/// Returns the users whose last token expires soon, earliest first.
#[must_use]
pub fn expiring_users(snapshot: &Snapshot, now: Timestamp) -> Vec<(String, Timestamp)> {
    let expiring = StoredUser::all(snapshot).filter_map(|(name, record)| {
        let token = record.last_token(&revocations(&name, |name| revocation::stored(snapshot, name)))?;
        (token.expires_soon(now) && token.lifetime() >= MIN_REPORTED_LIFETIME).then_some((name, token.expires))
    });
    let mut users: Vec<_> = expiring.collect();
    users.sort_by_key(|(_, expires)| *expires);
    users.truncate(MAX_REPORTED);
    users
}

impl Authenticator {
    /// Returns the user of a token, and the Unix time at which it expires.
    pub(super) fn token_user(&self, name: &str, sha256: &str) -> Result<(Identity, i64), Status> {
        let token = self.find_token(name, sha256).ok_or_else(Status::unauthorized)?;
        let mut user = Identity::new(name, &[]);
        user.extra.insert(CREDENTIAL_ID_KEY.to_owned(), vec![format!("{ID_PREFIX}{sha256}")]);
        revocation::set_generations(&mut user, &token.generations);
        origin::set_requesters(&mut user, &[revocation::tokens_name(name)]);
        self.check_revocation(&user)?;
        if token.expires <= self.storage.clock().now() {
            return Err(Status::failure(401, "Unauthorized", describe_expiry(name, "expired", &token)));
        }
        Ok((user, token.expires.as_second()))
    }

    /// Returns a warning if the user's token expires soon.
    pub(crate) fn token_warning(&self, user: &Identity) -> Option<String> {
        let token = self.find_token(&user.name, user.first_extra(CREDENTIAL_ID_KEY)?.strip_prefix(ID_PREFIX)?)?;
        token.expires_soon(self.storage.clock().now()).then(|| describe_expiry(&user.name, "expires", &token))
    }

    fn find_token(&self, name: &str, sha256: &str) -> Option<Token> {
        StoredUser::find(&self.storage.snapshot(), name).ok()??.tokens.into_iter().find(|token| token.sha256 == sha256)
    }
}

fn describe_expiry(name: &str, verb: &str, Token { expires, .. }: &Token) -> String {
    format!("the credential of user {name} {verb} at {expires:.0}; ask an administrator for `corten user renew {name}`")
}
