//! Tracks the last-used date of legacy tokens in a label on their Secrets, so that unused ones can be cleaned up.
//!
//! Behaviour: k8s.io/kubernetes/pkg/serviceaccount/legacy.go.

use corten_base::Timestamp;
use serde_json::Value;

use super::Authenticator;

pub(crate) const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";

/// Namespace and name of a secret.
pub(crate) type SecretRef = (String, String);

/// Formats a date as a label value: `YYYY-MM-DD`.
pub(crate) fn day(time: Timestamp) -> String {
    time.to_string().chars().take(10).collect()
}

/// Rejects a legacy token that is marked invalid. The use is recorded either way.
pub(super) fn check(authenticator: &Authenticator, namespace: &str, name: &str, secret: &Value) -> Result<(), String> {
    let labels = &secret["metadata"]["labels"];
    if labels[LAST_USED] != day(authenticator.storage.clock().now()) {
        // If the queue is full, the next use records the date.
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
