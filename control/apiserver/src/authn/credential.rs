//! References to credentials. They hold no secret, so they can be stored, and verified again later.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corten_api::bootstrap_token::{self as bootstrap, BootstrapToken};
use corten_base::Timestamp;
use http::HeaderMap;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::jwt::Claims;
use super::{Authenticator, Peer, token, tokens, user_token};
use crate::identity::Identity;
use crate::storage;

/// A credential that authenticated a request.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "type", rename_all = "camelCase")]
pub(crate) enum Credential {
    /// Root's access to the control socket. Its sessions end with the copies of `admin.conf`.
    ControlSocket {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schemars(with = "Option<String>")]
        generation: Option<corten_revocation::Generation>,
    },
    /// A client certificate.
    Certificate { user: Identity, expires: i64 },
    /// A token of `corten user`.
    UserToken { name: String, sha256: String },
    /// A service account token that is bound to objects.
    BoundToken { claims: Box<Claims> },
    /// A legacy service account token or a bootstrap token, which is valid while a Secret contains it.
    SecretToken { namespace: String, name: String, sha256: String },
    /// An ID token of the OpenID provider.
    IdToken {
        #[schemars(with = "Value")]
        claims: corten_oidc::Claims,
    },
}

impl Authenticator {
    /// Returns the credential that [`Self::authenticate`] accepts for a request.
    pub(crate) fn credential(&self, peer: &Peer, headers: &HeaderMap) -> Option<Credential> {
        let now = self.storage.clock().now();
        if let Some(user) = peer.user(&*self.verifier, now.as_second()) {
            return Some(Credential::Certificate { user, expires: peer.valid_until()? });
        }
        let token = tokens(headers).ok()?.into_iter().find(|token| self.bearer(token, &[]).is_ok())?;
        if let Some((name, sha256)) = user_token::parse(&token) {
            return Some(Credential::UserToken { name: name.to_owned(), sha256 });
        }
        if let Some(claims) = self.tokens.verify(&token, now) {
            return Some(Credential::BoundToken { claims: Box::new(claims) });
        }
        let (namespace, name) = match self.tokens.verify_legacy(&token) {
            Some(claims) => (claims.namespace, claims.secret),
            None => (bootstrap::NAMESPACE.to_owned(), bootstrap::secret_name(&BootstrapToken::parse(&token)?.id)),
        };
        Some(Credential::SecretToken { namespace, name, sha256: hex::encode(Sha256::digest(token)) })
    }

    /// Returns the user of a credential that is still valid, and the Unix time at which it expires.
    pub(crate) fn verify(&self, credential: &Credential) -> Option<(Identity, i64)> {
        let (user, expires) = match credential {
            Credential::ControlSocket { generation } => {
                let admin = Identity::admin();
                let is_valid = self.revocation(&admin.name).is_none_or(|revocation| !revocation.covers(*generation));
                return is_valid.then_some((admin, i64::MAX));
            }
            Credential::UserToken { name, sha256 } => self.token_user(name, sha256).ok()?,
            Credential::Certificate { user, expires } => (user.clone(), *expires),
            Credential::IdToken { claims } => (self.oidc.user(claims)?, claims.expires()),
            Credential::BoundToken { claims } => (token::bound_user(&self.storage, claims).ok()?, claims.exp),
            Credential::SecretToken { namespace, name, sha256 } => {
                let secret = storage::find(&self.storage.snapshot(), "secrets", Some(namespace), name).ok()??;
                let (token, expires) = stored_token(&secret)?;
                (hex::encode(Sha256::digest(&token)) == *sha256).then_some(())?;
                (self.bearer(&token, &[]).ok()?.user, expires)
            }
        };
        self.check_revocation(&user).ok()?;
        (self.storage.clock().now().as_second() < expires).then_some((user, expires))
    }
}

/// Returns the token in a Secret, and when it expires.
fn stored_token(secret: &Value) -> Option<(String, i64)> {
    let field = |key: &str| String::from_utf8(STANDARD.decode(secret["data"][key].as_str()?).ok()?).ok();
    if secret["type"] != bootstrap::SECRET_TYPE {
        return Some((field("token")?, i64::MAX));
    }
    let expires = field(bootstrap::EXPIRATION_KEY).and_then(|text| text.parse::<Timestamp>().ok());
    let token = format!("{}.{}", field(bootstrap::ID_KEY)?, field(bootstrap::SECRET_KEY)?);
    Some((token, expires.map_or(i64::MAX, Timestamp::as_second)))
}
