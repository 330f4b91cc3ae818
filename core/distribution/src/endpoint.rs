//! The address, credentials and TLS settings of one server.

use url::Url;

use super::auth::Credential;
use super::tls::Tls;

/// A server that may have an image.
#[derive(Clone)]
pub struct Endpoint {
    /// API root, such as `https://example.com/v2`.
    pub(crate) url: Url,
    /// Repository name after rewrites.
    pub(crate) repository: String,
    /// The image's own registry, if this is a mirror of it.
    pub(crate) namespace: Option<String>,
    pub(crate) credential: Option<Credential>,
    pub(crate) tls: Tls,
    /// HTTPS on a loopback address: only tried if the endpoint before it does not speak plain HTTP.
    pub(crate) is_tls_fallback: bool,
}
