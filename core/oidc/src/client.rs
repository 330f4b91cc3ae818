//! An HTTP client for identity providers, ACME servers and authentication services.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use corten_base::chain;
use corten_http::{Authorities, Proxies, Trust};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use serde::{Deserialize, Serialize};
use url::{Host, Url};

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_RESPONSE_BYTES: usize = 256 << 10;
const FORBIDDEN_ADDRESS: &str =
    "loopback, link-local, pod and Service addresses are not allowed; name a Service instead";

/// How to reach a server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Remote {
    /// Its URL.
    pub url: String,
    /// PEM certificates to trust instead of the system's.
    pub ca: Option<String>,
    /// The address of the URL's host, if DNS is not to be asked.
    pub address: Option<IpAddr>,
}

impl Remote {
    /// Validates the certificates and the URL, which must have one of these schemes.
    pub fn validate(&self, schemes: &[&str]) -> Result<Url, String> {
        self.trust()?;
        let url = Url::parse(&self.url).ok().filter(|url| {
            schemes.contains(&url.scheme()) && url.username().is_empty() && self.url.parse::<http::Uri>().is_ok()
        });
        url.ok_or_else(|| format!("{:?} must be a URL that begins with {}://", self.url, schemes.join(":// or ")))
    }

    fn trust(&self) -> Result<Trust, String> {
        let Some(pem) = &self.ca else { return Ok(Trust::System) };
        Authorities::from_pem(pem.as_bytes()).map(Trust::Only).map_err(|error| error.to_string())
    }
}

/// A client that follows no redirects and limits the size of responses. Clones share connections.
#[derive(Clone)]
pub struct HttpClient {
    client: reqwest::Client,
    restriction: Option<Restriction>,
}

impl HttpClient {
    /// Creates a client for a server that the cluster's administrator chose. It uses the environment's proxy.
    pub fn new(remote: &Remote) -> Result<Self, String> {
        Self::build(remote, remote.trust()?, Proxies::environment(), None)
    }

    /// Like [`Self::new`], but accepts any certificate. The caller must verify the response, and send no secret.
    pub fn unverified(remote: &Remote) -> Result<Self, String> {
        Self::build(remote, Trust::Insecure, Proxies::environment(), None)
    }

    /// Creates a client for a server that a user of a namespace chose. It reaches neither the host's loopback
    /// interface, nor link-local addresses, where clouds serve credentials, nor those that are `is_internal` to the
    /// cluster, except for the remote's own `address`.
    pub fn restricted(
        remote: &Remote,
        is_internal: impl Fn(IpAddr) -> bool + Send + Sync + 'static,
    ) -> Result<Self, String> {
        let granted = remote.address;
        let restriction = Restriction(Arc::new(move |address| {
            is_local(address) || (is_internal(address.to_canonical()) && Some(address) != granted)
        }));
        // A proxy would resolve names itself, and evade the restriction.
        Self::build(remote, remote.trust()?, Proxies::none(), Some(restriction))
    }

    fn build(
        remote: &Remote,
        trust: Trust,
        proxies: Proxies,
        restriction: Option<Restriction>,
    ) -> Result<Self, String> {
        let url = remote.validate(&["https", "http"])?;
        let mut builder = corten_http::client_builder(trust.tls_config(&[]), proxies);
        if let Some(restriction) = &restriction {
            builder = builder.dns_resolver(restriction.clone());
        }
        if let (Some(host), Some(address)) = (url.host_str(), remote.address) {
            builder = builder.resolve(host, SocketAddr::new(address, 0));
        }
        let client = builder
            .https_only(url.scheme() == "https")
            .redirect(reqwest::redirect::Policy::none())
            .timeout(TIMEOUT)
            .pool_max_idle_per_host(64)
            .build();
        Ok(Self { client: client.map_err(|error| chain(&error))?, restriction })
    }

    /// Sends a request and reads the whole response.
    pub async fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Bytes>, String> {
        let request = reqwest::Request::try_from(request).map_err(|error| chain(&error))?;
        // The rest of the URL can hold credentials.
        let origin = request.url().origin().ascii_serialization();
        if self.restriction.as_ref().is_some_and(|restriction| restriction.forbids(request.url())) {
            return Err(format!("{origin}: {FORBIDDEN_ADDRESS}"));
        }
        let describe = |error: reqwest::Error| format!("{origin}: {}", corten_http::describe(&error.without_url()));
        let mut received = self.client.execute(request).await.map_err(describe)?;
        let mut body = BytesMut::new();
        while let Some(chunk) = received.chunk().await.map_err(describe)? {
            if body.len() + chunk.len() > MAX_RESPONSE_BYTES {
                return Err(format!("{origin}: the response is larger than {} KiB", MAX_RESPONSE_BYTES >> 10));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(http::Response::from(received).map(|_| body.freeze()))
    }
}

/// Decides whether an address is forbidden.
#[derive(Clone)]
struct Restriction(Arc<dyn Fn(IpAddr) -> bool + Send + Sync>);

impl Resolve for Restriction {
    fn resolve(&self, name: Name) -> Resolving {
        let is_forbidden = Arc::clone(&self.0);
        Box::pin(async move {
            let found = tokio::net::lookup_host((name.as_str(), 0)).await?;
            let allowed: Vec<SocketAddr> = found.filter(|address| !is_forbidden(address.ip())).collect();
            if allowed.is_empty() { Err(FORBIDDEN_ADDRESS.into()) } else { Ok(Box::new(allowed.into_iter()) as Addrs) }
        })
    }
}

impl Restriction {
    /// Checks the address in a URL, which does not pass the resolver.
    fn forbids(&self, url: &Url) -> bool {
        match url.host() {
            Some(Host::Ipv4(address)) => self.0(address.into()),
            Some(Host::Ipv6(address)) => self.0(address.into()),
            _ => false,
        }
    }
}

fn is_local(address: IpAddr) -> bool {
    match address.to_canonical() {
        address if address.is_loopback() || address.is_unspecified() => true,
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forbidden_addresses_are_recognized_in_every_notation() {
        let remote = Remote { url: "http://auth".to_owned(), ca: None, address: Some([10, 43, 0, 7].into()) };
        let is_internal = |address| matches!(address, IpAddr::V4(address) if address.octets()[0] == 10);
        let restriction = HttpClient::restricted(&remote, is_internal).unwrap().restriction.unwrap();
        let forbids = |host: &str| restriction.forbids(&format!("http://{host}/").parse().unwrap());
        let local =
            ["127.0.0.1", "127.1", "0x7f000001", "0", "[::1]", "[::ffff:127.0.0.1]", "169.254.1.1", "[fe80::1]"];
        for host in local.into_iter().chain(["10.42.0.2", "0xa2a0002", "[::ffff:10.43.0.8]"]) {
            assert!(forbids(host), "{host}");
        }
        assert_eq!(["10.43.0.7", "192.0.2.1", "example.test"].map(forbids), [false; 3]);
    }
}
