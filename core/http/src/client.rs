//! The HTTP client builder.

use rustls::ClientConfig;

use crate::Proxies;

/// Starts a client. The proxy is chosen for each connection, so again after a redirect.
pub fn client_builder(tls: ClientConfig, proxies: Proxies) -> reqwest::ClientBuilder {
    #[expect(clippy::disallowed_methods, reason = "this is the one place")]
    let builder = reqwest::Client::builder();
    builder
        .tls_backend_preconfigured(tls)
        .user_agent(concat!("corten/", env!("CARGO_PKG_VERSION")))
        // This also stops reqwest from reading the environment.
        .proxy(reqwest::Proxy::custom(move |url| proxies.for_url(url).cloned()))
}
