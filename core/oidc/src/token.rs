//! Verification of signed JSON Web Tokens. Pure.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{Error, reject};

/// The supported signature algorithms.
pub const ALGORITHMS: [&str; 9] = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"];
/// Its tokens may name it without the scheme.
pub(crate) const GOOGLE: &str = "https://accounts.google.com";
/// Seconds by which the issuer's clock may be ahead.
const CLOCK_SKEW: i64 = 60;
const MAX_TOKEN_BYTES: usize = 32 << 10;
/// A token without a key ID is tried with each key.
const MAX_KEYS: usize = 32;
/// The prefix of an elliptic curve point that has both coordinates.
const UNCOMPRESSED_POINT: u8 = 4;

/// The requirements for a token, besides its issuer's signature.
#[derive(Clone, Copy)]
pub struct Expected<'a> {
    /// One of its audiences.
    pub audience: &'a str,
    /// The accepted algorithms; empty for all of [`ALGORITHMS`].
    pub algorithms: &'a [String],
    /// The current Unix time.
    pub now: i64,
}

/// The claims of a token.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Claims(pub Map<String, Value>);

impl Claims {
    /// Decodes a token without verifying it.
    #[must_use]
    pub fn unverified(token: &str) -> Option<Self> {
        Token::decode(token).map(|token| token.claims)
    }

    /// Returns a claim that is a string.
    #[must_use]
    pub fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str()
    }

    /// Returns the elements of a list, or a claim's only value. Dots in a name that no claim has select nested claims.
    #[must_use]
    pub fn values(&self, name: &str) -> &[Value] {
        let nested = || {
            let (first, rest) = name.split_once('.')?;
            rest.split('.').try_fold(self.0.get(first)?, |value, key| value.get(key))
        };
        match self.0.get(name).or_else(nested) {
            Some(Value::Array(values)) => values,
            Some(value) => std::slice::from_ref(value),
            None => &[],
        }
    }

    /// Whether the provider does not mark the address in `email` as unverified.
    #[must_use]
    pub fn is_email_trusted(&self) -> bool {
        self.0.get("email_verified").is_none_or(|verified| *verified == true)
    }

    /// Returns the Unix time at which the token expires; 0 if it names none.
    #[must_use]
    pub fn expires(&self) -> i64 {
        self.time("exp")
    }

    fn time(&self, name: &str) -> i64 {
        self.0.get(name).and_then(Value::as_f64).unwrap_or_default() as i64
    }
}

/// A public signing key.
pub(crate) struct Key {
    id: Option<String>,
    algorithms: Vec<&'static str>,
    key: PublicKey,
}

enum PublicKey {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// The curve determines the algorithm.
    Curve(UnparsedPublicKey<Vec<u8>>),
}

impl PublicKey {
    fn curve(algorithm: &'static dyn VerificationAlgorithm, point: Vec<u8>) -> Self {
        Self::Curve(UnparsedPublicKey::new(algorithm, point))
    }

    fn has_signed(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        let key = match self {
            Self::Curve(key) => return key.verify(message, signature).is_ok(),
            Self::Rsa(key) => key,
        };
        let parameters = match algorithm {
            "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
            "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
            "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
            "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
            "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
            "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
            _ => return false,
        };
        key.verify(parameters, message, signature).is_ok()
    }
}

/// Reads a key set. Keys of other types and purposes are skipped.
pub(crate) fn parse_keys(set: &Value) -> Vec<Key> {
    let parse = |key: &Value| {
        let field = |name: &str| key[name].as_str();
        let bytes = |name: &str| URL_SAFE_NO_PAD.decode(field(name)?).ok();
        let point = || Some([vec![UNCOMPRESSED_POINT], bytes("x")?, bytes("y")?].concat());
        let (algorithms, decoded): (&[&str], _) = match (field("kty")?, field("crv")) {
            ("RSA", _) => {
                let [n, e] = ["n", "e"].map(|name| integer(field(name)?));
                (&ALGORITHMS[..6], PublicKey::Rsa(RsaPublicKeyComponents { n: n?, e: e? }))
            }
            ("EC", Some("P-256")) => (&["ES256"], PublicKey::curve(&signature::ECDSA_P256_SHA256_FIXED, point()?)),
            ("EC", Some("P-384")) => (&["ES384"], PublicKey::curve(&signature::ECDSA_P384_SHA384_FIXED, point()?)),
            ("OKP", Some("Ed25519")) => (&["EdDSA"], PublicKey::curve(&signature::ED25519, bytes("x")?)),
            _ => return None,
        };
        let algorithms = algorithms.iter().copied().filter(|name| field("alg").is_none_or(|only| only == *name));
        let key = field("use").is_none_or(|purpose| purpose == "sig").then_some(decoded)?;
        Some(Key { id: field("kid").map(str::to_owned), algorithms: algorithms.collect(), key })
    };
    set["keys"].as_array().into_iter().flatten().filter_map(parse).take(MAX_KEYS).collect()
}

