//! Bootstrap token authentication: `ID.SECRET`, checked against the Secret `kube-system/bootstrap-token-ID`.
//!
//! Spec: <https://kubernetes.io/docs/reference/access-authn-authz/bootstrap-tokens/>

use base64::Engine;
use corten_api::bootstrap_token::{self as format, BootstrapToken};
use corten_base::Timestamp;
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::identity::Identity;
use crate::storage::{self, Storage};

/// Returns the user of a valid bootstrap token.
pub(super) fn user(storage: &Storage, token: &str) -> Option<Identity> {
    let token = BootstrapToken::parse(token)?;
    let name = format::secret_name(&token.id);
    let secret = storage::find(&storage.snapshot(), "secrets", Some(format::NAMESPACE), &name).ok()??;
    verify(&token, &secret, storage.clock().now())
}

fn verify(token: &BootstrapToken, secret: &Value, now: Timestamp) -> Option<Identity> {
    let field = |key: &str| {
        let bytes = base64::engine::general_purpose::STANDARD.decode(secret["data"][key].as_str()?).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned()).filter(|text| !text.is_empty())
    };
    let is_valid = secret["type"] == format::SECRET_TYPE
        && secret["metadata"]["deletionTimestamp"].is_null()
        && field(format::ID_KEY)? == token.id
        // Digests are compared, so that the time taken reveals nothing about the secret.
        && Sha256::digest(field(format::SECRET_KEY)?) == Sha256::digest(&token.secret)
        && field(format::AUTHENTICATION_KEY)? == "true"
        && field(format::EXPIRATION_KEY).is_none_or(|text| text.parse().is_ok_and(|end: Timestamp| now < end));
    let extra = field(format::GROUPS_KEY);
    let extra: Vec<&str> = extra.iter().flat_map(|groups| groups.split(',')).collect();
    let are_allowed =
        extra.iter().all(|group| group.strip_prefix(format::GROUP).is_some_and(|rest| rest.starts_with(':')));
    (is_valid && are_allowed).then(|| {
        Identity::new(format!("system:bootstrap:{}", token.id), &[&[format::GROUP], extra.as_slice()].concat())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn groups(change: &[(&str, &str)]) -> Option<String> {
        let mut secret = json!({"type": format::SECRET_TYPE});
        let valid =
            [("token-id", "abcdef"), ("token-secret", "0123456789abcdef"), ("usage-bootstrap-authentication", "true")];
        for (key, value) in valid.iter().chain(change) {
            secret["data"][key] = base64::engine::general_purpose::STANDARD.encode(value).into();
        }
        let token = BootstrapToken::parse("abcdef.0123456789abcdef").unwrap();
        verify(&token, &secret, "2026-01-02T00:00:00Z".parse().unwrap()).map(|user| user.groups.join(" "))
    }

    #[test]
    fn a_token_must_match_an_unexpired_secret() {
        assert_eq!(groups(&[]).unwrap(), "system:bootstrappers system:authenticated");
        assert_eq!(
            groups(&[("expiration", "2026-01-02T00:00:01Z"), ("auth-extra-groups", "system:bootstrappers:a")]).unwrap(),
            "system:bootstrappers system:bootstrappers:a system:authenticated"
        );
        for wrong in [
            ("token-id", "other0"),
            ("token-secret", "0123456789abcdee"),
            ("token-secret", ""),
            ("usage-bootstrap-authentication", "false"),
            ("expiration", "2026-01-02T00:00:00Z"),
            ("expiration", "soon"),
            ("auth-extra-groups", "system:masters"),
            ("auth-extra-groups", "system:bootstrappers:a,system:bootstrappers-b"),
        ] {
            assert_eq!(groups(&[wrong]), None, "{wrong:?}");
        }
    }
}
