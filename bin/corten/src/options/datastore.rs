//! The options of the store.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use corten_store::Endpoint;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};

const PEER_PORT: u16 = 6444;

/// All of them are saved, and apply only to servers.
pub(crate) const DATASTORE_OPTIONS: [&str; 7] = [
    "datastore-cafile",
    "datastore-certfile",
    "datastore-endpoint",
    "datastore-keyfile",
    "encryption-key-file",
    "etcd-listen",
    "peer-port",
];

#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
#[command(next_help_heading = "Store")]
pub(crate) struct Datastore {
    /// Port on which servers replicate the store; used once there is a second server
    #[arg(long, value_name = "PORT", default_value_t = PEER_PORT, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) peer_port: u16,
    /// File with the keys that encrypt the store; created at the first start [default: encryption.keys in --data-dir]
    #[arg(long, value_name = "FILE")]
    pub(crate) encryption_key_file: Option<PathBuf>,
    /// Serve the etcd v3 API on this address, such as 127.0.0.1:2379, to administrators' client certificates
    #[arg(long, value_name = "ADDRESS", value_parser = listen_address)]
    pub(crate) etcd_listen: Option<SocketAddr>,
    /// Keep the data in the external etcd cluster at these URLs instead of the built-in store
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub(crate) datastore_endpoint: Vec<Endpoint>,
    /// CA certificate of the external etcd [default: the system's]
    #[arg(long, value_name = "FILE")]
    pub(crate) datastore_cafile: Option<PathBuf>,
    /// Client certificate for the external etcd
    #[arg(long, value_name = "FILE")]
    pub(crate) datastore_certfile: Option<PathBuf>,
    /// Private key of --datastore-certfile
    #[arg(long, value_name = "FILE")]
    pub(crate) datastore_keyfile: Option<PathBuf>,
}

impl Datastore {
    pub(crate) fn is_external(&self) -> bool {
        !self.datastore_endpoint.is_empty()
    }

    /// Returns the TLS files that are given, with their options.
    pub(crate) fn files(&self) -> impl Iterator<Item = (&'static str, &Path)> {
        let all = [&self.datastore_cafile, &self.datastore_certfile, &self.datastore_keyfile];
        let names = ["datastore-cafile", "datastore-certfile", "datastore-keyfile"];
        names.into_iter().zip(all).filter_map(|(name, path)| Some((name, path.as_deref()?)))
    }

    /// Checks that the options fit together.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        if let Some((name, _)) = self.files().next().filter(|_| !self.datastore_endpoint.iter().any(Endpoint::is_tls)) {
            bail!("--{name} needs a --datastore-endpoint with https: add one, or `--forget {name}`");
        }
        ensure!(
            self.datastore_certfile.is_some() == self.datastore_keyfile.is_some(),
            "--datastore-certfile and --datastore-keyfile must be given together"
        );
        ensure!(
            self.etcd_listen.is_none() || !self.is_external(),
            "--etcd-listen serves the built-in store: with --datastore-endpoint, use that etcd directly"
        );
        Ok(())
    }

    /// Loads the TLS configuration for the external etcd, if it needs one.
    pub(crate) fn tls(&self) -> anyhow::Result<Option<Arc<ClientConfig>>> {
        if !self.datastore_endpoint.iter().any(Endpoint::is_tls) {
            return Ok(None);
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match &self.datastore_cafile {
            Some(path) => certificates("--datastore-cafile", path)?,
            None => rustls_native_certs::load_native_certs().certs,
        });
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions()?.with_root_certificates(roots);
        let mut config = match self.datastore_certfile.as_ref().zip(self.datastore_keyfile.as_ref()) {
            None => builder.with_no_client_auth(),
            Some((chain, key)) => {
                let unusable =
                    || format!("--datastore-keyfile {} is not the PEM key of the certificate", key.display());
                let key = PrivateKeyDer::from_pem_file(key).with_context(unusable)?;
                builder
                    .with_client_auth_cert(certificates("--datastore-certfile", chain)?, key)
                    .with_context(unusable)?
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Some(Arc::new(config)))
    }
}

fn certificates(option: &str, path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let read = || {
        let all: Vec<CertificateDer> = CertificateDer::pem_file_iter(path)?.collect::<Result<_, _>>()?;
        ensure!(!all.is_empty(), "it has no PEM certificate");
        Ok(all)
    };
    read().with_context(|| format!("cannot use {option} {}", path.display()))
}

fn listen_address(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text.strip_prefix("https://").unwrap_or(text).parse::<SocketAddr>().ok();
    address.filter(|address| address.port() != 0).ok_or("expected an IP address and a port, such as 127.0.0.1:2379")
}