/// Decodes an integer of a key. Some providers pad it, or add the sign byte of Java.
fn integer(text: &str) -> Option<Vec<u8>> {
    let bytes = URL_SAFE_NO_PAD.decode(text.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok()?;
    Some(bytes.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// A token whose claims are valid, and whose signature is yet to be verified.
pub(crate) struct Token<'a> {
    header: Claims,
    claims: Claims,
    message: &'a str,
    signature: &'a str,
}

impl<'a> Token<'a> {
    pub(crate) fn parse(text: &'a str, issuer: &str, expected: Expected<'_>) -> Result<Self, Error> {
        let Some(token) = Self::decode(text) else { return reject("the token is not a signed JWT") };
        let (claims, algorithm) = (&token.claims, token.algorithm());
        let is_allowed = expected.algorithms.is_empty() || expected.algorithms.iter().any(|name| name == algorithm);
        if claims.text("iss") != Some(issuer) {
            reject("the token is from another issuer")
        } else if !is_allowed || !ALGORITHMS.contains(&algorithm) || token.header.0.contains_key("crit") {
            reject("the token's signature algorithm is not accepted")
        } else if !claims.values("aud").iter().any(|audience| audience == expected.audience) {
            reject("the token is for another audience")
        } else if claims.expires() <= expected.now {
            reject("the token has expired")
        } else if claims.time("nbf") > expected.now + CLOCK_SKEW {
            reject("the token is not valid yet")
        } else {
            Ok(token)
        }
    }

    fn decode(text: &'a str) -> Option<Self> {
        let (message, signature) = text.rsplit_once('.').filter(|_| text.len() <= MAX_TOKEN_BYTES)?;
        let (header, claims) = message.split_once('.')?;
        let decode = |part| serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok();
        let mut claims: Claims = decode(claims)?;
        if claims.text("iss") == GOOGLE.strip_prefix("https://") {
            claims.0.insert("iss".to_owned(), GOOGLE.into());
        }
        Some(Self { header: decode(header)?, claims, message, signature })
    }

    fn algorithm(&self) -> &str {
        self.header.text("alg").unwrap_or_default()
    }

    /// Returns the claims if one of the keys has signed them.
    pub(crate) fn verify(&self, keys: &[Key]) -> Result<Claims, Error> {
        let signature = URL_SAFE_NO_PAD.decode(self.signature).unwrap_or_default();
        let has_signed = |key: &Key| {
            self.header.text("kid").is_none_or(|id| key.id.as_deref() == Some(id))
                && key.algorithms.contains(&self.algorithm())
                && key.key.has_signed(self.algorithm(), self.message.as_bytes(), &signature)
        };
        if keys.iter().any(has_signed) { Ok(self.claims.clone()) } else { reject("the token's signature is invalid") }
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
    use serde_json::json;

    use super::*;

    fn sign(key: &KeyPair, header: &Value, claims: &Value) -> String {
        let message = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let random = SystemRandom::new();
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, key.serialized_der(), &random).unwrap();
        format!("{message}.{}", URL_SAFE_NO_PAD.encode(key.sign(&random, message.as_bytes()).unwrap()))
    }

    /// Node.js made the keys and signed the tokens.
    #[test]
    fn each_algorithm_accepts_only_its_own_signature() {
        let set: Value = serde_json::from_str(include_str!("testdata/signed.json")).unwrap();
        let (keys, expected) = (parse_keys(&set), Expected { audience: "shop", algorithms: &[], now: 1000 });
        let parts = ALGORITHMS.map(|name| set["tokens"][name].as_str().unwrap().rsplit_once('.').unwrap());
        for (algorithm, (message, own)) in ALGORITHMS.iter().zip(parts) {
            for signature in parts.map(|(_, signature)| signature).into_iter().chain(["", "?"]) {
                let text = format!("{message}.{signature}");
                let token = Token::parse(&text, "https://id.test", expected).unwrap();
                assert_eq!(token.verify(&keys).is_ok(), signature == own, "{algorithm}: {signature}");
            }
        }
    }

    #[test]
    fn only_current_tokens_of_the_issuer_are_accepted() {
        let (key, other) = (
            KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap(),
            KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap(),
        );
        let [x, y] = [1, 33].map(|start| URL_SAFE_NO_PAD.encode(&key.public_key_raw()[start..start + 32]));
        let keys = parse_keys(&json!({"keys": [
            {"kty": "oct", "k": "c2VjcmV0"},
            {"kty": "EC", "crv": "P-256", "kid": "a", "x": x, "y": y},
            {"kty": "EC", "crv": "P-256", "kid": "encryption", "use": "enc", "x": x, "y": y},
        ]}));
        let expected = Expected { audience: "shop", algorithms: &[], now: 1000 };
        let check = |text: &str, expected| {
            let result = Token::parse(text, "https://id.test", expected).and_then(|token| token.verify(&keys));
            result.map_or_else(|error| error.to_string(), |_| "ok".to_owned())
        };
        let (header, claims) = (json!({"alg": "ES256"}), json!({"iss": "https://id.test", "aud": "shop", "exp": 1001}));
        for (name, value, result) in [
            ("kid", json!("a"), "ok"),
            ("aud", json!(["other", "shop"]), "ok"),
            ("nbf", json!(1060), "ok"),
            ("nbf", json!(1061), "not valid yet"),
            ("exp", json!(1000), "expired"),
            ("exp", json!(null), "expired"),
            ("aud", json!("shopping"), "another audience"),
            ("aud", json!(null), "another audience"),
            ("iss", json!("https://id.test/"), "another issuer"),
            ("kid", json!("encryption"), "signature is invalid"),
            ("alg", json!("RS256"), "signature is invalid"),
            ("alg", json!("HS256"), "not accepted"),
            ("alg", json!("none"), "not accepted"),
            ("crit", json!(["b64"]), "not accepted"),
        ] {
            let (mut header, mut claims) = (header.clone(), claims.clone());
            (header[name], claims[name]) = (value.clone(), value.clone());
            let found = check(&sign(&key, &header, &claims), expected);
            assert!(found.ends_with(result), "{name}={value}: {found}");
        }
        assert!(check(&sign(&other, &header, &claims), expected).ends_with("signature is invalid"));
        let only_rsa = ["RS256".to_owned()];
        let only_rsa = Expected { algorithms: &only_rsa, ..expected };
        assert!(check(&sign(&key, &header, &claims), only_rsa).ends_with("not accepted"));
        assert!(check("a.b", expected).ends_with("not a signed JWT"));
    }
}
