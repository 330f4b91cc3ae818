//! ConfigMap strategy.

use corten_api::api::core::v1::ConfigMap;
use corten_api::field::{FieldErrors, Problem};
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::{Value, json};

use crate::ColumnHead;
use crate::kind::{Kind, names_of};
use crate::table::{AGE, NAME, column};

/// Maximum total size of all values, in bytes.
pub(crate) const MAX_DATA_BYTES: usize = 1 << 20;

pub(crate) struct ConfigMaps;

impl Kind for ConfigMaps {
    type Object = ConfigMap;

    const NAMES: Names<'static> = Names { short: &["cm"], ..names_of::<ConfigMap>("configmap") };
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, column("Data"), AGE];

    fn cells(map: &ConfigMap, _now: Timestamp) -> Vec<Value> {
        let count =
            map.data.as_ref().map_or(0, |data| data.len()) + map.binary_data.as_ref().map_or(0, |data| data.len());
        vec![json!(count)]
    }

    fn validate(map: &ConfigMap, old: Option<&ConfigMap>, errs: &mut FieldErrors) {
        let texts = map.data.iter().flatten().map(|(key, value)| (key, value.len()));
        let binaries = map.binary_data.iter().flatten().map(|(key, value)| (key, value.0.len()));
        let mut bytes = 0;
        for (key, length) in texts {
            validate_key(key, &format!("data[{key}]"), errs);
            bytes += length;
        }
        for (key, length) in binaries {
            validate_key(key, &format!("binaryData[{key}]"), errs);
            if map.data.as_ref().is_some_and(|data| data.contains_key(key)) {
                errs.invalid(format!("data[{key}]"), key, "duplicate of key present in binaryData");
            }
            bytes += length;
        }
        if bytes > MAX_DATA_BYTES {
            errs.push("", Problem::TooLong(MAX_DATA_BYTES));
        }
        let Some(old) = old.filter(|old| old.immutable == Some(true)) else { return };
        let why = "field is immutable when `immutable` is set";
        if map.immutable != Some(true) {
            errs.forbidden("immutable", why);
        }
        if map.data != old.data {
            errs.forbidden("data", why);
        }
        if map.binary_data != old.binary_data {
            errs.forbidden("binaryData", why);
        }
    }
}

/// Validates a ConfigMap or Secret key, which must be usable as a file name.
pub(crate) fn validate_key(key: &str, path: &str, errs: &mut FieldErrors) {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    if key.is_empty() || !key.chars().all(is_allowed) {
        let why = "a valid config key must consist of alphanumeric characters, '-', '_' or '.' (e.g. 'key.name',  or 'KEY_NAME',  or 'key-name', regex used for validation is '[-._a-zA-Z0-9]+')";
        errs.invalid(path, key, why);
    } else if key == "." || key.starts_with("..") {
        errs.invalid(
            path,
            key,
            if key == "." {
                "must not be '.'"
            } else if key == ".." {
                "must not be '..'"
            } else {
                "must not start with '..'"
            },
        );
    } else if key.len() > 253 {
        errs.invalid(path, key, "must be no more than 253 characters");
    }
}
