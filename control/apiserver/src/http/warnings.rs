//! The `Warning` response header.

use http::HeaderValue;
use http::header::WARNING;

use crate::http::response::Response;

/// Warnings returned to the client with a response.
pub(crate) type Warnings = Vec<String>;

/// Maximum total size of warnings. Above it, each is truncated and the excess is dropped.
const MAX_TOTAL_BYTES: usize = 4 << 10;

/// Length of a truncated warning.
const TRUNCATED_LEN: usize = 256;

/// Returns the warnings, truncated to the size limit.
fn truncated(warnings: &[String]) -> impl Iterator<Item = &str> {
    let all: usize = warnings.iter().map(String::len).sum();
    let longest = if all > MAX_TOTAL_BYTES { TRUNCATED_LEN } else { usize::MAX };
    let cut = move |text: &'_ str| text.floor_char_boundary(longest.min(text.len()));
    let mut left = MAX_TOTAL_BYTES;
    warnings.iter().map_while(move |warning| {
        let text = &warning[..cut(warning)];
        left = left.checked_sub(text.len())?;
        Some(text)
    })
}

/// Adds `Warning` headers (RFC 7234).
pub(crate) fn attach(mut response: Response, warnings: &Warnings) -> Response {
    for warning in truncated(warnings) {
        let text = warning.replace('\\', "\\\\").replace('"', "\\\"");
        if let Ok(header) = HeaderValue::from_str(&format!("299 - \"{text}\"")) {
            response.headers_mut().append(WARNING, header);
        }
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_are_truncated_to_the_limit() {
        let lengths = |warnings: &[String]| truncated(warnings).map(str::len).collect::<Vec<_>>();
        assert_eq!(lengths(&["a".repeat(4000), "b".to_owned()]), [4000, 1], "short enough in all");
        assert_eq!(lengths(&["a".repeat(5000), "b".to_owned()]), [256, 1]);
        assert_eq!(lengths(&vec!["a".repeat(300); 200]), vec![256; 16]);
        assert_eq!(lengths(&["\u{e4}".repeat(3000), "a".repeat(255) + "\u{e4}"]), [256, 255], "whole characters");
    }
}
