//! Parser for the table of known differences in docs/reference/compat.md.

use std::fs;
use std::path::Path;

/// Patterns of API property keys that may differ, each with its reason.
pub(crate) struct KnownDifferences {
    rows: Vec<(String, String)>,
}

impl KnownDifferences {
    pub(crate) fn read() -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the project's directory");
        let text =
            fs::read_to_string(root.join("docs/reference/compat.md")).expect("docs/reference/compat.md is there");
        Self::parse(&text)
    }

    /// Parses every table row whose first cell contains patterns in backquotes.
    fn parse(text: &str) -> Self {
        let mut rows = Vec::new();
        for line in text.lines().filter(|line| line.starts_with("| `")) {
            let mut cells = line.trim_matches('|').split(" | ");
            let (patterns, reason) = (cells.next().unwrap_or_default(), cells.next().unwrap_or_default().trim());
            assert!(!reason.is_empty(), "a row of docs/reference/compat.md gives no reason: {line}");
            rows.extend(patterns.split('`').skip(1).step_by(2).map(|pattern| (pattern.to_owned(), reason.to_owned())));
        }
        Self { rows }
    }

    pub(crate) fn contains(&self, key: &str) -> bool {
        self.rows.iter().any(|(pattern, _)| matches(pattern, key))
    }

    /// Patterns that match none of the differences.
    pub(crate) fn stale<'a>(&self, differences: impl Iterator<Item = &'a str> + Clone) -> Vec<&str> {
        let patterns = self.rows.iter().map(|(pattern, _)| pattern.as_str());
        patterns.filter(|pattern| !differences.clone().any(|key| matches(pattern, key))).collect()
    }
}

/// Returns whether `pattern`, in which `*` matches any text, matches the whole key.
fn matches(pattern: &str, key: &str) -> bool {
    let Some((head, rest)) = pattern.split_once('*') else { return pattern == key };
    let Some(mut remaining) = key.strip_prefix(head) else { return false };
    let mut parts: Vec<&str> = rest.split('*').collect();
    let tail = parts.pop().unwrap_or_default();
    for part in parts {
        let Some(at) = remaining.find(part) else { return false };
        remaining = &remaining[at + part.len()..];
    }
    remaining.ends_with(tail)
}

#[test]
fn wildcard_matches_any_text() {
    assert!(matches("GET /api/*", "GET /api/v1/pods"));
    assert!(matches("* /api/*/pods ?watch", "GET /api/v1/pods ?watch"));
    assert!(matches("a", "a"));
    for (pattern, key) in [("a", "ab"), ("* /api/*/pods", "GET /api/v1/pods ?x"), ("b*", "ab"), ("*ab*ba", "aba")] {
        assert!(!matches(pattern, key), "{pattern} {key}");
    }
}

#[test]
fn unused_rows_are_reported_as_stale() {
    let compat = KnownDifferences::parse("| what | why |\n|---|---|\n| `a*`, `b` | beta |\n| `c` | gone |\n");
    assert!(compat.contains("ab") && compat.contains("b") && !compat.contains("d"));
    assert_eq!(compat.stale(["a1", "b"].into_iter()), ["c"]);
}
