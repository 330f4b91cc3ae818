//! Service account token authentication: validates a token against the objects that it is bound to.

use corten_base::Timestamp;
use serde_json::Value;

use super::{Authenticator, CREDENTIAL_ID_KEY, bootstrap_token, legacy_token_usage};
use crate::authn::jwt::{BoundObject, Claims, ISSUER, LegacyClaims};
use crate::identity::Identity;
use crate::storage::{self, Storage};

/// Type of secrets that hold a token of a service account.
pub(crate) const SECRET_TYPE: &str = "kubernetes.io/service-account-token";
/// Seconds after an object's `deletionTimestamp` during which its tokens remain valid.
const LEEWAY: i64 = 60;

/// The user and audiences of an authenticated token.
#[derive(Debug)]
pub(crate) struct Bearer {
    pub(crate) user: Identity,
    /// The requested audiences for which the token is valid.
    pub(crate) audiences: Vec<String>,
}

/// Authenticates a token for one of `audiences`, or for this server if there are none; `Err` gives the reason for
/// rejection. A token is valid only while its service account and bound objects exist.
pub(super) fn bearer(authenticator: &Authenticator, token: &str, audiences: &[String]) -> Result<Bearer, String> {
    let Authenticator { storage, tokens, .. } = authenticator;
    let server_audiences = [ISSUER.to_owned()];
    let requested = if audiences.is_empty() { &server_audiences[..] } else { audiences };
    let intersect =
        |given: &[String]| requested.iter().filter(|audience| given.contains(audience)).cloned().collect::<Vec<_>>();
    if let Some(claims) = tokens.verify(token, storage.clock().now()) {
        let audiences = intersect(&claims.aud);
        if audiences.is_empty() {
            return Err(format!(
                "invalid bearer token, token audiences {:?} is invalid for the target audiences {requested:?}",
                claims.aud
            ));
        }
        return Ok(Bearer { user: bound_user(storage, &claims)?, audiences });
    }
    if let Some(claims) = tokens.verify_legacy(token) {
        // Legacy tokens are valid only for this server's audience.
        let audiences = intersect(&server_audiences);
        if !audiences.is_empty() {
            return Ok(Bearer { user: legacy_user(authenticator, &claims, token)?, audiences });
        }
    }
    let audiences = intersect(&server_audiences);
    let user = bootstrap_token::user(storage, token).filter(|_| !audiences.is_empty());
    user.map(|user| Bearer { user, audiences }).ok_or_else(|| "invalid bearer token".to_owned())
}

pub(super) fn bound_user(storage: &Storage, claims: &Claims) -> Result<Identity, String> {
    let subject = &claims.kubernetes;
    let (namespace, account) = (subject.namespace.as_str(), &subject.serviceaccount);
    let require_exists = |kind: &str, resource: &str, namespace: Option<&str>, bound: &BoundObject| {
        let object = read(storage, resource, namespace, &bound.name);
        if object.is_some_and(|object| is_live(&object, &bound.uid, storage.clock().now())) {
            return Ok(());
        }
        Err(format!("{kind} {:?} no longer exists, so the token is invalid", bound.name))
    };
    require_exists("service account", "serviceaccounts", Some(namespace), account)?;
    let mut user = Identity::service_account(namespace, &account.name);
    user.uid.clone_from(&account.uid);
    let mut set_extra = |key: &str, value: &str| {
        user.extra.insert(format!("authentication.kubernetes.io/{key}"), vec![value.to_owned()]);
    };
    if let Some(pod) = &subject.pod {
        require_exists("pod", "pods", Some(namespace), pod)?;
        set_extra("pod-name", &pod.name);
        set_extra("pod-uid", &pod.uid);
    }
    if let Some(secret) = &subject.secret {
        require_exists("secret", "secrets", Some(namespace), secret)?;
    }
    if let Some(node) = &subject.node {
        // In a pod-bound token the node is informational. Only a node-bound token requires the node to exist.
        if subject.pod.is_none() {
            require_exists("node", "minions", None, node)?;
        }
        set_extra("node-name", &node.name);
        if !node.uid.is_empty() {
            set_extra("node-uid", &node.uid);
        }
    }
    subject.origin.apply(&mut user);
    if !claims.jti.is_empty() {
        user.extra.insert(CREDENTIAL_ID_KEY.to_owned(), vec![format!("JTI={}", claims.jti)]);
    }
    Ok(user)
}

/// A legacy token is valid as long as its Secret contains it.
fn legacy_user(authenticator: &Authenticator, claims: &LegacyClaims, token: &str) -> Result<Identity, String> {
    use base64::Engine;
    let storage = &*authenticator.storage;
    let namespace = Some(claims.namespace.as_str());
    let secret = read(storage, "secrets", namespace, &claims.secret);
    let active =
        secret.filter(|secret| secret["type"] == SECRET_TYPE && secret["metadata"]["deletionTimestamp"].is_null());
    let encoded = base64::engine::general_purpose::STANDARD.encode(token);
    let Some(secret) = active.filter(|secret| secret["data"]["token"] == *encoded) else {
        return Err("service account token has been invalidated".to_owned());
    };
    let account = read(storage, "serviceaccounts", namespace, &claims.account);
    if !account.is_some_and(|account| is_live(&account, &claims.uid, storage.clock().now())) {
        return Err(format!("service account {:?} no longer exists, so the token is invalid", claims.account));
    }
    legacy_token_usage::check(authenticator, &claims.namespace, &claims.secret, &secret)?;
    let mut user = Identity::service_account(&claims.namespace, &claims.account);
    user.uid.clone_from(&claims.uid);
    Ok(user)
}

fn read(storage: &Storage, resource: &str, namespace: Option<&str>, name: &str) -> Option<Value> {
    storage::find(&storage.snapshot(), resource, namespace, name).ok().flatten()
}

/// Returns whether the object has this UID and is at most [`LEEWAY`] seconds past its `deletionTimestamp`.
fn is_live(object: &Value, uid: &str, now: Timestamp) -> bool {
    let metadata = &object["metadata"];
    let ended: Option<Timestamp> = metadata["deletionTimestamp"].as_str().and_then(|text| text.parse().ok());
    metadata["uid"] == *uid && ended.is_none_or(|ended| ended.as_second() + LEEWAY >= now.as_second())
}
