//! The normal forms of paths.
//!
//! Backends disagree about what a path means: they decode it, ignore case or drop parameters. Routing uses the
//! [`strict`] form. The [`loose`] form finds the other routes that a backend could take a path for.

use std::borrow::Cow;
use std::fmt::Write;

use percent_encoding::percent_decode;

/// Deeper nesting of escapes is refused.
const MAX_DECODING_ROUNDS: usize = 3;

/// Returns the normal form of RFC 3986: unreserved characters are decoded, and other escapes are in upper case.
#[must_use]
pub fn strict(path: &str) -> Cow<'_, str> {
    if path.bytes().all(|byte| byte != b'%' && byte.is_ascii_graphic()) {
        return path.into();
    }
    let (mut normal, mut rest) = (String::with_capacity(path.len()), path.as_bytes());
    while let Some(&first) = rest.first() {
        let (byte, length) = escape(rest).map_or((first, 1), |byte| (byte, 3));
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) || (length == 1 && byte.is_ascii_graphic()) {
            normal.push(byte.into());
        } else {
            let _ = write!(normal, "%{byte:02X}");
        }
        rest = &rest[length..];
    }
    normal.into()
}

/// Returns the path as the most lenient backend reads it: decoded, in lower case, and without parameters, empty
/// segments, or dots and spaces at the end of a segment. It does not end with a slash.
#[must_use]
pub fn loose(path: &str) -> String {
    let decoded = decode(path).to_lowercase();
    let names = segments(&decoded).map(|segment| segment.trim_end_matches(['.', ' ']));
    names.filter(|name| !name.is_empty()).flat_map(|name| ["/", name]).collect()
}

/// Refuses a path that some backend would resolve to another directory, or cut short.
pub fn validate(path: &str) -> Result<(), &'static str> {
    if !path.starts_with('/') {
        return Err("the path must begin with a slash");
    }
    if path.is_ascii() && !path.bytes().any(|byte| matches!(byte, b'%' | b'\\')) && !path.contains("/.") {
        return Ok(());
    }
    let decoded = decode(path);
    if escapes(path).any(|byte| byte.is_none()) || escapes(&decoded).any(|byte| byte.is_some()) {
        Err("the path has an invalid percent-encoding")
    } else if decoded.contains(|letter: char| letter.is_ascii_control()) {
        Err("the path has a control character")
    } else if segments(&decoded).any(|segment| matches!(segment, "." | "..")) {
        Err("the path has a . or .. segment")
    } else {
        Ok(())
    }
}

/// Returns the rest of a path that begins with these whole segments. The prefix does not end with a slash.
#[must_use]
pub fn strip_prefix<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn segments(decoded: &str) -> impl Iterator<Item = &str> {
    decoded.split(['/', '\\']).map(|segment| segment.split([';', '?', '#']).next().unwrap_or_default().trim())
}

fn decode(path: &str) -> Cow<'_, str> {
    if !path.contains('%') {
        return path.into();
    }
    let bytes = (0..MAX_DECODING_ROUNDS).fold(path.as_bytes().to_vec(), |bytes, _| percent_decode(&bytes).collect());
    String::from_utf8_lossy(&bytes).into_owned().into()
}

/// Returns the byte that each percent sign encodes.
fn escapes(text: &str) -> impl Iterator<Item = Option<u8>> {
    text.match_indices('%').map(|(at, _)| escape(&text.as_bytes()[at..]))
}

fn escape(bytes: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = *bytes else { return None };
    Some((char::from(high).to_digit(16)? << 4 | char::from(low).to_digit(16)?) as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn normal_forms() {
        for (path, expected_strict, expected_loose) in [
            ("/", "/", ""),
            ("/%61dmin/", "/admin/", "/admin"),
            ("//ADMIN;v=1/x", "//ADMIN;v=1/x", "/admin/x"),
            ("/a%2fb%5Cc", "/a%2Fb%5Cc", "/a/b/c"),
            ("/%2561dmin.%20", "/%2561dmin.%20", "/admin"),
            ("/CAFÉ", "/CAF%C3%89", "/café"),
        ] {
            assert_eq!((&*strict(path), &*loose(path)), (expected_strict, expected_loose));
        }
    }

    #[test]
    fn traversal_is_refused_in_every_encoding() {
        for path in ["/", "/.well-known/x", "/a..b/...", "/group%2Fproject", "/100%25", "//a"] {
            assert_eq!(validate(path), Ok(()), "{path}");
        }
        let dotted =
            ["/a/../b", "/./a", "/a/..", "/a/%2e%2E/b", "/a%2f..%2fb", "/a/..;/b", "/a\\..\\b", "/%252e%252e/"];
        for path in dotted.into_iter().chain(["*", "/%", "/%zz", "/%u002e", "/a%00", "/a%0a", "/%2525252e"]) {
            assert!(validate(path).is_err(), "{path}");
        }
    }
}
