//! Pulls from the cluster's own registry, which the API server serves.

use std::sync::Arc;

use reqwest::StatusCode;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use url::Url;

use crate::client::STALL_TIMEOUT;
use crate::error::{Error, Result};
use crate::reference::ImageRef;
use crate::{Client, Transport};

/// The name that is verified. Only the API server has it in a certificate of the cluster's CA, so any address that
/// leads to the server works.
const SERVER_NAME: &str = "kubernetes";
const HTTPS_PORT: u16 = 443;

/// Client for the registry of a node's API server. The registry in an image's name is never contacted.
#[derive(Clone)]
pub struct ClusterRegistry {
    /// An IPv6 address is in brackets.
    host: String,
    port: u16,
    tls: Arc<rustls::ClientConfig>,
    pub(crate) authority: CertificateDer<'static>,
}

impl ClusterRegistry {
    /// Creates a client. `tls` must present this node's certificate, and trust only the cluster's CA, `ca_pem`.
    pub fn new(host: String, port: u16, tls: Arc<rustls::ClientConfig>, ca_pem: &str) -> Result<Self> {
        let authority = CertificateDer::from_pem_slice(ca_pem.as_bytes());
        let host = if host.contains(':') && !host.starts_with('[') { format!("[{host}]") } else { host };
        Ok(Self { host, port, tls, authority: authority.map_err(|error| Error::invalid("the cluster's CA", error))? })
    }

    /// Whether `registry` (`HOST` or `HOST:PORT`) can be this one, judging by its port alone. Most others cannot.
    #[must_use]
    pub fn may_be(&self, registry: &str) -> bool {
        self.port == HTTPS_PORT || registry.contains(':')
    }

    /// Whether `registry` states this one's port, as do the names of servers that have left the cluster.
    #[must_use]
    pub fn has_port_of(&self, registry: &str) -> bool {
        registry.ends_with(&format!(":{}", self.port))
    }

    /// Whether `registry` is this one. `names` are its `HOST:PORT` pairs besides the one that this node uses.
    #[must_use]
    pub fn has_name(&self, registry: &str, names: &[String]) -> bool {
        let address = format!("{}:{}", self.host, self.port);
        names.iter().chain([&address]).any(|name| is_named(registry, name))
    }

    /// Whether the registry has a manifest for the name.
    pub async fn contains(&self, reference: &ImageRef) -> Result<bool> {
        match self.status(reference).await? {
            status if status.is_server_error() => {
                let why = format!("{}:{}: {}", self.host, self.port, status.to_string().to_ascii_lowercase());
                Err(Error::Pull { reference: reference.to_string(), why })
            }
            // A pull reports other errors.
            status => Ok(status != StatusCode::NOT_FOUND),
        }
    }

    /// Like [`Self::contains`], but false after any error.
    pub async fn confirms(&self, reference: &ImageRef) -> bool {
        self.status(reference).await.is_ok_and(|status| status.is_success())
    }

    async fn status(&self, reference: &ImageRef) -> Result<StatusCode> {
        let failed = |why: String| Error::Pull { reference: reference.to_string(), why: self.with_address(&why) };
        let response = self.client(reference).await.map_err(failed)?.head_manifest(reference.version()).await;
        Ok(response.map_err(|failure| failed(failure.message))?.status())
    }

    /// Returns a client for an image's repository.
    pub async fn client(&self, reference: &ImageRef) -> Result<Client, String> {
        let addresses = tokio::net::lookup_host((self.host.trim_matches(['[', ']']), self.port)).await;
        let addresses = addresses.map_err(|error| format!("cannot resolve {}: {error}", self.host))?;
        let addresses: Vec<_> = addresses.collect();
        let transport = Transport::pinned(&self.tls, SERVER_NAME, &addresses, STALL_TIMEOUT);
        let root = Url::parse(&format!("https://{SERVER_NAME}:{}/v2", self.port));
        Ok(Client::peer(root.map_err(|error| error.to_string())?, reference, transport?))
    }

    /// Replaces the verified name in an error message by the server's address.
    pub(crate) fn with_address(&self, message: &str) -> String {
        let Self { host, port, .. } = self;
        message.replace(&format!("{SERVER_NAME}:{port}"), &format!("{host}:{port}"))
    }
}

/// Whether the registry of an image is `name`, which has a port.
#[must_use]
pub fn is_named(registry: &str, name: &str) -> bool {
    // `localhost/app` is the conventional name of an image that is in no registry.
    name.eq_ignore_ascii_case(registry)
        || (registry != "localhost" && name.eq_ignore_ascii_case(&format!("{registry}:{HTTPS_PORT}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_must_match_in_host_and_port() {
        for (image, name, expected) in [
            ("192.0.2.1:6443/team/app:1", "192.0.2.1:6443", true),
            ("192.0.2.1:5000/team/app:1", "192.0.2.1:6443", false),
            ("192.0.2.1/team/app:1", "192.0.2.1:6443", false),
            ("K8s.test:6443/team/app", "k8s.test:6443", true),
            ("k8s.test/team/app", "k8s.test:443", true),
            ("k8s.test:443/team/app", "k8s.test:443", true),
            ("localhost:6443/team/app", "localhost:6443", true),
            ("localhost/team/app", "localhost:443", false),
            ("kubernetes/pause", "kubernetes:443", false),
        ] {
            assert_eq!(is_named(image.parse::<ImageRef>().unwrap().registry(), name), expected, "{image} {name}");
        }
    }
}
