//! Token cleaner: deletes expired bootstrap tokens.
//!
//! Spec: <https://kubernetes.io/docs/reference/access-authn-authz/bootstrap-tokens/#token-cleaner> Invariant: a token
//! with a missing or invalid expiration is kept.

use std::time::Duration;

use corten_api::api::core::v1::Secret;
use corten_api::bootstrap_token::{EXPIRATION_KEY, NAMESPACE, SECRET_TYPE as TYPE};
use corten_base::Timestamp;
use corten_client::Next;
use kube::api::DeleteParams;

use crate::context::Context;

pub(crate) async fn run(cx: Context) {
    let secrets = cx.informers.filtered::<Secret>(&format!("type={TYPE}"));
    cx.enqueue_if(&secrets, |secret| expiration_time(secret).is_some());
    secrets.synced().await;
    cx.run_workers(1, move |cx, key| {
        let secrets = secrets.clone();
        async move {
            let Some(secret) = secrets.by_key(&key) else { return Ok(Next::Wait) };
            let Some(expires_at) = expiration_time(&secret) else { return Ok(Next::Wait) };
            let remaining = Duration::try_from(expires_at.duration_since(cx.config.clock.now())).unwrap_or_default();
            if !remaining.is_zero() {
                return Ok(Next::RequeueAfter(remaining));
            }
            cx.delete_unchanged(&*secret, DeleteParams::default()).await?;
            Ok(Next::Wait)
        }
    })
    .await;
}

/// Returns the expiration time of a bootstrap token.
fn expiration_time(secret: &Secret) -> Option<Timestamp> {
    if secret.metadata.namespace.as_deref() != Some(NAMESPACE) || secret.type_.as_deref() != Some(TYPE) {
        return None;
    }
    let text = &secret.data.as_ref()?.get(EXPIRATION_KEY)?.0;
    std::str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_bootstrap_tokens_with_a_valid_expiration_expire() {
        // "2026-01-01T00:00:00Z" and "soon".
        let (time, soon) = ("MjAyNi0wMS0wMVQwMDowMDowMFo=", "c29vbg==");
        for (namespace, kind, expiration, expires) in [
            ("kube-system", TYPE, json!({"expiration": time}), true),
            ("kube-system", TYPE, json!({"expiration": soon}), false),
            ("kube-system", TYPE, json!({}), false),
            ("kube-system", "Opaque", json!({"expiration": time}), false),
            ("default", TYPE, json!({"expiration": time}), false),
        ] {
            let secret = json!({"metadata": {"name": "t", "namespace": namespace}, "type": kind, "data": expiration});
            let secret: Secret = serde_json::from_value(secret).expect("a secret");
            assert_eq!(expiration_time(&secret).is_some(), expires, "{secret:?}");
        }
    }
}
