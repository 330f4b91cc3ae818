//! Populates Secrets of type `kubernetes.io/service-account-token` with a non-expiring legacy token.
//!
//! Upstream populates them asynchronously in a controller. Here the signing key never leaves the API server, so they
//! are populated during admission.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corten_api::json::{annotation, text};
use corten_api::names::Names;
use corten_api::status::Status;
use serde_json::{Value, json};

use super::{Attempt, Plugin, is};
use crate::authn::SECRET_TYPE;
use crate::authn::jwt::BoundObject;

const ACCOUNT: &str = "kubernetes.io/service-account.name";
const UID: &str = "kubernetes.io/service-account.uid";

pub(super) struct LegacyTokens;

impl Plugin for LegacyTokens {
    fn mutates(&self, names: &Names) -> bool {
        is(names, "", "Secret")
    }

    fn admit(&self, write: &Attempt<'_>, secret: &mut Value) -> Result<(), Status> {
        let has_token = |secret: &Value| !text(&secret["data"]["token"]).is_empty();
        // An update that replaces the Secret with its manifest removes the token.
        let loses_token = |old: &Value| {
            has_token(old) && !has_token(secret) && annotation(old, ACCOUNT) == annotation(secret, ACCOUNT)
        };
        let needs_token = secret["type"] == SECRET_TYPE && write.old.is_none_or(loses_token);
        if needs_token { populate(write, secret) } else { Ok(()) }
    }
}

/// Populates a token Secret if its ServiceAccount exists.
fn populate(write: &Attempt<'_>, secret: &mut Value) -> Result<(), Status> {
    let namespace = write.namespace.unwrap_or_default();
    let Some(name) = secret["metadata"]["annotations"][ACCOUNT].as_str().map(str::to_owned) else { return Ok(()) };
    let Some(account) = write.find("serviceaccounts", Some(namespace), &name)? else { return Ok(()) };
    let uid = account["metadata"]["uid"].as_str().unwrap_or_default().to_owned();
    let given = secret["metadata"]["annotations"][UID].as_str().unwrap_or_default();
    if !given.is_empty() && given != uid {
        return Ok(());
    }
    let secret_name = secret["metadata"]["name"].as_str().unwrap_or_default();
    let bound = BoundObject { name, uid: uid.clone() };
    let token = write.admission.tokens.issue_legacy(namespace, secret_name, &bound).map_err(Status::internal)?;
    secret["metadata"]["annotations"][UID] = uid.into();
    if !secret["data"].is_object() {
        secret["data"] = json!({});
    }
    for (key, value) in
        [("ca.crt", write.admission.ca_pem.as_str()), ("namespace", namespace), ("token", token.as_str())]
    {
        secret["data"][key] = STANDARD.encode(value).into();
    }
    Ok(())
}
