//! The stored form of sign-in codes and sessions, and the limits on their number.
//!
//! The key of a record holds the SHA-256 of its secret. No kind is stored under its prefix, because the storage of a
//! custom kind begins with a group, which has a dot. So the API can neither read nor write a record.

use bytes::Bytes;
use corten_api::status::Status;
use corten_store::{Op, Record};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::Grant;

pub(crate) static SESSIONS: Record<Session> = Record::new("the dashboard's sessions", "/registry/dashboard/", VERSION);
pub(super) const VERSION: u32 = 1;
const MAX_RECORD_BYTES: usize = 32 << 10;
/// Maximum number of codes and sessions of one user. A new code replaces the one that expires first.
const MAX_PER_USER: usize = 32;
/// Maximum number of codes and sessions in the cluster.
pub(super) const MAX_TOTAL: usize = 1024;
/// An external etcd limits the size of a transaction.
const MAX_DELETIONS: usize = 64;

/// A sign-in code or a session.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Session {
    pub(super) version: u32,
    #[serde(flatten)]
    pub(super) lifetime: Lifetime,
    pub(super) grant: Grant,
    /// The number of CAs that its server had retired. A grant does not show which keys verified its credential.
    #[serde(default)]
    pub(super) retired_cas: usize,
    /// The provider's refresh token, encrypted with the session's token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) refresh: Option<String>,
}

impl Session {
    /// Returns the operation that stores it.
    pub(super) fn put(&self, secret: &str) -> Result<Op, Status> {
        if serde_json::to_vec(self).map_err(Status::internal)?.len() > MAX_RECORD_BYTES {
            return Err(Status::bad_request(format!(
                "the user's name, groups and extras exceed {MAX_RECORD_BYTES} bytes"
            )));
        }
        Ok(of(secret).put(self))
    }
}

/// The fields that every version of a record has.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(super) struct Lifetime {
    /// The name of the user whose credential created the record.
    pub(super) owner: String,
    /// Unix time.
    pub(super) expires: i64,
}

/// Returns the record of a secret.
pub(super) fn of(secret: &str) -> Record<Session> {
    SESSIONS.named(&hex::encode(Sha256::digest(secret)))
}

/// The records to delete when a code is created.
pub(super) struct Cleanup {
    pub(super) delete: Vec<Bytes>,
    /// Whether the cluster has no room for the code even then.
    pub(super) is_full: bool,
}

pub(super) fn plan_cleanup(mut records: Vec<(Bytes, Lifetime)>, owner: &str, now: i64) -> Cleanup {
    records.sort_by_key(|(_, lifetime)| lifetime.expires);
    let (expired, live) = records.split_at(records.partition_point(|(_, lifetime)| lifetime.expires <= now));
    let owned: Vec<_> = live.iter().filter(|(_, lifetime)| lifetime.owner == owner).collect();
    let replaced = (owned.len() + 1).saturating_sub(MAX_PER_USER);
    let delete = owned.into_iter().take(replaced).chain(expired).take(MAX_DELETIONS).map(|(key, _)| key.clone());
    Cleanup { delete: delete.collect(), is_full: live.len() - replaced >= MAX_TOTAL }
}
