//! The `Warning` response header.

use http::HeaderValue;
use http::header::WARNING;

use crate::http::response::Response;

/// Warnings returned to the client with a response.
pub(crate) type Warnings = Vec<String>;

/// Maximum total size of warnings. Above it, each is truncated and the excess is dropped.
const MOST_WARNED: usize = 4 << 10;

/// Length of a truncated warning.
const LONGEST_WARNING: usize = 256;

/// Returns the warnings, truncated to the size limit.
fn truncated(warnings: &[String]) -> impl Iterator<Item = &str> {
    let all: usize = warnings.iter().map(String::len).sum();
    let longest = if all > MOST_WARNED { LONGEST_WARNING } else { usize::MAX };
    let cut = move |text: &'_ str| text.floor_char_boundary(longest.min(text.len()));
    let mut left = MOST_WARNED;
    warnings.iter().map_while(move |warning| {
        let text = &warning[..cut(warning)];
        left = left.checked_sub(text.len())?;
        Some(text)
    })
}

/// Adds `Warning` headers (RFC 7234).
pub(crate) fn attach(mut answer: Response, warnings: &Warnings) -> Response {
    for warning in truncated(warnings) {
        let text = warning.replace('\\', "\\\\").replace('"', "\\\"");
        if let Ok(header) = HeaderValue::from_str(&format!("299 - \"{text}\"")) {
            answer.headers_mut().append(WARNING, header);
        }
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_fit_into_a_head() {
        let lengths = |warnings: &[String]| truncated(warnings).map(str::len).collect::<Vec<_>>();
        assert_eq!(lengths(&["a".repeat(4000), "b".to_owned()]), [4000, 1], "short enough in all");
        assert_eq!(lengths(&["a".repeat(5000), "b".to_owned()]), [256, 1]);
        assert_eq!(lengths(&vec!["a".repeat(300); 200]), vec![256; 16]);
        assert_eq!(lengths(&["\u{e4}".repeat(3000), "a".repeat(255) + "\u{e4}"]), [256, 255], "whole characters");
    }
}
