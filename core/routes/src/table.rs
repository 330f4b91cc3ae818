//! The table, and the updates in which it is sent.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use corten_oidc::{Registration, Remote};
use ipnet::IpNet;
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde::{Deserialize, Serialize};

use crate::{ComposeService, Rule, is_default};

type Entries<T> = BTreeMap<Arc<str>, Arc<T>>;
/// The entries that differ; `None` removes one.
type Changes<T> = BTreeMap<Arc<str>, Option<Arc<T>>>;

/// Everything that a proxy serves. Clones share the entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    /// Settings of all sites.
    pub settings: Settings,
    /// Sites by [`Site::key`].
    pub sites: Entries<Site>,
    /// The addresses of each Service port.
    pub endpoints: Entries<Vec<SocketAddr>>,
    /// Certificates by the name of their Secret.
    pub certificates: Entries<Certificate>,
    /// Identity providers by the name of their Secret.
    pub providers: Entries<IdentityProvider>,
    /// The users of basic authentication.
    pub passwords: Entries<Passwords>,
    /// The settings of TLS connections to backends.
    pub backend_tls: Entries<BackendTls>,
    /// The Service ports that belong to compose projects, with their keys in [`Self::endpoints`].
    pub compose: Entries<ComposeService>,
}

/// The hash of each user's password, as `htpasswd` writes it.
pub type Passwords = BTreeMap<String, String>;

/// The settings of TLS connections to a backend.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BackendTls {
    /// The name that is sent and verified.
    pub server_name: String,
    /// Whether the backend's certificate is verified.
    pub verifies: bool,
    /// PEM certificates to trust instead of the system's.
    pub ca: Option<String>,
    /// The proxy's certificate.
    pub client: Option<Certificate>,
}

/// Settings of all sites.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// The ports to listen on, and whether each has TLS.
    pub ports: BTreeMap<u16, bool>,
    /// Clients whose PROXY protocol and `X-Forwarded-*` headers are believed.
    pub trusted_proxies: Vec<IpNet>,
    /// The hosts whose ACME challenges the proxy answers.
    pub acme_hosts: BTreeSet<String>,
    /// The thumbprint of the ACME account's key, which completes the response to any challenge.
    pub acme_thumbprint: Option<String>,
    /// The key of the certificate for handshakes that have no better one.
    #[serde(skip_serializing_if = "is_default")]
    pub default_certificate: Option<String>,
}

/// The rules of one host name on one port. A request uses only the most specific site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Site {
    /// The port.
    pub port: u16,
    /// A name, a wildcard such as `*.example.com`, or `*` for any host.
    pub host: String,
    /// Whether a wildcard stands for any number of labels, and not for exactly one.
    pub is_deep_wildcard: bool,
    /// Keys of [`Table::certificates`]. The first that suits the client is used.
    pub certificates: Vec<String>,
    /// The first rule that matches applies.
    pub rules: Vec<Rule>,
    /// The rule for whole TLS connections, if the backends terminate them.
    #[serde(skip_serializing_if = "is_default")]
    pub passthrough: Option<Rule>,
    /// The host name of its Gateway's listener. A request must use a connection for the same listener.
    #[serde(skip_serializing_if = "is_default")]
    pub listener: Option<String>,
}

impl Site {
    /// Returns the key of a site in [`Table::sites`].
    #[must_use]
    pub fn key(host: &str, port: u16) -> String {
        format!("{host}:{port}")
    }
}

/// A certificate chain and its private key, in PEM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Certificate {
    /// The chain, beginning with the server's certificate.
    pub chain: String,
    /// The key.
    pub key: String,
}

impl Certificate {
    /// Parses both, and verifies that they belong together.
    pub fn load(&self) -> Result<CertifiedKey, String> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(self.chain.as_bytes()).collect();
        let chain = chain.ok().filter(|chain| !chain.is_empty()).ok_or("tls.crt is not a PEM certificate")?;
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes())
            .map_err(|_| "tls.key is not an unencrypted PEM private key")?;
        CertifiedKey::from_der(chain, key, &corten_base::crypto_provider()).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => "tls.key is not the key of the first certificate in tls.crt".into(),
            rustls::Error::InvalidCertificate(why) => format!("tls.crt is not a valid X.509 v3 certificate: {why}"),
            _ => "tls.key must be RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519".into(),
        })
    }
}

