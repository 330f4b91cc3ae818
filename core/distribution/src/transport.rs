//! Sends single HTTP requests, and recognizes redirects.

use std::net::SocketAddr;
use std::time::Duration;

use corten_http::{Proxies, client_builder};
use reqwest::header::{ACCEPT_ENCODING, HeaderMap, LOCATION};
use reqwest::{Body, Method, Response};
use url::Url;

use super::failure::Failure;
use super::tls::Tls;

pub(crate) const MAX_REDIRECTS: usize = 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// Sends single HTTP requests, through a proxy where the environment says so.
#[derive(Clone)]
pub struct Transport(reqwest::Client);

impl Transport {
    pub(crate) fn new(tls: &Tls, stall_timeout: Duration) -> Result<Self, String> {
        Self::build(client_builder(tls.client_config(), Proxies::environment()), stall_timeout)
    }

    /// A transport that never uses a proxy.
    pub fn direct(tls: &rustls::ClientConfig, stall_timeout: Duration) -> Result<Self, String> {
        Self::build(client_builder(tls.clone(), Proxies::none()), stall_timeout)
    }

    /// A direct transport that reaches the host `name` at these addresses.
    pub(crate) fn pinned(
        tls: &rustls::ClientConfig,
        name: &str,
        addresses: &[SocketAddr],
        stall_timeout: Duration,
    ) -> Result<Self, String> {
        Self::build(client_builder(tls.clone(), Proxies::none()).resolve_to_addrs(name, addresses), stall_timeout)
    }

    fn build(builder: reqwest::ClientBuilder, stall_timeout: Duration) -> Result<Self, String> {
        builder
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .read_timeout(stall_timeout)
            .build()
            .map(Self)
            .map_err(|error| format!("cannot create an HTTP client: {error}"))
    }

    pub(crate) async fn send(
        &self,
        method: Method,
        url: &Url,
        headers: HeaderMap,
        body: Option<Body>,
    ) -> Result<Response, Failure> {
        let mut request = self.0.request(method, url.clone()).headers(headers).header(ACCEPT_ENCODING, "identity");
        if let Some(body) = body {
            request = request.body(body);
        }
        request.send().await.map_err(|error| Failure::transport(error, url))
    }
}

/// The target of a redirect response.
pub(crate) fn redirect(response: &Response) -> Option<Url> {
    let location = response.headers().get(LOCATION).filter(|_| response.status().is_redirection())?;
    response.url().join(location.to_str().ok()?).ok()
}

/// Whether credentials for `from` may go to `to`: the origin is the same, or upgraded to HTTPS.
pub(crate) fn is_same_server(from: &Url, to: &Url) -> bool {
    from.authority() == to.authority() && (from.scheme() == to.scheme() || to.scheme() == "https")
}
