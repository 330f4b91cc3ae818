//! Observes which clients use the old keys while a rotation of the CA accepts both.

use std::collections::BTreeMap;
use std::net::IpAddr;

use corten_pki::{API_SERVER_USER, ClusterCa, KeyPhase, Pki};
use http::HeaderMap;
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::Server;
use crate::authn::tokens;
use crate::identity::{Identity, parse_account_name};

/// The clients that wait to be taken. Those with new credentials may fill only half.
const MAX_PENDING: usize = 2048;
const MAX_USER_BYTES: usize = 128;

/// A client whose credential depends on the cluster's keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all = "camelCase")]
#[expect(missing_docs, reason = "the names of the fields suffice")]
pub enum KeyUser {
    /// A pod, with its projected token.
    Pod { namespace: String, name: String, uid: String },
    /// The holder of another service account token.
    Token { user: String, address: IpAddr },
    /// The holder of a client certificate.
    Certificate { user: String, address: IpAddr },
}

/// A request extension: whether the connection's client certificate is of the old CA.
#[derive(Clone, Copy)]
pub(super) struct HasOldCertificate(bool);

pub(super) struct KeyUses {
    new_ca: ClusterCa,
    /// Whether each client's last credential was an old one.
    pending: Mutex<BTreeMap<KeyUser, bool>>,
    added: Notify,
}

impl KeyUses {
    /// Returns `None` unless the server signs with new keys and still accepts the old ones.
    pub(super) fn new(pki: &Pki) -> Option<Self> {
        (pki.rotation()?.position().1 == KeyPhase::Issue).then(|| Self {
            new_ca: pki.node().ca().clone(),
            pending: Mutex::default(),
            added: Notify::new(),
        })
    }
}

impl Server {
    /// Waits for requests during a rotation. Returns their clients, with whether the last credential was an old one.
    pub async fn take_key_uses(&self) -> BTreeMap<KeyUser, bool> {
        let Some(uses) = &self.key_uses else { return std::future::pending().await };
        uses.added.notified().await;
        std::mem::take(&mut *uses.pending.lock())
    }

    /// Whether a token names the old service account key of a rotation that signs with the new one.
    #[must_use]
    pub fn is_old_token(&self, token: &str) -> bool {
        self.key_uses.is_some() && self.handlers.authenticator.tokens.names_other_key(token) == Some(true)
    }

    pub(super) fn classify_certificate(&self, chain: Option<&[CertificateDer<'_>]>) -> Option<HasOldCertificate> {
        Some(HasOldCertificate(!self.key_uses.as_ref()?.new_ca.has_signed(chain?.first()?)))
    }

    /// Notes the credential of an authenticated request. Nodes and servers report their progress themselves.
    pub(super) fn observe_key_use<B>(&self, user: Option<&Identity>, address: IpAddr, request: &http::Request<B>) {
        let Some((uses, user)) = self.key_uses.as_ref().zip(user) else { return };
        if user.name.starts_with("system:node:") || user.name == API_SERVER_USER {
            return;
        }
        let name = user.name[..user.name.floor_char_boundary(MAX_USER_BYTES)].to_owned();
        let (client, is_old) = match (request.extensions().get(), self.has_old_token(request.headers())) {
            (Some(HasOldCertificate(is_old)), _) => (KeyUser::Certificate { user: name, address }, *is_old),
            (None, Some(is_old)) => (pod(user).unwrap_or(KeyUser::Token { user: name, address }), is_old),
            (None, None) => return,
        };
        let mut pending = uses.pending.lock();
        if pending.len() < if is_old { MAX_PENDING } else { MAX_PENDING / 2 } {
            pending.insert(client, is_old);
        }
        uses.added.notify_one();
    }

    fn has_old_token(&self, headers: &HeaderMap) -> Option<bool> {
        tokens(headers).ok()?.iter().find_map(|token| self.handlers.authenticator.tokens.names_other_key(token))
    }
}

fn pod(user: &Identity) -> Option<KeyUser> {
    let extra = |key: &str| user.extra.get(&format!("authentication.kubernetes.io/{key}"))?.first().cloned();
    let (namespace, _) = parse_account_name(&user.name)?;
    Some(KeyUser::Pod { namespace: namespace.to_owned(), name: extra("pod-name")?, uid: extra("pod-uid")? })
}
