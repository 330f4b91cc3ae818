//! Dashboard sign-in: one-time codes, and the sessions for which they are exchanged.
//!
//! Invariant: a session never has more rights or a longer life than the credential that created its code. Each request
//! verifies that credential again, and the permission to impersonate if it was used. Only the provider can extend an
//! ID token.

mod record;
mod refresh;

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use corten_api::status::Status;
use corten_base::{KeyedMutex, Timestamp};
use corten_store::{Op, Outcome, Revision, Txn};
use http::HeaderMap;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::authn::jwt::ISSUER;
use crate::authn::{self, Authenticator, Bearer, Credential};
use crate::authz::{Authorizer, impersonate};
use crate::identity::{IMPERSONATOR_KEY, Identity};
use crate::storage::Storage;
use crate::{audit, storage};
pub(crate) use record::SESSIONS;
use record::{Lifetime, Session};

/// The path at which a POST creates a code.
pub(crate) const CODE_PATH: &str = corten_admin_api::routes::DASHBOARD.path();
const CODE_PREFIX: &str = "corten-code.";
const TOKEN_PREFIX: &str = "corten-session.";
const CODE_SECONDS: i64 = 5 * 60;
const SESSION_SECONDS: i64 = 12 * 60 * 60;

/// The source of a session's identity. As a request extension, it allows the request to create a code.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Grant {
    credential: Credential,
    /// The user of the impersonation headers.
    impersonated: Option<Identity>,
}

impl Grant {
    /// Returns `None` if the impersonation headers are invalid.
    pub(crate) fn new(credential: Credential, headers: &HeaderMap) -> Option<Self> {
        Some(Self { credential, impersonated: impersonate::parse_headers(headers).ok()? })
    }
}

/// A new code or session token.
pub(crate) struct Issued {
    pub(crate) secret: String,
    pub(crate) expires: Timestamp,
    pub(crate) user: String,
}

/// Creates, verifies and ends sessions.
pub(crate) struct Sessions {
    authenticator: Authenticator,
    authorizer: Arc<Authorizer>,
    retired_cas: usize,
    /// Held while a code is created, so that concurrent requests to this server observe the limits.
    creating: tokio::sync::Mutex<()>,
    /// Held while a session is refreshed, because a provider may accept each refresh token only once.
    refreshing: KeyedMutex,
}

/// Returns the session token of a request, if it has one.
pub(crate) fn token(headers: &HeaderMap) -> Option<String> {
    authn::tokens(headers).ok()?.into_iter().find(|token| is_token(token))
}

/// Whether a bearer token has the form of a session token.
pub(crate) fn is_token(token: &str) -> bool {
    token.starts_with(TOKEN_PREFIX)
}

impl Sessions {
    pub(crate) fn new(authenticator: Authenticator, authorizer: Arc<Authorizer>, retired_cas: usize) -> Self {
        Self {
            authenticator,
            authorizer,
            retired_cas,
            creating: tokio::sync::Mutex::default(),
            refreshing: KeyedMutex::default(),
        }
    }

    /// Creates a code.
    pub(crate) async fn create_code(&self, grant: &Grant) -> Result<Issued, Status> {
        let storage = &self.authenticator.storage;
        let _creating = self.creating.lock().await;
        storage.store().read_barrier().await.map_err(storage::unavailable)?;
        let (owner, _) = self.authenticator.verify(&grant.credential).ok_or_else(Status::unauthorized)?;
        let (code, put) = self.issue(grant, CODE_PREFIX, CODE_SECONDS, None)?;
        let lifetime = |value: &Bytes| serde_json::from_slice::<Lifetime>(value).unwrap_or_default();
        let records = {
            let snapshot = storage.snapshot();
            let all = snapshot.prefix(SESSIONS.key().as_bytes());
            all.map(|(key, entry)| (key.clone(), lifetime(&entry.value))).collect()
        };
        let cleanup = record::plan_cleanup(records, &owner.name, self.now());
        // Other users must not be able to lock out the administrators.
        if cleanup.is_full && !owner.is_in("system:masters") {
            let message = format!("the cluster has {} dashboard sessions; sign in with a token", record::MAX_TOTAL);
            return Err(Status::failure(429, "TooManyRequests", message));
        }
        let then = cleanup.delete.into_iter().map(|key| Op::Delete { key }).chain([put]).collect();
        storage.transact(Txn { compare: Vec::new(), then }).await?;
        Ok(code)
    }

    /// Exchanges a code for a session, once. With a refresh token, the session outlasts its ID token.
    pub(crate) async fn redeem(&self, code: &str, refresh_token: Option<&str>) -> Result<Issued, Status> {
        let invalid = || {
            let message = "the sign-in link has expired or was already used; run `corten dashboard` for a new one";
            Status::failure(401, "Unauthorized", message)
        };
        let storage = &self.authenticator.storage;
        storage.store().read_barrier().await.map_err(storage::unavailable)?;
        let (record, revision) = self.find(code).filter(|_| code.starts_with(CODE_PREFIX)).ok_or_else(invalid)?;
        let (session, put) =
            self.issue(&record.grant, TOKEN_PREFIX, SESSION_SECONDS, refresh_token).map_err(|_| invalid())?;
        let code = record::of(code);
        match storage.transact(Txn { compare: vec![code.is_at(revision)], then: vec![code.delete(), put] }).await? {
            Outcome::Committed { .. } => {
                audit::annotate("corten.dev/signed-in-user", &session.user);
                Ok(session)
            }
            Outcome::Conflict { .. } => Err(invalid()),
        }
    }

