//! `corten certificate update-kubeconfig`.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corten_admin_api::routes::CLUSTER_INFO;
use corten_client::Connection;
use corten_join::ClusterInfo;
use corten_pki::ClusterCa;
use kube::config::Kubeconfig;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;

use crate::{block_on, kubeconfig, text_file, transport};

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Fingerprint of the new CA, from `corten certificate status`
    #[arg(value_parser = parse_fingerprint)]
    fingerprint: String,
    /// The file to change [default: KUBECONFIG, or ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Change the cluster of this context [default: the current one]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let path = arguments.kubeconfig.clone().map_or_else(default_path, Ok)?;
    let unreadable = || format!("cannot read {}", path.display());
    let text = text_file::read(&path)?;
    let config = Kubeconfig::from_yaml(&text).with_context(unreadable)?;
    let name = arguments.context.as_deref().or(config.current_context.as_deref()).unwrap_or_default();
    let missing = || format!("{} has no context {name:?} with a cluster: choose one with --context", path.display());
    let cluster = kubeconfig::cluster(&config, Some(name)).with_context(missing)?;
    let old = cluster.certificate_authority_data.as_deref().filter(|old| !old.is_empty() && text.contains(old));
    let old =
        old.context("the cluster has no certificate-authority-data on one line: give it a server's pki/ca.crt")?;
    let url = cluster.server.as_deref().unwrap_or_default();
    let server = url.parse().ok().filter(|_| url.starts_with("https://"));
    let mut anonymous = kube::Config::new(server.with_context(|| format!("the server {url:?} is not an HTTPS URL"))?);
    anonymous.proxy_url = kubeconfig::proxy_url(cluster)?;

    let ca = block_on(download_ca(anonymous, &arguments.fingerprint))?;
    // Only this value changes, so comments and unknown fields stay.
    let updated = replace_value(&text, old, &STANDARD.encode(ca.pem()));
    let saved = fs::canonicalize(&path).and_then(|file| corten_base::write_atomic(&file, updated.as_bytes(), 0o600));
    saved.with_context(|| format!("cannot write {}", path.display()))?;
    say!("{} now trusts only the CA {:.8} for {url}.", path.display(), arguments.fingerprint);
    say!(
        "Its credential is unchanged. A client certificate or a service account token of the old keys needs a new one."
    );
    Ok(())
}

/// Downloads the CA certificate with this fingerprint, and checks that it verifies the server. `config` must have no
/// credential, because the first connection is not verified.
async fn download_ca(mut config: kube::Config, fingerprint: &str) -> anyhow::Result<ClusterCa> {
    let url = config.cluster_url.clone();
    let download = async |config: &kube::Config| {
        let connection = Connection::new(transport::client(config)?, Some(url.clone()));
        anyhow::Ok(connection.get::<ClusterInfo>(CLUSTER_INFO.path()).await?)
    };
    config.tls_server_name = Some("kubernetes".to_owned());
    config.root_cert = Some(Vec::new());
    config.accept_invalid_certs = true;
    let ca = ClusterCa::find(&download(&config).await?.certificate_authority, fingerprint).with_context(|| {
        format!(
            "{url} has no CA with the fingerprint {fingerprint}\nhint: check the context, and see `corten certificate \
             status`"
        )
    })?;
    config.root_cert =
        Some(CertificateDer::pem_slice_iter(ca.pem().as_bytes()).flatten().map(|der| der.to_vec()).collect());
    config.accept_invalid_certs = false;
    if let Err(error) = download(&config).await {
        bail!(
            "{url} has no certificate of that CA: {error}\nhint: wait until the rotation has reached the stage renew"
        );
    }
    Ok(ca)
}

/// Replaces a base64 value, except where it is part of a longer one, such as a bundle.
fn replace_value(text: &str, old: &str, new: &str) -> String {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"+/=".contains(c);
    let words = text.split_inclusive(is_separator);
    words
        .flat_map(
            |word| if word.trim_end_matches(is_separator) == old { [new, &word[old.len()..]] } else { [word, ""] },
        )
        .collect()
}

fn default_path() -> anyhow::Result<PathBuf> {
    let mut paths = kubeconfig::default_paths()?;
    ensure!(paths.len() == 1, "KUBECONFIG lists several files: choose one with --kubeconfig");
    Ok(paths.remove(0))
}

fn parse_fingerprint(text: &str) -> Result<String, &'static str> {
    let is_valid = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| text.to_ascii_lowercase()).ok_or("expected the 64 digits that `corten certificate status` prints")
}
