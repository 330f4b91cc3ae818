//! The format of bootstrap tokens and of their Secrets.
//!
//! Spec: <https://kubernetes.io/docs/reference/access-authn-authz/bootstrap-tokens/>

/// Namespace of the Secrets.
pub const NAMESPACE: &str = "kube-system";
/// Type of the Secrets.
pub const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
/// Key of the public part of the token.
pub const ID_KEY: &str = "token-id";
/// Key of the secret part of the token.
pub const SECRET_KEY: &str = "token-secret";
/// Key of the RFC 3339 time at which the token expires.
pub const EXPIRATION_KEY: &str = "expiration";
/// Key of the free-form description.
pub const DESCRIPTION_KEY: &str = "description";
/// Key that is `true` if the token may authenticate.
pub const AUTHENTICATION_KEY: &str = "usage-bootstrap-authentication";
/// Key of the comma-separated additional groups.
pub const GROUPS_KEY: &str = "auth-extra-groups";
/// The group of all bootstrap tokens.
pub const GROUP: &str = "system:bootstrappers";
/// The group of the tokens that may add nodes.
pub const JOIN_GROUP: &str = "system:bootstrappers:corten";
/// Number of characters in the public part.
pub const ID_LENGTH: usize = 6;
/// Number of characters in the secret part.
pub const SECRET_LENGTH: usize = 16;

/// A token, written `ID.SECRET`.
#[derive(Clone, PartialEq, Eq)]
pub struct BootstrapToken {
    /// The public part, which names the Secret.
    pub id: String,
    /// The secret part.
    pub secret: String,
}

impl BootstrapToken {
    /// Parses `ID.SECRET`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (id, secret) = text.split_once('.')?;
        (is_id(id) && is_part(secret, SECRET_LENGTH)).then(|| Self { id: id.to_owned(), secret: secret.to_owned() })
    }
}

/// Whether the text has the form of a token's public part.
#[must_use]
pub fn is_id(text: &str) -> bool {
    is_part(text, ID_LENGTH)
}

fn is_part(text: &str, length: usize) -> bool {
    text.len() == length && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
}

/// Returns the name of a token's Secret.
#[must_use]
pub fn secret_name(id: &str) -> String {
    format!("bootstrap-token-{id}")
}
