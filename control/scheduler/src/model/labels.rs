//! Hashed labels and label selectors.

use std::collections::BTreeMap;

use corten_api::meta::LabelSelector;

use super::hashed;

/// The labels of an object: hashes of keys and values, by key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Labels(Box<[(u64, u64)]>);

impl Labels {
    pub(crate) fn from_api(labels: Option<&BTreeMap<String, String>>) -> Self {
        let pairs = labels.into_iter().flatten().map(|(key, value)| (hashed(key), hashed(value)));
        let mut pairs: Vec<(u64, u64)> = pairs.collect();
        pairs.sort_unstable();
        Self(pairs.into())
    }

    /// The value of a label.
    pub(crate) fn get(&self, key: u64) -> Option<u64> {
        // Objects have few labels, so a linear search is fastest.
        self.0.iter().find(|(label, _)| *label == key).map(|(_, value)| *value)
    }

    /// All labels, key and value.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().copied()
    }
}

/// A label selector. `None` selects nothing.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Selector(Option<Vec<(u64, Test)>>);

/// A requirement on a label's value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Test {
    In(Vec<u64>),
    NotIn(Vec<u64>),
    Exists,
    DoesNotExist,
}

impl Test {
    /// Parses one of the operators common to all selectors; `None` for any other.
    pub(super) fn parse(operator: &str, values: &[String]) -> Option<Self> {
        let values = || {
            let mut values: Vec<u64> = values.iter().map(|value| hashed(value)).collect();
            values.sort_unstable();
            values
        };
        match operator {
            "In" => Some(Self::In(values())),
            "NotIn" => Some(Self::NotIn(values())),
            "Exists" => Some(Self::Exists),
            "DoesNotExist" => Some(Self::DoesNotExist),
            _ => None,
        }
    }

    pub(super) fn matches(&self, value: Option<u64>) -> bool {
        match self {
            Self::In(values) => value.is_some_and(|value| values.contains(&value)),
            Self::NotIn(values) => value.is_none_or(|value| !values.contains(&value)),
            Self::Exists => value.is_some(),
            Self::DoesNotExist => value.is_none(),
        }
    }
}

impl Selector {
    /// Selects nothing.
    pub(crate) const NOTHING: Self = Self(None);

    /// Converts an API selector. A missing selector, or one with an unknown operator, selects nothing.
    pub(crate) fn from_api(selector: Option<&LabelSelector>) -> Self {
        let Some(selector) = selector else { return Self::NOTHING };
        let mut tests = Self::pairs(selector.match_labels.iter().flatten());
        for expression in selector.match_expressions.iter().flatten() {
            let Some(test) = Test::parse(&expression.operator, expression.values.as_deref().unwrap_or_default()) else {
                return Self::NOTHING;
            };
            tests.push((hashed(&expression.key), test));
        }
        Self::sorted(tests)
    }

    /// Creates a selector that requires all labels in the map.
    pub(crate) fn from_map(map: &BTreeMap<String, String>) -> Self {
        Self::sorted(Self::pairs(map.iter()))
    }

    /// Whether the selector is empty and therefore selects everything.
    pub(crate) fn is_everything(&self) -> bool {
        self.0.as_ref().is_some_and(Vec::is_empty)
    }

    /// Returns a label (key and value) that every selected object must have, if there is one.
    pub(crate) fn required_label(&self) -> Option<(u64, u64)> {
        self.0.iter().flatten().find_map(|(key, test)| match test {
            Test::In(values) if values.len() == 1 => Some((*key, values[0])),
            _ => None,
        })
    }

    /// Returns the intersection of two selectors.
    pub(crate) fn and(self, other: Self) -> Self {
        match (self.0, other.0) {
            (Some(tests), Some(other)) => Self::sorted(tests.into_iter().chain(other).collect()),
            _ => Self::NOTHING,
        }
    }

    /// Adds `matchLabelKeys` (`same`) and `mismatchLabelKeys` (`other`) requirements, with values from `labels`. Keys
    /// missing from `labels` are ignored.
    pub(crate) fn with_label_keys(self, labels: &Labels, same: &[String], other: &[String]) -> Self {
        let Some(mut tests) = self.0 else { return self };
        let value = |key: &String| Some((hashed(key), labels.get(hashed(key))?));
        tests.extend(same.iter().filter_map(value).map(|(key, value)| (key, Test::In(vec![value]))));
        tests.extend(other.iter().filter_map(value).map(|(key, value)| (key, Test::NotIn(vec![value]))));
        Self::sorted(tests)
    }

    pub(crate) fn matches(&self, labels: &Labels) -> bool {
        self.0.as_ref().is_some_and(|tests| tests.iter().all(|(key, test)| test.matches(labels.get(*key))))
    }

    fn pairs<'a>(pairs: impl Iterator<Item = (&'a String, &'a String)>) -> Vec<(u64, Test)> {
        pairs.map(|(key, value)| (hashed(key), Test::In(vec![hashed(value)]))).collect()
    }

    /// Normalizes the requirements, so that equivalent selectors compare equal.
    fn sorted(mut tests: Vec<(u64, Test)>) -> Self {
        tests.sort_unstable();
        tests.dedup();
        Self(Some(tests))
    }
}
