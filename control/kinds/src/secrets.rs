//! Secret strategy.

use std::collections::BTreeMap;

use corten_api::api::core::v1::Secret;
use corten_api::field::{FieldErrors, Problem};
use corten_api::k8s_openapi::ByteString;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::{Value, json};

use crate::config_maps::{MAX_DATA_BYTES, validate_key};
use crate::key_pair;
use crate::kind::{Kind, names_of};
use crate::table::{AGE, NAME, column};
use crate::{ColumnHead, text};

pub(crate) struct Secrets;

impl Kind for Secrets {
    type Object = Secret;

    const NAMES: Names<'static> = names_of::<Secret>("secret");
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, column("Type"), column("Data"), AGE];
    const FIELDS: &'static [&'static str] = &["type"];

    fn cells(secret: &Secret, _now: Timestamp) -> Vec<Value> {
        let count = secret.data.as_ref().map_or(0, BTreeMap::len);
        vec![json!(secret.type_), json!(count)]
    }

    fn default(secret: &mut Secret) {
        if let Some(texts) = secret.string_data.take() {
            let data = secret.data.get_or_insert_default();
            data.extend(texts.into_iter().map(|(key, text)| (key, ByteString(text.into_bytes()))));
        }
        text::default_if_empty(&mut secret.type_, "Opaque");
    }

    fn warnings(secret: &Secret, _old: Option<&Secret>) -> Vec<String> {
        if secret.type_.as_deref() != Some("kubernetes.io/tls") {
            return Vec::new();
        }
        let data = |key: &str| secret.data.as_ref().and_then(|data| data.get(key)).map_or(&[][..], |bytes| &bytes.0);
        key_pair::check(data("tls.crt"), data("tls.key")).err().into_iter().collect()
    }

    fn validate(secret: &Secret, old: Option<&Secret>, errs: &mut FieldErrors) {
        let mut bytes = 0;
        for (key, value) in secret.data.iter().flatten() {
            validate_key(key, &format!("data[{key}]"), errs);
            bytes += value.0.len();
        }
        if bytes > MAX_DATA_BYTES {
            errs.push("data", Problem::TooLong(MAX_DATA_BYTES));
        }
        for key in required_keys(secret.type_.as_deref().unwrap_or_default()) {
            if !secret.data.as_ref().is_some_and(|data| data.contains_key(*key)) {
                errs.required(format!("data[{key}]"), "");
            }
        }
        validate_contents(secret, errs);
        let Some(old) = old else { return };
        if secret.type_ != old.type_ {
            errs.invalid("type", secret.type_.as_deref().unwrap_or_default(), "field is immutable");
        }
        if old.immutable == Some(true) {
            let why = "field is immutable when `immutable` is set";
            if secret.immutable != Some(true) {
                errs.forbidden("immutable", why);
            }
            if secret.data != old.data {
                errs.forbidden("data", why);
            }
        }
    }
}

fn required_keys(kind: &str) -> &'static [&'static str] {
    match kind {
        "kubernetes.io/dockercfg" => &[".dockercfg"],
        "kubernetes.io/dockerconfigjson" => &[".dockerconfigjson"],
        "kubernetes.io/tls" => &["tls.crt", "tls.key"],
        _ => &[],
    }
}

/// Validates type-specific requirements other than required keys.
fn validate_contents(secret: &Secret, errs: &mut FieldErrors) {
    let data = |key: &str| secret.data.as_ref().and_then(|data| data.get(key)).map(|bytes| bytes.0.as_slice());
    let json = |key: &str, errs: &mut FieldErrors| {
        if let Some(bytes) = data(key)
            && let Err(error) = serde_json::from_slice::<Option<serde_json::Map<String, Value>>>(bytes)
        {
            errs.invalid(format!("data[{key}]"), "<secret contents redacted>", error.to_string());
        }
    };
    match secret.type_.as_deref().unwrap_or_default() {
        "kubernetes.io/dockercfg" => json(".dockercfg", errs),
        "kubernetes.io/dockerconfigjson" => json(".dockerconfigjson", errs),
        "kubernetes.io/basic-auth" if data("username").is_none() && data("password").is_none() => {
            errs.required("data[username]", "");
            errs.required("data[password]", "");
        }
        "kubernetes.io/ssh-auth" if data("ssh-privatekey").is_none_or(<[u8]>::is_empty) => {
            errs.required("data[ssh-privatekey]", "");
        }
        "kubernetes.io/service-account-token" => {
            const ACCOUNT: &str = "kubernetes.io/service-account.name";
            let named = secret.metadata.annotations.as_ref().and_then(|all| all.get(ACCOUNT));
            if named.is_none_or(String::is_empty) {
                errs.required(format!("metadata.annotations[{ACCOUNT}]"), "");
            }
        }
        _ => {}
    }
}