    /// Ends a session, if it exists.
    pub(crate) async fn end(&self, token: &str) -> Result<(), Status> {
        let (storage, session) = (&self.authenticator.storage, record::of(token));
        if session.exists(&storage.snapshot()) {
            storage.transact(Txn { compare: Vec::new(), then: vec![session.delete()] }).await?;
        }
        Ok(())
    }

    /// Returns the user of a request with a session token.
    pub(crate) async fn authenticate(&self, token: &str, headers: &HeaderMap) -> Result<Identity, Status> {
        let mut found = self.find(token);
        // The session may have begun on another server, and not every request passes the read barrier.
        if found.is_none() {
            self.authenticator.storage.store().read_barrier().await.map_err(storage::unavailable)?;
            found = self.find(token);
        }
        let (record, _) = found.ok_or_else(Status::unauthorized)?;
        let grant = if refresh::is_due(&record, self.now()) { self.refresh(token).await? } else { record.grant };
        if grant.impersonated.is_some() && impersonate::parse_headers(headers)?.is_some() {
            return Err(Status::failure(403, "Forbidden", "an impersonated session cannot impersonate another user"));
        }
        self.resolve(&grant).map(|resolved| resolved.user).map_err(|_| Status::unauthorized())
    }

    /// Authenticates a session token for a TokenReview. Impersonation is valid only at the API server, so an
    /// impersonated session is rejected.
    pub(crate) fn review(&self, token: &str, audiences: &[String]) -> Result<Bearer, String> {
        let is_for_this_server = audiences.is_empty() || audiences.iter().any(|audience| audience == ISSUER);
        let found = self.find(token).filter(|(record, _)| is_for_this_server && record.grant.impersonated.is_none());
        let resolved = found.and_then(|(record, _)| self.resolve(&record.grant).ok()).ok_or("invalid bearer token")?;
        Ok(Bearer { user: resolved.user, audiences: vec![ISSUER.to_owned()] })
    }

    fn find(&self, secret: &str) -> Option<(Session, Revision)> {
        find(&self.authenticator.storage, secret).filter(|(record, _)| record.retired_cas >= self.retired_cas)
    }

    fn resolve(&self, grant: &Grant) -> Result<Resolved, Status> {
        let (real, expires) = self.authenticator.verify(&grant.credential).ok_or_else(Status::unauthorized)?;
        let Some(requested) = &grant.impersonated else {
            return Ok(Resolved { owner: real.name.clone(), user: real, expires });
        };
        let mut user = impersonate::unconstrained(&self.authorizer, &real, requested.clone())?;
        user.extra.insert(IMPERSONATOR_KEY.to_owned(), vec![real.name.clone()]);
        authn::origin::set_requesters(&mut user, authn::origin::recorded_requesters(&real));
        Ok(Resolved { user, owner: real.name, expires })
    }

    /// Generates a secret, and the operation that stores its record.
    fn issue(
        &self,
        grant: &Grant,
        prefix: &str,
        seconds: i64,
        refresh_token: Option<&str>,
    ) -> Result<(Issued, Op), Status> {
        let Resolved { user, owner, expires } = self.resolve(grant)?;
        let random = self.authenticator.storage.random();
        let secret = format!("{prefix}{}", URL_SAFE_NO_PAD.encode([random.bytes16(), random.bytes16()].concat()));
        let refresh = refresh_token.and_then(|token| refresh::seal(token, &secret, random.bytes16()));
        let expires = if refresh.is_some() { i64::MAX } else { expires }.min(self.now() + seconds);
        let lifetime = Lifetime { owner, expires };
        let put = Session {
            version: record::VERSION,
            lifetime,
            grant: grant.clone(),
            retired_cas: self.retired_cas,
            refresh,
        }
        .put(&secret)?;
        let expires = Timestamp::from_second(expires).map_err(Status::internal)?;
        Ok((Issued { secret, expires, user: user.name }, put))
    }

    fn now(&self) -> i64 {
        self.authenticator.storage.clock().now().as_second()
    }
}

/// Returns the unexpired record of a secret, and its revision. An unreadable one signs nobody in.
fn find(storage: &Storage, secret: &str) -> Option<(Session, Revision)> {
    let (snapshot, record) = (storage.snapshot(), record::of(secret));
    let session = record.read(&snapshot).ok()??;
    (session.version == record::VERSION && storage.clock().now().as_second() < session.lifetime.expires)
        .then(|| (session, record.revision(&snapshot)))
}

/// A grant that is still valid.
struct Resolved {
    user: Identity,
    /// The name of the credential's user.
    owner: String,
    /// When the credential expires.
    expires: i64,
}
