//! Finds parts of JSON text without decoding it. For invalid JSON the results are unspecified, but nothing panics.

use std::ops::Range;

/// Returns the keys of the object at `start`, with their escapes, and the positions of their values. It reads only as
/// far as it is advanced.
pub fn members(json: &[u8], start: usize) -> impl Iterator<Item = (&[u8], Range<usize>)> {
    let (mut at, mut separator) = (start, b'{');
    std::iter::from_fn(move || {
        let (key, start) = key(json, at, std::mem::replace(&mut separator, b','))?;
        at = value_end(json, start)?;
        Some((key, start..at))
    })
    .fuse()
}

/// Returns where the value at a path of keys begins.
#[must_use]
pub fn start_of(json: &[u8], path: &[&str]) -> Option<usize> {
    path.iter().try_fold(0, |object, wanted| {
        let (mut name, mut start) = key(json, object, b'{')?;
        while name != wanted.as_bytes() {
            (name, start) = key(json, value_end(json, start)?, b',')?;
        }
        Some(start)
    })
}

/// Returns the position of the value at a path of keys.
#[must_use]
pub fn find(json: &[u8], path: &[&str]) -> Option<Range<usize>> {
    let start = start_of(json, path)?;
    Some(start..value_end(json, start)?)
}

/// Returns the string values, with their escapes, of a key at any depth. `quoted_key` includes its quotes.
pub fn strings_of<'a>(json: &'a [u8], quoted_key: &'a str) -> impl Iterator<Item = &'a [u8]> {
    memchr::memmem::find_iter(json, quoted_key).filter_map(|at| {
        let start = expect(json, expect(json, at + quoted_key.len(), b':')?, b'"')?;
        Some(&json[start..string_end(json, start)? - 1])
    })
}

/// Whether the text occurs anywhere. A quick way to rule out most objects before decoding them.
#[must_use]
pub fn contains(json: &[u8], text: &str) -> bool {
    memchr::memmem::find(json, text.as_bytes()).is_some()
}

/// Returns the offset after the value that begins at `start`.
#[must_use]
pub fn value_end(json: &[u8], start: usize) -> Option<usize> {
    if !matches!(json.get(start)?, b'{' | b'[' | b'"') {
        return Some(start + json[start..].iter().take_while(|byte| !b",}] \t\r\n".contains(byte)).count());
    }
    let (mut at, mut depth) = (start, 0_usize);
    loop {
        at += 1;
        match json.get(at - 1)? {
            b'"' => at = string_end(json, at)?,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return Some(at);
        }
    }
}

/// Reads a separator, a key and its colon. Returns the key and the start of its value.
fn key(json: &[u8], at: usize, separator: u8) -> Option<(&[u8], usize)> {
    let start = expect(json, expect(json, at, separator)?, b'"')?;
    let end = string_end(json, start)?;
    Some((&json[start..end - 1], skip_whitespace(json, expect(json, end, b':')?)?))
}

fn skip_whitespace(json: &[u8], at: usize) -> Option<usize> {
    Some(at + json.get(at..)?.iter().position(|byte| !byte.is_ascii_whitespace())?)
}

fn expect(json: &[u8], at: usize, byte: u8) -> Option<usize> {
    skip_whitespace(json, at).filter(|at| json[*at] == byte).map(|at| at + 1)
}

/// Returns the offset after the closing quote of the string whose content begins at `at`.
fn string_end(json: &[u8], mut at: usize) -> Option<usize> {
    loop {
        at += memchr::memchr2(b'"', b'\\', json.get(at..)?)? + 1;
        if json[at - 1] == b'"' {
            return Some(at);
        }
        at += 1;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn values_are_found_in_compact_and_indented_text() {
        let object = json!({"x": "\"b\":\"}\\", "y": [{"b": "inner"}, "]"], "a": {"n": -1.5, "b": "outer", "z": null}});
        for text in [format!("{object}"), format!(" {object:#}")] {
            let json = text.as_bytes();
            let parse = |range| serde_json::from_str::<Value>(&text[range]).unwrap();
            let all = members(json, 0).map(|(key, range)| (str::from_utf8(key).unwrap(), parse(range)));
            assert_eq!(all.collect::<Value>(), object);
            for key in ["n", "b", "z", "missing"] {
                assert_eq!(find(json, &["a", key]).map(parse).as_ref(), object["a"].get(key));
            }
            assert_eq!(find(json, &["y", "b"]), None);
            assert_eq!(strings_of(json, "\"b\"").collect::<Vec<_>>(), [b"inner", b"outer"]);
        }
    }

    proptest! {
        #[test]
        fn positions_are_within_any_text(text in r#"\{("a"|[\]\[{}"\\,: 1]){0,30}"#) {
            let json = text.as_bytes();
            let mut ranges = members(json, 0).map(|(_, range)| range).chain(find(json, &["a", "a"]));
            prop_assert!(ranges.all(|range| json.get(range).is_some()));
            prop_assert!(strings_of(json, "\"a\"").all(|found| found.len() < json.len()));
        }
    }
}
