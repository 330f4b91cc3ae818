//! Service account token signing and verification, and the OIDC discovery documents.
//!
//! Format: JWT with ES256. Claims follow pkg/serviceaccount/claims.go and legacy.go of Kubernetes.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use corten_base::{Random, Timestamp};
use corten_pki::PkiError;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation};
use rcgen::PublicKeyData;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::identity::account_name;

/// The token issuer, which is also the default audience.
pub(crate) const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
/// The issuer of legacy Secret-based tokens.
const LEGACY_ISSUER: &str = "kubernetes/serviceaccount";

/// Signs and verifies tokens.
pub(crate) struct Tokens {
    signing: EncodingKey,
    own: PublicKey,
    /// The second key that is accepted during a rotation.
    other: Option<PublicKey>,
    random: Random,
}

struct PublicKey {
    verifying: DecodingKey,
    /// The JWK key ID.
    id: String,
    /// An uncompressed EC point: 4, x, y.
    point: Vec<u8>,
}

impl PublicKey {
    fn of(private_pem: &str) -> Result<Self, PkiError> {
        let issue = |source| PkiError::Issue { subject: "service accounts".to_owned(), source };
        let pair = rcgen::KeyPair::from_pem(private_pem).map_err(issue)?;
        Ok(Self {
            verifying: DecodingKey::from_ec_der(pair.der_bytes()),
            id: URL_SAFE_NO_PAD.encode(Sha256::digest(pair.subject_public_key_info())),
            point: pair.der_bytes().to_vec(),
        })
    }

    fn jwk(&self) -> Value {
        let half = |from: usize| URL_SAFE_NO_PAD.encode(self.point.get(from..from + 32).unwrap_or_default());
        json!({"use": "sig", "kty": "EC", "kid": self.id, "crv": "P-256", "alg": "ES256", "x": half(1), "y": half(33)})
    }
}

/// Name and UID of an object that a token is bound to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BoundObject {
    pub(crate) name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) uid: String,
}

/// Claims of a bound token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claims {
    pub(crate) aud: Vec<String>,
    pub(crate) exp: i64,
    pub(crate) iat: i64,
    pub(crate) nbf: i64,
    pub(crate) iss: String,
    pub(crate) sub: String,
    #[serde(default)]
    pub(crate) jti: String,
    #[serde(rename = "kubernetes.io")]
    pub(crate) kubernetes: Subject,
}

/// The `kubernetes.io` private claims: the service account and the bound objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Subject {
    pub(crate) namespace: String,
    pub(crate) serviceaccount: BoundObject,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pod: Option<BoundObject>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secret: Option<BoundObject>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<BoundObject>,
    /// Time by which the client should have refreshed the token, although it remains valid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) warnafter: Option<i64>,
    #[serde(default, rename = "corten.dev/origin", skip_serializing_if = "super::origin::Origin::is_empty")]
    pub(crate) origin: super::origin::Origin,
}

/// Claims of a legacy token. It does not expire, and is valid as long as its Secret exists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LegacyClaims {
    iss: String,
    #[serde(rename = "kubernetes.io/serviceaccount/namespace")]
    pub(crate) namespace: String,
    #[serde(rename = "kubernetes.io/serviceaccount/secret.name")]
    pub(crate) secret: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.name")]
    pub(crate) account: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.uid")]
    pub(crate) uid: String,
    sub: String,
}

impl Tokens {
    pub(crate) fn new(key_pem: &str, other_pem: Option<&str>, random: Random) -> Result<Self, PkiError> {
        let general = |error: jsonwebtoken::errors::Error| PkiError::Tls(rustls::Error::General(error.to_string()));
        Ok(Self {
            own: PublicKey::of(key_pem)?,
            other: other_pem.map(PublicKey::of).transpose()?,
            signing: EncodingKey::from_ec_pem(key_pem.as_bytes()).map_err(general)?,
            random,
        })
    }

    fn keys(&self) -> impl Iterator<Item = &PublicKey> {
        [&self.own].into_iter().chain(&self.other)
    }

    /// Whether a token names the key that does not sign; `None` if it names neither. It is not verified.
    pub(crate) fn names_other_key(&self, token: &str) -> Option<bool> {
        let id = jsonwebtoken::decode_header(token).ok()?.kid?;
        self.keys().any(|key| key.id == id).then(|| id != self.own.id)
    }

    fn sign(&self, claims: &impl Serialize) -> Result<String, jsonwebtoken::errors::Error> {
        let header = Header { typ: None, kid: Some(self.own.id.clone()), ..Header::new(Algorithm::ES256) };
        jsonwebtoken::encode(&header, claims, &self.signing)
    }

    /// Issues a token for the subject, valid for `seconds`.
    pub(crate) fn issue(
        &self,
        subject: Subject,
        audiences: Vec<String>,
        seconds: i64,
        now: Timestamp,
    ) -> Result<String, jsonwebtoken::errors::Error> {
        let now = now.as_second();
        self.sign(&Claims {
            aud: audiences,
            exp: now + seconds,
            iat: now,
            nbf: now,
            iss: ISSUER.to_owned(),
            sub: account_name(&subject.namespace, &subject.serviceaccount.name),
            jti: uuid::Builder::from_random_bytes(self.random.bytes16()).into_uuid().to_string(),
            kubernetes: subject,
        })
    }