/// An OpenID provider, and an application's registration there.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct IdentityProvider {
    /// The issuer.
    pub issuer: Remote,
    /// The registration. Its client ID is empty if only bearer tokens are verified.
    pub registration: Registration,
    /// The audience of bearer tokens.
    pub audience: String,
    /// Lifetime of a session.
    pub session_seconds: u32,
    /// The key that encrypts session cookies; the same on all nodes.
    pub session_key: [u8; 32],
}

/// The changes that turn one table into another.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Update {
    /// Whether it replaces the table.
    is_complete: bool,
    settings: Option<Settings>,
    sites: Changes<Site>,
    endpoints: Changes<Vec<SocketAddr>>,
    certificates: Changes<Certificate>,
    providers: Changes<IdentityProvider>,
    #[serde(skip_serializing_if = "is_default")]
    passwords: Changes<Passwords>,
    #[serde(skip_serializing_if = "is_default")]
    backend_tls: Changes<BackendTls>,
    #[serde(skip_serializing_if = "is_default")]
    compose: Changes<ComposeService>,
}

impl Update {
    /// The size limit of an encoded update.
    pub const MAX_BYTES: usize = 64 << 20;

    /// Returns it as one line of JSON.
    #[must_use]
    pub fn to_line(&self) -> String {
        serde_json::to_string(self).unwrap_or_default() + "\n"
    }
}

impl Table {
    /// Returns the update for a receiver that has `old`, or an unknown table. `None` if nothing has changed.
    #[must_use]
    pub fn changes_since(&self, old: Option<&Self>) -> Option<Update> {
        let (is_complete, empty) = (old.is_none(), Self::default());
        let old = old.unwrap_or(&empty);
        let update = Update {
            is_complete,
            settings: (old.settings != self.settings).then(|| self.settings.clone()),
            sites: difference(&old.sites, &self.sites),
            endpoints: difference(&old.endpoints, &self.endpoints),
            certificates: difference(&old.certificates, &self.certificates),
            providers: difference(&old.providers, &self.providers),
            passwords: difference(&old.passwords, &self.passwords),
            backend_tls: difference(&old.backend_tls, &self.backend_tls),
            compose: difference(&old.compose, &self.compose),
        };
        (update != Update::default()).then_some(update)
    }

    /// Applies an update.
    pub fn apply(&mut self, update: Update) {
        if update.is_complete {
            *self = Self::default();
        }
        if let Some(settings) = update.settings {
            self.settings = settings;
        }
        merge(&mut self.sites, update.sites);
        merge(&mut self.endpoints, update.endpoints);
        merge(&mut self.certificates, update.certificates);
        merge(&mut self.providers, update.providers);
        merge(&mut self.passwords, update.passwords);
        merge(&mut self.backend_tls, update.backend_tls);
        merge(&mut self.compose, update.compose);
    }
}

fn difference<T: Eq>(old: &Entries<T>, new: &Entries<T>) -> Changes<T> {
    let changed = new.iter().filter(|(key, value)| old.get(*key) != Some(value)).map(|(key, _)| key);
    let removed = old.keys().filter(|key| !new.contains_key(*key));
    changed.chain(removed).map(|key| (Arc::clone(key), new.get(key).cloned())).collect()
}

fn merge<T>(entries: &mut Entries<T>, changes: Changes<T>) {
    for (key, value) in changes {
        match value {
            Some(value) => entries.insert(key, value),
            None => entries.remove(&key),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn updates_carry_only_changes_and_reproduce_the_table() {
        let table = |entries: &[(&str, u16)]| {
            let entry = |&(key, port): &(&str, u16)| (key.into(), Arc::new(vec![([10, 0, 0, 1], port).into()]));
            Table { endpoints: entries.iter().map(entry).collect(), ..Table::default() }
        };
        let (old, new) = (table(&[("a", 1), ("b", 1), ("c", 1)]), table(&[("a", 1), ("b", 2), ("d", 1)]));
        for (known, keys) in [(Some(&old), "bcd"), (None, "abd")] {
            let update: Update = serde_json::from_str(&new.changes_since(known).unwrap().to_line()).unwrap();
            assert_eq!(update.endpoints.keys().map(|key| &**key).collect::<String>(), keys);
            let mut received = old.clone();
            received.apply(update);
            assert_eq!(received, new);
        }
        assert_eq!(new.changes_since(Some(&new)), None);
    }
}
