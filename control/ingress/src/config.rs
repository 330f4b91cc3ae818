//! The configuration of the controller.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use corten_client::Key;
use corten_oidc::Remote;
use ipnet::IpNet;

use crate::names::hash;
use crate::{DnsZones, NAMESPACE};

/// Configuration of the controller.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The certificate authority for automatic HTTPS, if that is enabled.
    pub acme: Option<AcmeConfig>,
    /// Load balancers in front of the nodes, whose statements about clients are believed.
    pub trusted_proxies: Vec<IpNet>,
    /// The IngressClasses of other controllers that the proxy serves too, and `cert-manager` for its annotations.
    pub replaces: Vec<String>,
    /// The Secret of the certificate for hosts that have none.
    pub default_certificate: Option<Key>,
    /// Whether LoadBalancer Services get addresses from a pool, and not the nodes' own.
    pub has_address_pool: bool,
    /// The pod and Service CIDRs, which a URL of a route reaches only by naming a Service.
    pub internal_ranges: Vec<IpNet>,
    /// Ports of the control plane, which no Gateway may use.
    pub reserved_ports: Vec<u16>,
    /// A secret that all servers share. The keys of session cookies are derived from it.
    pub cluster_secret: String,
}

/// An ACME server, and the cluster's account there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AcmeConfig {
    /// The server's directory.
    pub directory: Remote,
    /// The account's email address.
    pub email: String,
    /// The credentials that bind a new account to one that exists outside ACME.
    pub external_account: Option<ExternalAccount>,
    /// The zones in which challenges are answered by DNS.
    pub dns: DnsZones,
}

/// The credentials of external account binding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalAccount {
    pub(crate) id: String,
    pub(crate) key: Vec<u8>,
}

impl ExternalAccount {
    /// Decodes the key, which certificate authorities give in base64.
    pub fn new(id: String, key: &str) -> Result<Self, String> {
        let key = URL_SAFE_NO_PAD.decode(key.trim_end_matches('=').replace('+', "-").replace('/', "_"));
        let key = key.ok().filter(|key| !key.is_empty()).ok_or("expected the HMAC key in base64, and nothing else")?;
        Ok(Self { id, key })
    }
}

impl AcmeConfig {
    pub(crate) fn account_secret(&self) -> Key {
        Key::new(NAMESPACE, format!("corten-acme-{:.10}", hash(&self.directory.url)))
    }

    pub(crate) fn state_secret(&self, namespace: &str) -> Key {
        Key::new(NAMESPACE, format!("{}-{namespace}", self.account_secret().name))
    }
}
