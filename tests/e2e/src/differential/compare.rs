//! Finds the differences between two normalized responses.

use std::collections::BTreeSet;

use serde_json::Value;

use super::case::Case;

/// Maximum number of characters printed of one value.
const MAX_EXCERPT: usize = 600;

/// The result of one request.
pub(super) struct Outcome {
    /// Differences that are not accepted, and faults of the case itself.
    pub(super) problems: Vec<String>,
    /// Number of accepted differences.
    pub(super) accepted: usize,
}

struct Difference<'a> {
    pointer: String,
    upstream: Option<&'a Value>,
    corten: Option<&'a Value>,
}

pub(super) fn compare(case: &Case, upstream: &Value, corten: &Value) -> Outcome {
    let mut problems = Vec::new();
    if !case.is_met_by(upstream) {
        problems.push(format!("kube-apiserver's response is not what the case expects: {}", excerpt(Some(upstream))));
    }
    let mut differences = Vec::new();
    if upstream["code"] != corten["code"] {
        // The bodies are unrelated.
        differences.push(Difference { pointer: "/code".to_owned(), upstream: Some(upstream), corten: Some(corten) });
    } else if case.only.is_empty() {
        walk(String::new(), Some(upstream), Some(corten), &mut differences);
    } else {
        for pointer in &case.only {
            if upstream.pointer(pointer).is_none() {
                problems.push(format!("kube-apiserver's response has no {pointer}"));
            }
            walk(pointer.clone(), upstream.pointer(pointer), corten.pointer(pointer), &mut differences);
        }
    }
    for pattern in &case.accepted {
        if !differences.iter().any(|difference| covers(pattern, &difference.pointer)) {
            problems.push(format!("{pattern} is an accepted difference, but does not differ"));
        }
    }
    let count = differences.len();
    differences.retain(|found| !case.accepted.iter().chain(&case.ignored).any(|part| covers(part, &found.pointer)));
    problems.extend(differences.iter().map(|Difference { pointer, upstream, corten }| {
        format!("{pointer}\n    upstream: {}\n    corten:   {}", excerpt(*upstream), excerpt(*corten))
    }));
    Outcome { problems, accepted: count - differences.len() }
}

impl Case {
    /// Whether a response has the expected status and the text that `@eventually` waits for.
    pub(super) fn is_met_by(&self, response: &Value) -> bool {
        response["code"] == self.code && self.eventually.as_ref().is_none_or(|text| response.to_string().contains(text))
    }
}

fn walk<'a>(pointer: String, upstream: Option<&'a Value>, corten: Option<&'a Value>, found: &mut Vec<Difference<'a>>) {
    match (upstream, corten) {
        (Some(Value::Object(left)), Some(Value::Object(right))) => {
            for key in left.keys().chain(right.keys()).collect::<BTreeSet<_>>() {
                let escaped = key.replace('~', "~0").replace('/', "~1");
                walk(format!("{pointer}/{escaped}"), left.get(key), right.get(key), found);
            }
        }
        (Some(Value::Array(left)), Some(Value::Array(right))) if left.len() == right.len() => {
            for (index, (left, right)) in left.iter().zip(right).enumerate() {
                walk(format!("{pointer}/{index}"), Some(left), Some(right), found);
            }
        }
        _ if upstream == corten => {}
        _ => found.push(Difference { pointer, upstream, corten }),
    }
}

/// Whether `pointer` is at or below `pattern`, in which `*` matches one segment and `**` any number.
fn covers(pattern: &str, pointer: &str) -> bool {
    fn matches(pattern: &[&str], path: &[&str]) -> bool {
        match (pattern, path) {
            ([], _) => true,
            (["**", rest @ ..], _) => (0..=path.len()).any(|skipped| matches(rest, &path[skipped..])),
            ([first, rest @ ..], [segment, below @ ..]) => (*first == "*" || first == segment) && matches(rest, below),
            (_, []) => false,
        }
    }
    matches(&pattern.split('/').collect::<Vec<_>>(), &pointer.split('/').collect::<Vec<_>>())
}

fn excerpt(value: Option<&Value>) -> String {
    let text = value.map_or_else(|| "absent".to_owned(), Value::to_string);
    match text.char_indices().nth(MAX_EXCERPT) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_accepted_differences_pass() {
        let upstream = json!({"code": 200, "body": {"items": [{"a": 1, "b": null}]}});
        let corten = json!({"code": 200, "body": {"items": [{"a": 2}]}});
        let problems = |code: u16, accepted: &[&str]| {
            let case = Case { code, accepted: accepted.iter().map(|&part| part.into()).collect(), ..Case::default() };
            compare(&case, &upstream, &corten).problems.len()
        };
        assert_eq!(problems(200, &[]), 2);
        assert_eq!(problems(200, &["/body/items/*/a"]), 1);
        assert_eq!(problems(200, &["/**/a", "/**/b"]), 0);
        assert_eq!(problems(200, &["/body", "/warnings"]), 1);
        assert_eq!(problems(201, &["/body"]), 1);
    }
}
