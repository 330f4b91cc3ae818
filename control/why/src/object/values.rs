//! Reduces a ConfigMap or Secret to its keys and the flaws in the form of their values.
//!
//! Invariant: no part of a value is kept, or quoted in an error.

use std::collections::BTreeMap;
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::LabelMap;
use crate::optional::OrEmpty;

pub(crate) struct Values {
    pub(crate) keys: BTreeMap<String, Option<Flaw>>,
    /// The last write by an owner of its data.
    pub(crate) modified: Option<Timestamp>,
}

/// What is unusual about a value. It is displayed as a predicate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Flaw {
    WholeFile,
    Newline,
    Space,
    Quotes,
    Reference,
    DoubleEncoding,
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::WholeFile => "is a whole file of variables",
            Self::Newline => "ends with a newline",
            Self::Space => "begins or ends with a space",
            Self::Quotes => "includes its quotes",
            Self::Reference => "has a reference to a variable, which is not expanded there",
            Self::DoubleEncoding => "seems to be base64-encoded twice",
        })
    }
}

/// The fields that ConfigMaps and Secrets share.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Source {
    metadata: Metadata,
    data: Option<LabelMap>,
    binary_data: Option<LabelMap>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    managed_fields: Option<Vec<Write>>,
}

#[derive(Deserialize)]
struct Write {
    time: Option<Timestamp>,
    #[serde(default, rename = "fieldsV1")]
    fields: BTreeMap<String, IgnoredAny>,
}

/// Returns `None` if the object cannot be decoded.
pub(super) fn summarize(json: &str, is_secret: bool) -> Option<Values> {
    let Source { metadata, data, binary_data } = serde_json::from_str(json).ok()?;
    let flaw_of = |value: &str| match is_secret {
        true => decode(value)
            .and_then(|text| Flaw::of(&text).or_else(|| reference(&text)).or_else(|| double_encoding(&text))),
        false => Flaw::of(value).or_else(|| reference(value)),
    };
    let keys = data.into_iter().chain(binary_data).flatten().map(|(key, value)| (key, flaw_of(&value))).collect();
    let owns_data = |write: &&Write| ["f:data", "f:stringData"].iter().any(|field| write.fields.contains_key(*field));
    let writes = metadata.managed_fields.or_empty().iter().filter(owns_data);
    Some(Values { keys, modified: writes.filter_map(|write| write.time).max() })
}

impl Flaw {
    /// Returns what is unusual about the value of a variable.
    pub(crate) fn of(value: &str) -> Option<Self> {
        let is_assignment = |line: &str| {
            let is_name = |name: &str| name.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'));
            line.split_once('=').is_some_and(|(name, rest)| is_name(name) && !rest.trim_matches('=').is_empty())
        };
        let is_quoted = |quote| value.strip_prefix(quote).is_some_and(|rest: &str| rest.ends_with(quote));
        Some(match () {
            () if value.contains('\n') && value.lines().any(is_assignment) => Self::WholeFile,
            () if value.trim_end().contains('\n') => return None,
            () if value.ends_with(['\n', '\r']) => Self::Newline,
            () if value.trim() != value => Self::Space,
            () if is_quoted('"') || is_quoted('\'') => Self::Quotes,
            () => return None,
        })
    }
}

fn reference(value: &str) -> Option<Flaw> {
    let mut names = value.split('$').skip(1).filter_map(|rest| rest.strip_prefix(['(', '{']));
    names.any(|name| name.starts_with(|c: char| c.is_ascii_uppercase())).then_some(Flaw::Reference)
}

fn double_encoding(value: &str) -> Option<Flaw> {
    let is_text = |text: String| text.bytes().all(|byte| matches!(byte, b' '..=b'~' | b'\n'));
    (value.len() >= 8 && decode(value).is_some_and(is_text)).then_some(Flaw::DoubleEncoding)
}

fn decode(value: &str) -> Option<String> {
    String::from_utf8(STANDARD.decode(value).ok()?).ok()
}