    /// Issues a legacy token to be stored in a Secret.
    pub(crate) fn issue_legacy(
        &self,
        namespace: &str,
        secret: &str,
        account: &BoundObject,
    ) -> Result<String, jsonwebtoken::errors::Error> {
        self.sign(&LegacyClaims {
            iss: LEGACY_ISSUER.to_owned(),
            namespace: namespace.to_owned(),
            secret: secret.to_owned(),
            account: account.name.clone(),
            uid: account.uid.clone(),
            sub: account_name(namespace, &account.name),
        })
    }

    /// Returns the claims of a currently valid token signed by this cluster. The audience is not checked.
    pub(crate) fn verify(&self, token: &str, now: Timestamp) -> Option<Claims> {
        let claims: Claims = self.read(token, ISSUER)?;
        let now = now.as_second();
        (claims.exp > now && claims.nbf <= now).then_some(claims)
    }

    /// Returns the claims of a legacy token signed by this cluster.
    pub(crate) fn verify_legacy(&self, token: &str) -> Option<LegacyClaims> {
        self.read(token, LEGACY_ISSUER)
    }

    fn read<C: serde::de::DeserializeOwned + Clone>(&self, token: &str, issuer: &str) -> Option<C> {
        let mut validation = Validation::new(Algorithm::ES256);
        // Callers check expiry against the server's clock, and audiences against the requested ones.
        validation.validate_exp = false;
        validation.validate_aud = false;
        validation.required_spec_claims.clear();
        validation.set_issuer(&[issuer]);
        self.keys().find_map(|key| Some(jsonwebtoken::decode::<C>(token, &key.verifying, &validation).ok()?.claims))
    }

    /// Returns the public key set served at `/openid/v1/jwks`.
    pub(crate) fn key_set(&self) -> Value {
        json!({"keys": self.keys().map(PublicKey::jwk).collect::<Vec<_>>()})
    }
}

/// Returns the OIDC discovery document served at `/.well-known/openid-configuration`.
pub(crate) fn configuration(authority: &str) -> Value {
    json!({
        "issuer": ISSUER,
        "jwks_uri": format!("https://{authority}/openid/v1/jwks"),
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["ES256"],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens() -> Tokens {
        let key = rcgen::KeyPair::generate().expect("a key");
        Tokens::new(&key.serialize_pem(), None, Random::seeded(1)).expect("tokens")
    }

    #[test]
    fn tokens_verify_until_they_expire() {
        let tokens = tokens();
        let now: Timestamp = "2026-01-01T00:00:00Z".parse().expect("a time");
        let account = BoundObject { name: "default".to_owned(), uid: "u".to_owned() };
        let subject = Subject { namespace: "a".to_owned(), serviceaccount: account, ..Subject::default() };
        let token = tokens.issue(subject.clone(), vec![ISSUER.to_owned()], 600, now).expect("a token");
        let claims = tokens.verify(&token, now).expect("valid");
        assert_eq!((claims.sub.as_str(), claims.kubernetes), ("system:serviceaccount:a:default", subject));
        let later = "2026-01-01T00:10:00Z".parse().expect("a time");
        assert_eq!(tokens.verify(&token, later), None, "expired");
        assert_eq!(tokens.verify_legacy(&token), None, "of another issuer");
        let mut tampered = token.into_bytes();
        let last = tampered.len() - 10;
        tampered[last] ^= 1;
        assert_eq!(tokens.verify(&String::from_utf8_lossy(&tampered), now), None);
    }

    #[test]
    fn legacy_tokens_verify_only_as_legacy() {
        let tokens = tokens();
        let account = BoundObject { name: "robot".to_owned(), uid: "u".to_owned() };
        let token = tokens.issue_legacy("a", "s", &account).expect("a token");
        let claims = tokens.verify_legacy(&token).expect("valid");
        assert_eq!((claims.sub.as_str(), claims.secret.as_str()), ("system:serviceaccount:a:robot", "s"));
        assert_eq!(tokens.verify(&token, "2026-01-01T00:00:00Z".parse().expect("a time")), None);
    }

    #[test]
    fn tokens_verify_against_the_published_jwks() {
        let tokens = tokens();
        let token = tokens.issue_legacy("a", "s", &BoundObject::default()).expect("a token");
        let set: jsonwebtoken::jwk::JwkSet = serde_json::from_value(tokens.key_set()).expect("a key set");
        let header = jsonwebtoken::decode_header(&token).expect("a header");
        let key = set.find(&header.kid.expect("a key's name")).expect("the key");
        let mut validation = Validation::new(Algorithm::ES256);
        validation.required_spec_claims.clear();
        validation.validate_exp = false;
        let key = DecodingKey::from_jwk(key).expect("usable");
        jsonwebtoken::decode::<Value>(&token, &key, &validation).expect("its signature is good");
    }
}
