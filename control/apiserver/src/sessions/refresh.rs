//! Replaces the expired ID token of a session.
//!
//! The refresh token is stored encrypted with the session's token, which only the browser has.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use corten_api::status::Status;
use corten_store::Txn;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hmac;

use super::record::{self, Session};
use super::{Grant, Sessions, find};
use crate::authn::{Authenticator, Credential};
use crate::storage;

pub(super) fn is_due(record: &Session, now: i64) -> bool {
    record.refresh.is_some()
        && matches!(&record.grant.credential, Credential::IdToken { claims } if claims.expires() <= now)
}

impl Sessions {
    /// Returns the session's new grant.
    pub(super) async fn refresh(&self, token: &str) -> Result<Grant, Status> {
        let turn = self.refreshing.lock(token).await;
        let (authenticator, token) = (self.authenticator.clone(), token.to_owned());
        // The new refresh token must be stored even if the client leaves.
        let task = tokio::spawn(async move {
            let _turn = turn;
            refresh(&authenticator, &token).await
        });
        task.await.map_err(Status::internal)?
    }
}

async fn refresh(Authenticator { storage, oidc, .. }: &Authenticator, token: &str) -> Result<Grant, Status> {
    // Another request or server may just have done it.
    let read = async || {
        storage.store().read_barrier().await.map_err(storage::unavailable)?;
        find(storage, token).ok_or_else(Status::unauthorized)
    };
    let (mut record, revision) = read().await?;
    let (Credential::IdToken { claims }, Some(sealed), true) =
        (&record.grant.credential, &record.refresh, is_due(&record, storage.clock().now().as_second()))
    else {
        return Ok(record.grant);
    };
    let (oidc, current) = oidc.interactive().zip(open(sealed, token)).ok_or_else(Status::unauthorized)?;
    match oidc.refresh(claims, &current).await {
        Ok((credential, next)) => {
            record.grant.credential = credential;
            record.refresh = seal(&next.unwrap_or(current), token, storage.random().bytes16());
        }
        Err(refusal) if refusal.code == 401 => record.refresh = None,
        Err(outage) => return Err(outage),
    }
    let unchanged = record::of(token).is_at(revision);
    storage.transact(Txn { compare: vec![unchanged], then: vec![record.put(token)?] }).await?;
    Ok(read().await?.0.grant)
}

pub(super) fn seal(refresh_token: &str, session_token: &str, salt: [u8; 16]) -> Option<String> {
    let mut bytes = refresh_token.as_bytes().to_vec();
    let (key, nonce) = derive(session_token, &salt)?;
    key.seal_in_place_append_tag(nonce, Aad::empty(), &mut bytes).ok()?;
    Some(URL_SAFE_NO_PAD.encode([&salt[..], &bytes].concat()))
}

fn open(sealed: &str, session_token: &str) -> Option<String> {
    let mut bytes = URL_SAFE_NO_PAD.decode(sealed).ok()?;
    let (salt, encrypted) = bytes.split_first_chunk_mut()?;
    let (key, nonce) = derive(session_token, salt)?;
    String::from_utf8(key.open_in_place(nonce, Aad::empty(), encrypted).ok()?.to_vec()).ok()
}

/// Each key encrypts one value, so the nonce can be constant. The session's token is not the HMAC key, because a long
/// key is replaced by its SHA-256, which the store has.
fn derive(session_token: &str, salt: &[u8; 16]) -> Option<(LessSafeKey, Nonce)> {
    let key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, salt), session_token.as_bytes());
    Some((LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key.as_ref()).ok()?), Nonce::assume_unique_for_key([0; 12])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_session_token_opens_a_refresh_token() {
        let sealed = seal("refresh", "session", [7; 16]).unwrap();
        assert_eq!([open(&sealed, "session"), open(&sealed, "other")], [Some("refresh".to_owned()), None]);
    }
}
