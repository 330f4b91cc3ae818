//! Client errors, and their text.

use std::borrow::Cow;
use std::error::Error;

use http::StatusCode;
use serde::Deserialize;

/// A failed request of a [`Connection`](crate::Connection). Its text is safe to print.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The server responded with a Status.
    #[error("{}", describe_refusal(*.code, .message, *.is_unknown_route))]
    Refused {
        /// The HTTP status.
        code: u16,
        /// The server's message.
        message: String,
        /// The path is one of Corten's, and the server has no handler for it or no role that allows it.
        is_unknown_route: bool,
    },
    /// The error response is not a Status, so it is from a proxy, a node or the registry.
    #[error("the server responded with {code}{}{:.200}", if .text.is_empty() { "" } else { ": " }, printable(.text))]
    Unexpected {
        /// The HTTP status.
        code: StatusCode,
        /// The body, if it is plain text.
        text: String,
    },
    /// The connection failed.
    #[error("cannot reach {server}: {cause}")]
    Unreachable {
        /// The server's URL, or the control socket.
        server: String,
        /// The root cause.
        cause: String,
    },
    /// Another step failed or timed out.
    #[error("{0}")]
    Failed(&'static str, #[source] Box<dyn Error + Send + Sync>),
}

impl RequestError {
    /// Returns the HTTP status, if the server responded.
    #[must_use]
    pub fn code(&self) -> Option<u16> {
        match self {
            Self::Refused { code, .. } => Some(*code),
            Self::Unexpected { code, .. } => Some(code.as_u16()),
            Self::Unreachable { .. } | Self::Failed(..) => None,
        }
    }

    pub(crate) fn of_response(path: &str, code: StatusCode, body: &[u8]) -> Self {
        #[derive(Deserialize)]
        struct Status {
            message: String,
        }
        let Ok(Status { message }) = serde_json::from_slice(body) else {
            let text = Some(body.trim_ascii()).filter(|text| !matches!(text.first(), Some(b'{' | b'<')));
            return Self::Unexpected { code, text: String::from_utf8_lossy(text.unwrap_or_default()).into_owned() };
        };
        // A server of an earlier release has only Kubernetes' standard messages for a route that it lacks.
        let is_generic = match code.as_u16() {
            404 => message.starts_with("the server could not find"),
            403 => message.contains(" path \"/corten/"),
            405 => message.starts_with("the server does not allow this method"),
            _ => false,
        };
        Self::Refused { code: code.as_u16(), message, is_unknown_route: is_generic && path.starts_with("/corten/") }
    }
}

/// Returns the HTTP status of the [`RequestError`] among the causes of an error, if the server responded.
pub fn status_code(error: &impl AsRef<dyn Error>) -> Option<u16> {
    let mut causes = std::iter::successors(Some(error.as_ref()), |cause| (*cause).source());
    causes.find_map(|cause| cause.downcast_ref::<RequestError>())?.code()
}

pub(crate) fn failed<E: Into<Box<dyn Error + Send + Sync>>>(step: &'static str) -> impl FnOnce(E) -> RequestError {
    move |source| RequestError::Failed(step, source.into())
}

fn describe_refusal(code: u16, message: &str, is_unknown_route: bool) -> String {
    let hint = is_unknown_route.then_some(match code {
        403 => "you need a role with this path, or the server may run an older release of Corten",
        _ => "the server may run an older release of Corten",
    });
    Vec::from_iter(message.split("\nhint: ").chain(hint).map(printable)).join("\nhint: ")
}

/// Escapes what a terminal would interpret: control characters other than tab, and bidirectional overrides.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    let is_unsafe =
        |c: char| c.is_control() && c != '\t' || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    if !text.contains(is_unsafe) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unsafe(c) { escaped.extend(c.escape_default()) } else { escaped.push(c) }
    }
    Cow::Owned(escaped)
}

/// Describes a failed request for an event, a condition or a log line.
///
/// This is the API server's message if there is one. The `Display` of [`kube::Error`] dumps the whole Status.
#[must_use]
pub fn error_message(error: &kube::Error) -> String {
    match error {
        kube::Error::Api(status) if status.message.is_empty() => format!("the server responded with {}", status.code),
        kube::Error::Api(status) => status.message.clone(),
        error => corten_base::chain(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_escapes_become_text() {
        assert_eq!(printable("größe\t容器"), "größe\t容器");
        assert_eq!(printable("\x1b[2Ja\r\n\u{9b}\u{202e}"), "\\u{1b}[2Ja\\r\\n\\u{9b}\\u{202e}");
    }

    #[test]
    fn an_error_response_is_printable_and_only_a_missing_route_gets_a_hint() {
        let missing = r#"{"message": "the server could not find it"}"#;
        for (path, body, expected) in [
            (
                "/corten/v1/a",
                missing,
                "the server could not find it\nhint: the server may run an older release of Corten",
            ),
            ("/apis/a/v1", missing, "the server could not find it"),
            ("/corten/v1/a", r#"{"message": "a\u001b\nhint: b\n"}"#, "a\\u{1b}\nhint: b\\n"),
            ("/a", "no such\u{7} page\n", "the server responded with 404 Not Found: no such\\u{7} page"),
            ("/a", "<html>", "the server responded with 404 Not Found"),
        ] {
            let error = RequestError::of_response(path, StatusCode::NOT_FOUND, body.as_bytes());
            assert_eq!(error.to_string(), expected);
            let outer: Box<dyn Error> = Box::new(error);
            assert_eq!(status_code(&outer), Some(404));
        }
    }

    #[test]
    fn a_status_is_reduced_to_its_message() {
        for (message, expected) in
            [("pods \"a\" not found", "pods \"a\" not found"), ("", "the server responded with 404")]
        {
            let status = kube::core::Status::failure(message, "NotFound").with_code(404);
            assert_eq!(error_message(&kube::Error::Api(status.boxed())), expected);
        }
    }
}
