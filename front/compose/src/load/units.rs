//! Parsers for booleans, durations, byte sizes and command lines.

use corten_base::{duration, size};

const MAX_BYTES: u64 = 10_u64.pow(18);

pub(super) fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => Some(true),
        "false" | "no" | "n" | "off" => Some(false),
        _ => None,
    }
}

/// Parses a duration such as `1m30s`, and rounds it up to seconds.
pub(super) fn seconds(text: &str) -> Option<u64> {
    let duration = duration::parse_with_days(text)?;
    let seconds = duration.as_secs() + u64::from(duration.subsec_nanos() > 0);
    i32::try_from(seconds).is_ok().then_some(seconds)
}

/// Parses a size such as `1.5g`. All units are binary.
pub(crate) fn bytes(text: &str) -> Option<u64> {
    size::parse_binary(text).filter(|bytes| *bytes < MAX_BYTES)
}

/// Splits a command into words, with a shell's quoting but no expansion.
pub(crate) fn words(text: &str) -> Result<Vec<String>, String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (c, quote) {
            ('\\', None | Some('"')) => {
                word.get_or_insert_default().push(chars.next().ok_or("the command ends with a backslash")?);
            }
            ('"' | '\'', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (_, Some(open)) if c == open => quote = None,
            (' ' | '\t' | '\n', None) => words.extend(word.take()),
            // Docker Compose silently drops the rest of the command here.
            (';' | '&' | '|' | '<' | '>', None) => {
                return Err(format!("the command has an unquoted `{c}`, but no shell runs it: use sh -c \"...\""));
            }
            _ => word.get_or_insert_default().push(c),
        }
    }
    if let Some(open) = quote {
        return Err(format!("the command has no closing {open}"));
    }
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_rounded_up() {
        let valid = [("0", 0), ("10s", 10), ("1m30s", 90), ("1.5h", 5400), ("200ms", 1), ("1s1us", 2), ("1d", 86_400)];
        for (text, expected) in valid {
            assert_eq!(seconds(text), Some(expected), "{text}");
        }
        for text in ["", "10", "s", "1x", "-1s", "1 s", "99999999999h"] {
            assert_eq!(seconds(text), None, "{text}");
        }
    }

    #[test]
    fn sizes_are_binary() {
        assert_eq!(["512", "2k", "1.5G", "64 MiB"].map(bytes), [512, 2048, 3 << 29, 64 << 20].map(Some));
        assert_eq!(["", "m", "1x", "-1", "1,5g"].map(bytes), [None; 5]);
    }

    #[test]
    fn commands_are_split_into_words() {
        assert_eq!(words(r#" a 'b c' "d \" $e" f\ g '' "#).unwrap(), ["a", "b c", "d \" $e", "f g", ""]);
        for text in ["a 'b", "a && b", "a \\"] {
            assert!(words(text).is_err(), "{text}");
        }
    }
}
