//! OpenAPI value validation, with ratcheting.

use std::collections::HashSet;
use std::sync::Arc;

use corten_api::field::{FieldError, FieldErrors, Problem};
use serde_json::{Map, Value};

use super::keywords::Range;
use super::lists::{OldItems, is_unchanged};
use super::node::{Junctors, Node};
use super::{MAX_ERRORS, Path, scalars, shown};

/// Validates the value at `prefix`. Errors in values that are unchanged from `old` are dropped.
pub(super) fn validate(node: &Node, new: &Value, old: Option<&Value>, prefix: &Path<'_>, errs: &mut FieldErrors) {
    // Most objects are valid, so the first pass neither formats errors nor correlates values.
    if Report::silent(node, new).failures == 0 {
        return;
    }
    let mut report = Report { prefix: Some(prefix), ..Report::default() };
    report.value(node, new, old, &Path::ROOT);
    let mut seen = HashSet::new();
    errs.0.extend(report.errors.into_iter().filter(|error| seen.insert(error.to_string())));
}

/// The result of a validation.
#[derive(Default)]
pub(super) struct Report<'a> {
    /// The prefix of fields in errors; `None` if failures are only counted.
    prefix: Option<&'a Path<'a>>,
    errors: Vec<FieldError>,
    failures: usize,
    /// How many checks applied. Of several failed alternatives, that with the most is reported.
    checks: usize,
}

impl Report<'_> {
    fn silent(node: &Node, value: &Value) -> Self {
        let mut report = Self::default();
        report.value(node, value, None, &Path::ROOT);
        report
    }

    pub(super) fn fail(&mut self, path: &Path<'_>, problem: impl FnOnce() -> Problem) {
        self.failures += 1;
        if let Some(prefix) = self.prefix.filter(|_| self.errors.len() < MAX_ERRORS) {
            let field = if path.is_root() { prefix.field_name() } else { prefix.field(&path.to_string()).into() };
            self.errors.push(FieldError { field, problem: problem() });
        }
    }

    fn value(&mut self, node: &Node, value: &Value, old: Option<&Value>, path: &Path<'_>) {
        let (errors, failures) = (self.errors.len(), self.failures);
        self.checks += 5 + scalars::check_type(node, value, path, self);
        if let Some(extra) = &node.extra {
            if let Some(junctors) = extra.junctors.as_ref().filter(|_| !value.is_null()) {
                self.junctors(junctors, value, path);
            }
            self.checks += scalars::check_constraints(extra, value, path, self);
        }
        match value {
            Value::Array(items) => self.array(node, items, old, path),
            Value::Object(map) => self.object(node, map, old, path),
            _ => {}
        }
        if self.failures > failures && old.is_some_and(|old| is_unchanged(node, value, old)) {
            self.errors.truncate(errors);
            self.failures = failures;
        }
    }

    fn array<'v>(&mut self, node: &Node, items: &'v [Value], old: Option<&'v Value>, path: &Path<'_>) {
        if let Some(child) = &node.items {
            let olds = OldItems::new(node, old);
            for (index, item) in items.iter().enumerate() {
                self.value(child, item, olds.find(node, item), &path.index(index));
            }
        }
        if let Some(bounds) = node.bounds() {
            self.size(items.len(), bounds.items, "items", path);
        }
    }

    fn object(&mut self, node: &Node, map: &Map<String, Value>, old: Option<&Value>, path: &Path<'_>) {
        if let Some(bounds) = node.bounds() {
            self.size(map.len(), bounds.properties, "properties", path);
        }
        for (name, field) in map {
            if let Some(child) = node.field(name) {
                // The old object was converted to the request's version, so its type information tells nothing.
                let old = old.filter(|_| !node.is_root || !matches!(name.as_str(), "apiVersion" | "kind"));
                self.value(child, field, old.and_then(|old| old.get(name)), &path.field(name));
            } else if node.allows_additional == Some(false) {
                let why = || format!("{path}.{name} in body is a forbidden property");
                self.fail(path, || Problem::Invalid(format!("{name:?}"), why()));
            }
        }
        for name in node.required.iter().filter(|name| !map.contains_key(&***name)) {
            self.fail(&path.field(name), || Problem::Required(String::new()));
        }
    }

    fn size(&mut self, size: usize, range: Range<i64>, unit: &str, path: &Path<'_>) {
        let count = i64::try_from(size).unwrap_or(i64::MAX);
        if let Some(min) = range.min.filter(|min| count < *min) {
            let why = || format!("{path} in body should have at least {min} {unit}");
            self.fail(path, || Problem::Invalid(size.to_string(), why()));
        }
        if let Some(max) = range.max.filter(|max| count > *max) {
            self.fail(path, || Problem::TooMany(size, usize::try_from(max).unwrap_or(0)));
        }
    }

    fn junctors(&mut self, junctors: &Junctors, value: &Value, path: &Path<'_>) {
        let is_valid = |node: &&Arc<Node>| Self::silent(node, value).failures == 0;
        let fail = |report: &mut Self, why: &str| {
            report.fail(&Path::ROOT, || Problem::Invalid(shown(&"".into()), format!("{:?} {why}", path.to_string())));
        };
        if !junctors.any_of.is_empty() && !junctors.any_of.iter().any(|node| is_valid(&node)) {
            fail(self, "must validate at least one schema (anyOf)");
            self.closest(&junctors.any_of, value, path);
        }
        match junctors.one_of.iter().filter(is_valid).count() {
            0 if !junctors.one_of.is_empty() => {
                fail(self, "must validate one and only one schema (oneOf). Found none valid");
                self.closest(&junctors.one_of, value, path);
            }
            0 | 1 => {}
            many => {
                fail(self, &format!("must validate one and only one schema (oneOf). Found {many} valid alternatives"));
            }
        }
        let mut valid = 0;
        for node in &junctors.all_of {
            let before = self.failures;
            self.value(node, value, None, path);
            valid += usize::from(self.failures == before);
        }
        if valid < junctors.all_of.len() {
            let none = if valid == 0 { ". None validated" } else { "" };
            fail(self, &format!("must validate all the schemas (allOf){none}"));
        }
        if junctors.not.iter().any(|node| is_valid(&node)) {
            fail(self, "must not validate the schema (not)");
        }
    }

    /// Reports the errors of the alternative that came closest.
    fn closest(&mut self, alternatives: &[Arc<Node>], value: &Value, path: &Path<'_>) {
        if self.prefix.is_some()
            && let Some(node) = alternatives.iter().rev().max_by_key(|node| Self::silent(node, value).checks)
        {
            self.value(node, value, None, path);
        }
    }
}
