//! Parses case files.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use anyhow::{Context, Result, bail, ensure};
use http::Method;
use regex::Regex;
use serde_json::Value;

pub(super) const JSON: &str = "application/json";
/// Maximum number of macro expansions in one statement, which stops a recursive macro.
const MAX_EXPANSIONS: usize = 100;

static MACRO: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\$([A-Z][A-Z0-9_]*)").expect("a valid pattern"));

/// One request.
#[derive(Debug, Default)]
pub(super) struct Case {
    /// File and line.
    pub(super) location: String,
    /// The status that kube-apiserver must return, which shows that the request tests what it is meant to.
    pub(super) code: u16,
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) headers: Vec<(String, String)>,
    pub(super) body: String,
    /// Repeat the request until the response has the status and contains this text.
    pub(super) eventually: Option<String>,
    /// If not empty, only these parts of the response are compared.
    pub(super) only: Vec<String>,
    /// Parts that must differ.
    pub(super) accepted: Vec<String>,
    /// Parts that may differ.
    pub(super) ignored: Vec<String>,
}

#[derive(Default)]
struct Parser {
    macros: BTreeMap<String, String>,
    ignored: Vec<String>,
    /// Holds the directives for the next request.
    next: Case,
    cases: Vec<Case>,
}

/// Parses files, given by name and text, as one topic.
pub(super) fn parse(files: &[(&str, &str)]) -> Result<Vec<Case>> {
    let mut parser = Parser::default();
    for (name, text) in files {
        for (line, statement) in statements(text) {
            parser.next.location = format!("{name}:{line}");
            parser.statement(&statement).with_context(|| format!("{name}:{line}"))?;
        }
    }
    Ok(parser.cases)
}

/// Joins indented lines to the line before them, without their first two spaces. Returns line numbers and text.
fn statements(text: &str) -> Vec<(usize, String)> {
    let mut statements: Vec<(usize, String)> = Vec::new();
    for (index, line) in text.lines().enumerate() {
        match (line.strip_prefix("  "), statements.last_mut()) {
            (Some(rest), Some((_, statement))) => *statement += &format!("\n{rest}"),
            _ if line.is_empty() || line.starts_with('#') => {}
            _ => statements.push((index + 1, line.to_owned())),
        }
    }
    statements
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_once(char::is_whitespace).unwrap_or((text, ""))
}

impl Parser {
    fn statement(&mut self, statement: &str) -> Result<()> {
        if let Some((name, text)) = statement.strip_prefix('$').and_then(|rest| rest.split_once(" =")) {
            self.macros.insert(name.to_owned(), text.trim().to_owned());
            return Ok(());
        }
        let statement = self.expand(statement)?;
        let (word, rest) = first_word(&statement);
        let (argument, remainder) = first_word(rest);
        ensure!(!["@accept", "@ignore"].contains(&word) || !remainder.is_empty(), "{word} needs a reason");
        match word {
            "@eventually" => self.next.eventually = Some(rest.to_owned()),
            "@header" => self.next.headers.push((argument.trim_end_matches(':').to_owned(), remainder.to_owned())),
            "@only" => self.next.only.extend(rest.split_whitespace().map(str::to_owned)),
            "@accept" => self.next.accepted.push(argument.to_owned()),
            "@ignore" => self.ignored.push(argument.to_owned()),
            _ => self.request(word, argument, remainder)?,
        }
        Ok(())
    }

    fn request(&mut self, code: &str, verb: &str, rest: &str) -> Result<()> {
        let code = code.parse().with_context(|| format!("{code} is neither a directive nor an HTTP status"))?;
        let (method, content_type) = match verb {
            "MERGE" => (Method::PATCH, "application/merge-patch+json"),
            "JSONPATCH" => (Method::PATCH, "application/json-patch+json"),
            "STRATEGIC" => (Method::PATCH, "application/strategic-merge-patch+json"),
            "APPLY" => (Method::PATCH, "application/apply-patch+yaml"),
            _ => (verb.parse()?, JSON),
        };
        let (path, body) = first_word(rest);
        let mut case = std::mem::take(&mut self.next);
        case.body = body.to_owned();
        if !body.is_empty() && !case.headers.iter().any(|(name, _)| name == "Content-Type") {
            case.headers.push(("Content-Type".to_owned(), content_type.to_owned()));
            case.body = serde_saphyr::from_str::<Value>(body)?.to_string();
        }
        self.cases.push(Case { code, method, path: path.to_owned(), ignored: self.ignored.clone(), ..case });
        Ok(())
    }

    /// Replaces `$NAME` and `$NAME(ARGUMENT)`.
    fn expand(&self, text: &str) -> Result<String> {
        let mut text = text.to_owned();
        for _ in 0..MAX_EXPANSIONS {
            let Some(found) = MACRO.find(&text) else { return Ok(text) };
            let definition = self.macros.get(&found.as_str()[1..]);
            let definition = definition.with_context(|| format!("{} is not defined", found.as_str()))?;
            let (argument, length) = argument(&text[found.end()..])?;
            let (range, replacement) = (found.start()..found.end() + length, definition.replace("$*", argument));
            text.replace_range(range, &replacement);
        }
        bail!("more than {MAX_EXPANSIONS} macro expansions")
    }
}

/// Returns the text within the parentheses at the start of `text`, and its length with them.
fn argument(text: &str) -> Result<(&str, usize)> {
    if !text.starts_with('(') {
        return Ok(("", 0));
    }
    let mut depth = 0;
    for (index, letter) in text.char_indices() {
        depth += i32::from(letter == '(') - i32::from(letter == ')');
        if depth == 0 {
            return Ok((&text[1..index], index + 1));
        }
    }
    bail!("unbalanced parentheses")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn macros_expand_and_directives_apply_to_one_request() {
        let text =
            "$P = /things\n$T = {spec: {$*}}\n@only /body\n200 MERGE $P/a $T(rule: 'f(x)',\n   b: 1)\n404 GET $P";
        let cases = parse(&[("file", text)]).unwrap();
        assert_eq!((cases[0].location.as_str(), cases[0].path.as_str()), ("file:4", "/things/a"));
        assert_eq!(cases[0].body, r#"{"spec":{"rule":"f(x)","b":1}}"#);
        assert_eq!((cases[0].only.len(), cases[1].only.len(), cases[1].code), (1, 0, 404));
        assert!(parse(&[("file", "@accept /body")]).is_err());
        assert!(parse(&[("file", "$A = $A\n200 GET $A")]).is_err());
    }
}
