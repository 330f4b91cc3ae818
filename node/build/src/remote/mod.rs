//! Fetches the URLs of `ADD` and of remote contexts. Dropping a future cancels its transfer.

mod git;
mod http;

pub use git::Repository;
pub use http::download;
pub(crate) use http::{download_from, file_name};

/// Whether a source is an HTTP or HTTPS URL.
#[must_use]
pub fn is_http(source: &str) -> bool {
    source.starts_with("http://") || source.starts_with("https://")
}

/// Hides the credentials of all URLs in an instruction.
pub(crate) fn redact(text: &str) -> String {
    Vec::from_iter(text.split(' ').map(without_credentials)).join(" ")
}

/// Hides the user and password of a URL.
#[must_use]
pub fn without_credentials(source: &str) -> String {
    let hidden = source.split_once("://").and_then(|(scheme, rest)| {
        let at = rest.split('/').next()?.rfind('@')?;
        Some(format!("{scheme}://xxxxx:xxxxx{}", &rest[at..]))
    });
    hidden.unwrap_or_else(|| source.to_owned())
}
