//! The `filters` parameter of list, prune and event requests.
//!
//! An object must match every filter name, and one value of each; for labels, all values.

use std::collections::BTreeMap;

use corten_base::Timestamp;
use serde_json::Value;

use crate::error::{Error, Result};
use crate::time;

/// Labels of a container, image, volume or network.
pub(crate) type Labels = BTreeMap<String, String>;

/// Filter names and their values.
#[derive(Clone, Debug, Default)]
pub(crate) struct Filters(BTreeMap<String, Vec<String>>);

impl Filters {
    /// Parses `{"name": {"value": true}}` or `{"name": ["value"]}`.
    pub(crate) fn parse(text: &str, accepted: &[&str]) -> Result<Self> {
        let invalid = || Error::bad_request("invalid filter");
        let document: Option<BTreeMap<String, Value>> = serde_json::from_str(text).map_err(|_| invalid())?;
        let mut filters = BTreeMap::new();
        for (name, values) in document.unwrap_or_default() {
            if !accepted.contains(&name.as_str()) {
                return Err(Error::bad_request(format!("invalid filter '{name}'")));
            }
            let values = match values {
                Value::Object(set) => set.into_iter().map(|(value, _)| value).collect(),
                list => serde_json::from_value::<Option<Vec<String>>>(list).map_err(|_| invalid())?.unwrap_or_default(),
            };
            filters.insert(name, values);
        }
        Ok(Self(filters))
    }

    pub(crate) fn values(&self, name: &str) -> &[String] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    /// Whether the filter is absent, or one of its values satisfies `predicate`.
    pub(crate) fn any(&self, name: &str, predicate: impl FnMut(&str) -> bool) -> bool {
        self.values(name).is_empty() || self.values(name).iter().map(String::as_str).any(predicate)
    }

    /// Whether the filter is absent or has exactly this value.
    pub(crate) fn equals(&self, name: &str, text: &str) -> bool {
        self.any(name, |value| value == text)
    }

    /// Whether the filter is absent, or one of its values is `text` or a regular expression found in it.
    pub(crate) fn matches(&self, name: &str, text: &str) -> bool {
        self.any(name, |value| value == text || regex::Regex::new(value).is_ok_and(|pattern| pattern.is_match(text)))
    }

    /// Applies `label` and `label!`, whose values are `key` or `key=value`.
    pub(crate) fn matches_labels(&self, labels: &Labels) -> bool {
        let has = |term: &String| match term.split_once('=') {
            Some((key, value)) => labels.get(key).is_some_and(|found| found == value),
            None => labels.contains_key(term),
        };
        let excluded = self.values("label!");
        self.values("label").iter().all(has) && (excluded.is_empty() || !excluded.iter().all(has))
    }

    /// Returns the value of a boolean filter.
    pub(crate) fn boolean(&self, name: &str) -> Result<Option<bool>> {
        match self.values(name) {
            [] => Ok(None),
            [value] if ["1", "true"].contains(&value.to_lowercase().as_str()) => Ok(Some(true)),
            [value] if ["0", "false"].contains(&value.to_lowercase().as_str()) => Ok(Some(false)),
            values => Err(Error::bad_request(format!("invalid filter '{name}=[{}]'", values.join(" ")))),
        }
    }

    /// Returns the time of the `until` filter.
    pub(crate) fn until(&self, now: Timestamp) -> Result<Option<Timestamp>> {
        match self.values("until") {
            [] => Ok(None),
            [text] => time::parse(text, now).map(Some),
            _ => Err(Error::bad_request("more than one until filter specified")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_encodings_select_the_same_labels() {
        let labels = Labels::from([("a".to_owned(), "1".to_owned()), ("b".to_owned(), String::new())]);
        for (text, expected) in [
            (r#"{"label":{"a=1":true,"b":true}}"#, true),
            (r#"{"label":["a=1","b"]}"#, true),
            (r#"{"label":["a=1","c"]}"#, false),
            (r#"{"label":["a="]}"#, false),
            (r#"{"label!":["a"]}"#, false),
            (r#"{"label!":["c"]}"#, true),
            ("null", true),
        ] {
            assert_eq!(Filters::parse(text, &["label", "label!"]).unwrap().matches_labels(&labels), expected, "{text}");
        }
        assert_eq!(Filters::parse(r#"{"x":[]}"#, &["label"]).unwrap_err().message, "invalid filter 'x'");
    }
}
