//! Service account token signing and verification, and the OIDC discovery documents.
//!
//! Format: JWT with ES256. Claims follow pkg/serviceaccount/claims.go and legacy.go of Kubernetes.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use corten_base::{Random, Timestamp};
use corten_pki::PkiError;
use rcgen::PublicKeyData;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, UnparsedPublicKey};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::identity::account_name;

/// The token issuer, which is also the default audience.
pub(crate) const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
/// The issuer of legacy Secret-based tokens.
const LEGACY_ISSUER: &str = "kubernetes/serviceaccount";
const ALGORITHM: &str = "ES256";

/// A token could not be signed.
#[derive(Debug, thiserror::Error)]
#[error("cannot sign the token")]
pub(crate) struct SignError;

/// Signs and verifies tokens.
pub(crate) struct Tokens {
    signing: EcdsaKeyPair,
    own: PublicKey,
    /// The second key that is accepted during a rotation.
    other: Option<PublicKey>,
    random: Random,
}

struct PublicKey {
    /// The JWK key ID.
    id: String,
    /// An uncompressed EC point: 4, x, y.
    point: Vec<u8>,
}

impl PublicKey {
    fn of(pair: &rcgen::KeyPair) -> Self {
        Self {
            id: URL_SAFE_NO_PAD.encode(Sha256::digest(pair.subject_public_key_info())),
            point: pair.der_bytes().to_vec(),
        }
    }

    fn has_signed(&self, message: &str, signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, &self.point).verify(message.as_bytes(), signature).is_ok()
    }

    fn jwk(&self) -> Value {
        let half = |from: usize| URL_SAFE_NO_PAD.encode(self.point.get(from..from + 32).unwrap_or_default());
        json!({"use": "sig", "kty": "EC", "kid": self.id, "crv": "P-256", "alg": ALGORITHM, "x": half(1), "y": half(33)})
    }
}

#[derive(Serialize, Deserialize)]
struct Header {
    alg: String,
    #[serde(default)]
    kid: String,
}

fn encode(part: &impl Serialize) -> Result<String, SignError> {
    Ok(URL_SAFE_NO_PAD.encode(serde_json::to_vec(part).map_err(|_| SignError)?))
}

fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

/// Name and UID of an object that a token is bound to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct BoundObject {
    pub(crate) name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) uid: String,
}

/// Claims of a bound token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
        let issue = |source| PkiError::Issue { subject: "service accounts".to_owned(), source };
        let own = rcgen::KeyPair::from_pem(key_pem).map_err(issue)?;
        let other = other_pem.map(rcgen::KeyPair::from_pem).transpose().map_err(issue)?;
        let signing =
            EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, own.serialized_der(), &SystemRandom::new())
                .map_err(|error| issue(rcgen::Error::RingKeyRejected(error.to_string())))?;
        Ok(Self { signing, own: PublicKey::of(&own), other: other.as_ref().map(PublicKey::of), random })
    }

    fn keys(&self) -> impl Iterator<Item = &PublicKey> {
        [&self.own].into_iter().chain(&self.other)
    }

    /// Whether a token names the key that does not sign; `None` if it names neither. It is not verified.
    pub(crate) fn names_other_key(&self, token: &str) -> Option<bool> {
        let id = decode::<Header>(token.split_once('.')?.0)?.kid;
        self.keys().any(|key| key.id == id).then(|| id != self.own.id)
    }

    fn sign(&self, claims: &impl Serialize) -> Result<String, SignError> {
        let header = Header { alg: ALGORITHM.to_owned(), kid: self.own.id.clone() };
        let message = format!("{}.{}", encode(&header)?, encode(claims)?);
        let signature = self.signing.sign(&SystemRandom::new(), message.as_bytes()).map_err(|_| SignError)?;
        Ok(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    /// Issues a token for the subject, valid for `seconds`.
    pub(crate) fn issue(
        &self,
        subject: Subject,
        audiences: Vec<String>,
        seconds: i64,
        now: Timestamp,
    ) -> Result<String, SignError> {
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
    ) -> Result<String, SignError> {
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
        let claims: Claims = self.read(token)?;
        let now = now.as_second();
        (claims.iss == ISSUER && claims.exp > now && claims.nbf <= now).then_some(claims)
    }

    /// Returns the claims of a legacy token signed by this cluster.
    pub(crate) fn verify_legacy(&self, token: &str) -> Option<LegacyClaims> {
        self.read(token).filter(|claims: &LegacyClaims| claims.iss == LEGACY_ISSUER)
    }

    /// Returns the claims if one of the keys has signed them. The token's header cannot select another algorithm.
    fn read<C: DeserializeOwned>(&self, token: &str) -> Option<C> {
        let (message, signature) = token.rsplit_once('.')?;
        let (header, claims) = message.split_once('.')?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        let is_signed =
            decode::<Header>(header)?.alg == ALGORITHM && self.keys().any(|key| key.has_signed(message, &signature));
        if is_signed { decode(claims) } else { None }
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
        "id_token_signing_alg_values_supported": [ALGORITHM],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens() -> Tokens {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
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
        let (message, signature) = token.rsplit_once('.').unwrap();
        let key = &tokens.key_set()["keys"][0];
        assert_eq!(decode(message.split_once('.').unwrap().0), Some(json!({"alg": "ES256", "kid": key["kid"]})));
        let [x, y] = ["x", "y"].map(|name| URL_SAFE_NO_PAD.decode(key[name].as_str().unwrap()).unwrap());
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, [vec![4], x, y].concat());
        key.verify(message.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).unwrap()).unwrap();
    }

    #[test]
    fn a_token_needs_the_signature_of_an_accepted_key() {
        let [old, new] =
            [(); 2].map(|()| rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem());
        let with = |own: &str, other| Tokens::new(own, other, Random::seeded(1)).unwrap();
        let token = with(&old, None).issue_legacy("a", "s", &BoundObject::default()).unwrap();
        assert_eq!(with(&new, None).verify_legacy(&token), None);
        let rotating = with(&new, Some(&old));
        assert!(rotating.verify_legacy(&token).is_some());
        assert_eq!(rotating.names_other_key(&token), Some(true));

        let [header, claims, signature] = token.split('.').collect::<Vec<_>>()[..] else { panic!("{token}") };
        let unsigned = encode(&json!({"alg": "none"})).unwrap();
        let changed = encode(&LegacyClaims { namespace: "b".to_owned(), ..decode(claims).unwrap() }).unwrap();
        for parts in [[header, claims, ""], [&unsigned, claims, ""], [header, &changed, signature]] {
            assert_eq!(rotating.verify_legacy(&parts.join(".")), None, "{parts:?}");
        }
    }
}
