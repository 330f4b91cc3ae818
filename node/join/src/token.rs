//! Join tokens.

use std::fmt;
use std::str::FromStr;

use corten_api::api::core::v1::Secret;
use corten_api::bootstrap_token::{self as format, BootstrapToken};
use corten_api::meta::ObjectMeta;
use corten_base::{Random, Timestamp};

const ALPHABET: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789";
const FINGERPRINT_LENGTH: usize = 64;

/// A bootstrap token and the SHA-256 fingerprint of the cluster's CA certificate, written `ID.SECRET.FINGERPRINT`.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    bootstrap: BootstrapToken,
    pub(crate) ca_fingerprint: String,
}

impl JoinToken {
    /// Generates a token for the cluster with this CA.
    #[must_use]
    pub fn generate(ca: &corten_pki::ClusterCa, random: &Random) -> Self {
        let text = |length| (0..length).map(|_| char::from(ALPHABET[random.below(ALPHABET.len())])).collect();
        let bootstrap = BootstrapToken { id: text(format::ID_LENGTH), secret: text(format::SECRET_LENGTH) };
        Self { bootstrap, ca_fingerprint: ca.fingerprint() }
    }

    /// Returns the public part, which identifies the token.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.bootstrap.id
    }

    /// Returns the fingerprint of the CA that it is for.
    #[must_use]
    pub fn ca_fingerprint(&self) -> &str {
        &self.ca_fingerprint
    }

    pub(crate) fn bearer(&self) -> String {
        format!("{}.{}", self.bootstrap.id, self.bootstrap.secret)
    }

    /// Returns the Secret that makes the token valid for workers and, with `for_servers`, for servers too.
    #[must_use]
    pub fn secret(&self, expires: Option<Timestamp>, description: Option<&str>, for_servers: bool) -> Secret {
        let groups: Vec<&str> =
            [format::JOIN_GROUP].into_iter().chain(for_servers.then_some(crate::SERVER_JOIN_GROUP)).collect();
        let data = [
            (format::ID_KEY, Some(self.bootstrap.id.clone())),
            (format::SECRET_KEY, Some(self.bootstrap.secret.clone())),
            (format::AUTHENTICATION_KEY, Some("true".to_owned())),
            (format::GROUPS_KEY, Some(groups.join(","))),
            (format::EXPIRATION_KEY, expires.map(|time| format!("{time:.0}"))),
            (format::DESCRIPTION_KEY, description.map(str::to_owned)),
        ];
        Secret {
            metadata: ObjectMeta { name: Some(format::secret_name(self.id())), ..ObjectMeta::default() },
            type_: Some(format::SECRET_TYPE.to_owned()),
            string_data: Some(data.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))).collect()),
            ..Secret::default()
        }
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.bearer(), self.ca_fingerprint)
    }
}

impl FromStr for JoinToken {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = text.trim().rsplit_once('.').and_then(|(bootstrap, fingerprint)| {
            let is_hex =
                fingerprint.len() == FINGERPRINT_LENGTH && fingerprint.bytes().all(|byte| byte.is_ascii_hexdigit());
            let bootstrap = BootstrapToken::parse(bootstrap).filter(|_| is_hex)?;
            Some(Self { bootstrap, ca_fingerprint: fingerprint.to_ascii_lowercase() })
        });
        parsed.ok_or(
            "the token is malformed or incomplete: copy all 88 characters that `corten token create` prints on the server",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_tokens_are_parsed() {
        let text = format!("abc123.0123456789abcdef.{}", "ab".repeat(32));
        assert_eq!(text.len(), 88);
        assert_eq!(format!(" {text}\r\n").parse::<JoinToken>().unwrap().to_string(), text);
        for wrong in [
            "",
            "abc123.0123456789abcdef",
            &text[1..],
            &text[..87],
            &text.replace("abc1", "ABC1"),
            &text.replace("abab", "ghgh"),
        ] {
            assert!(wrong.parse::<JoinToken>().is_err(), "{wrong}");
        }
    }
}
