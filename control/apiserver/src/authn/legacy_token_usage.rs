//! Notes on the secret of a token without end on which day it was last used, so that those that nobody needs can go.
//!
//! Behaviour: k8s.io/kubernetes/pkg/serviceaccount/legacy.go.

use corten_base::Timestamp;
use serde_json::Value;

use super::Authenticator;

pub(crate) const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";

/// Namespace and name of a secret.
pub(crate) type Used = (String, String);

/// A day as labels have it.
pub(crate) fn day(time: Timestamp) -> String {
    time.to_string().chars().take(10).collect()
}

/// Whether the token of a secret may be used; that somebody tried is noted either way.
pub(super) fn check(authenticator: &Authenticator, namespace: &str, name: &str, secret: &Value) -> Result<(), String> {
    let labels = &secret["metadata"]["labels"];
    if labels[LAST_USED] != day(authenticator.storage.clock().now()) {
        // If too many are waiting to be noted, the next use will tell.
        let _ = authenticator.used_legacy_tokens.try_send((namespace.to_owned(), name.to_owned()));
    }
    if labels[INVALID_SINCE].as_str().is_none_or(str::is_empty) {
        return Ok(());
    }
    Err(format!(
        "the token in secret {namespace}/{name} has been marked invalid: use the TokenRequest API, or remove the label \
         {INVALID_SINCE} from the secret to allow its use for a while"
    ))
}
