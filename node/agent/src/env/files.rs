//! Environment variables from files that an earlier container wrote to a volume: `fileKeyRef` (KEP-3721).

use std::collections::BTreeMap;

/// Contents of the files that exist, by volume and path.
pub(crate) type Files = BTreeMap<(String, String), String>;

const BLANK: [char; 2] = [' ', '\t'];

/// Returns the value of a key; `None` if the file does not define it.
///
/// The syntax is a small subset of the shell's: `KEY='value'`, where the value is literal and may span lines; a blank
/// after `=` makes it empty; `#` starts a comment at the beginning of a line or after a value. Every line before the key
/// must be valid.
pub(super) fn value(text: &str, key: &str) -> Result<Option<String>, String> {
    let text = text.replace("\r\n", "\n");
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let number = text[..text.len() - rest.len()].matches('\n').count() + 1;
        let invalid = |what: &str| format!("invalid environment variable format at line {number}: {what}");
        rest = rest.trim_start_matches(BLANK);
        let line = line_of(rest);
        if line.is_empty() || line.starts_with('#') {
            rest = after_line(rest);
            continue;
        }
        let (name, _) = line.split_once('=').ok_or_else(|| invalid("missing '='"))?;
        if name.is_empty() || name.ends_with(BLANK) {
            return Err(invalid("'=' must follow the name of a variable"));
        }
        let raw = &rest[name.len() + 1..];
        let (value, after) = match raw.strip_prefix('\'') {
            Some(quoted) => quoted.split_once('\'').ok_or_else(|| invalid("a single quote is not closed"))?,
            None if raw.starts_with(BLANK) => ("", &raw[line_of(raw).len()..]),
            None => return Err(invalid("the value must be in single quotes")),
        };
        let trailing = line_of(after).trim_start_matches(BLANK);
        if !trailing.is_empty() && !trailing.starts_with('#') {
            return Err(invalid("only a comment may follow the value"));
        }
        if name == key {
            return Ok(Some(value.to_owned()));
        }
        rest = after_line(after);
    }
    Ok(None)
}

fn line_of(text: &str) -> &str {
    text.split('\n').next().unwrap_or_default()
}

fn after_line(text: &str) -> &str {
    text.split_once('\n').map_or("", |(_, rest)| rest)
}

#[cfg(test)]
mod tests {
    use super::value;

    #[test]
    fn values_are_parsed_by_key() {
        let text = "# A='0'\n\n  A='1' # said\nB='two words\nand #lines'\nC= \t'ignored'\nD='x=y'#\nF='x'\r\nA='2'";
        for (key, expected) in
            [("A", Some("1")), ("B", Some("two words\nand #lines")), ("C", Some("")), ("D", Some("x=y")), ("E", None)]
        {
            assert_eq!(value(text, key), Ok(expected.map(str::to_owned)), "{key}");
        }
    }

    #[test]
    fn lines_before_the_key_must_be_valid() {
        for line in ["A", "='x'", "A ='x'", "A=x", "A=", "A=\"x\"", "A='x", "A='x''y'"] {
            let text = format!("B='1'\n{line}\n");
            assert_eq!(value(&text, "B"), Ok(Some("1".to_owned())), "{line}");
            assert!(value(&text, "C").is_err_and(|error| error.contains("at line 2: ")), "{line}");
        }
    }
}
