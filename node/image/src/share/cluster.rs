//! Pulls from the cluster's own registry, which the API server serves.

use std::sync::Arc;

use reqwest::StatusCode;
use url::Url;

use crate::registry::{Client, Transport};
use crate::{Error, Image, ImageRef, ImageStore, PullOptions, Result};

/// The name that is verified. Only the API server has it in a certificate of the cluster's CA, so any address that
/// leads to the server works.
const SERVER_NAME: &str = "kubernetes";
const HTTPS_PORT: u16 = 443;

/// Client for the registry of a node's API server. The registry in an image's name is never contacted.
pub struct ClusterRegistry {
    host: String,
    port: u16,
    tls: Arc<rustls::ClientConfig>,
}

impl ClusterRegistry {
    /// Creates a client. `tls` must present this node's certificate, and trust only the cluster's CA.
    #[must_use]
    pub fn new(host: String, port: u16, tls: Arc<rustls::ClientConfig>) -> Self {
        Self { host, port, tls }
    }

    /// Whether an image can be in this registry, judging by its port alone. This excludes most public images.
    #[must_use]
    pub fn may_serve(&self, reference: &ImageRef) -> bool {
        self.port == HTTPS_PORT || reference.registry().contains(':')
    }

    /// Whether an image is in this registry. `names` are its `HOST:PORT` pairs besides the one that this node uses.
    #[must_use]
    pub fn serves(&self, reference: &ImageRef, names: &[String]) -> bool {
        let address = format!("{}:{}", self.host, self.port);
        names.iter().chain([&address]).any(|name| is_named(reference, name))
    }

    /// Whether the registry has a manifest for the name.
    pub async fn contains(&self, reference: &ImageRef) -> Result<bool> {
        let response = self.client(reference).await?.head_manifest(reference.version()).await;
        let response = response.map_err(|failure| self.error(reference, &failure.message))?;
        // A pull reports other errors.
        Ok(response.status() != StatusCode::NOT_FOUND)
    }

    /// Pulls and unpacks an image.
    pub async fn pull(&self, store: &ImageStore, reference: &ImageRef) -> Result<Image> {
        store.pull_from(reference, self.client(reference).await?).await.map_err(|error| match error {
            Error::Pull { why, .. } => self.error(reference, &why),
            other => other,
        })
    }

    async fn client(&self, reference: &ImageRef) -> Result<Client> {
        let failed = |why: String| self.error(reference, &why);
        let addresses = tokio::net::lookup_host((self.host.as_str(), self.port)).await;
        let addresses = addresses.map_err(|error| failed(format!("cannot resolve {}: {error}", self.host)))?;
        let addresses: Vec<_> = addresses.collect();
        let transport = Transport::pinned(&self.tls, SERVER_NAME, &addresses, PullOptions::default().stall_timeout);
        let root = Url::parse(&format!("https://{SERVER_NAME}:{}/v2", self.port));
        Ok(Client::peer(root.map_err(|error| failed(error.to_string()))?, reference, transport.map_err(failed)?))
    }

    fn error(&self, reference: &ImageRef, why: &str) -> Error {
        let Self { host, port, .. } = self;
        let why = why.replace(&format!("{SERVER_NAME}:{port}"), &format!("{host}:{port}"));
        Error::Pull { reference: reference.to_string(), why }
    }
}

/// Whether the registry of an image is `name`, which has a port.
fn is_named(reference: &ImageRef, name: &str) -> bool {
    let registry = reference.registry();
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
            assert_eq!(is_named(&image.parse().unwrap(), name), expected, "{image} {name}");
        }
    }
}
