//! `corten certificate update-kubeconfig`.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corten_join::ServerUrl;
use kube::config::Kubeconfig;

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
    let text = fs::read_to_string(&path).with_context(unreadable)?;
    let config = Kubeconfig::from_yaml(&text).with_context(unreadable)?;
    let name = arguments.context.as_deref().or(config.current_context.as_deref()).unwrap_or_default();
    let missing = || format!("{} has no context {name:?} with a cluster: choose one with --context", path.display());
    let context = config.contexts.iter().find(|context| context.name == name);
    let context = context.and_then(|named| named.context.as_ref()).with_context(missing)?;
    let cluster = config.clusters.iter().find(|cluster| cluster.name == context.cluster);
    let cluster = cluster.and_then(|named| named.cluster.as_ref()).with_context(missing)?;
    let old = cluster.certificate_authority_data.as_deref().filter(|old| !old.is_empty() && text.contains(old));
    let old =
        old.context("the cluster has no certificate-authority-data on one line: give it a server's pki/ca.crt")?;
    let server = cluster.server.as_deref().unwrap_or_default();
    let url = parse_server(server)
        .with_context(|| format!("the server {server:?} is not an HTTPS URL with a name or an IPv4 address"))?;

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ca = runtime.block_on(corten_join::download_ca(&url, &arguments.fingerprint))?;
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

/// In a kubeconfig, the default port is that of HTTPS.
fn parse_server(server: &str) -> Option<ServerUrl> {
    let url = url::Url::parse(server).ok().filter(|url| url.scheme() == "https")?;
    format!("{}:{}", url.host_str()?, url.port_or_known_default()?).parse().ok()
}

fn default_path() -> anyhow::Result<PathBuf> {
    let listed = std::env::var_os("KUBECONFIG").unwrap_or_default();
    let mut paths: Vec<PathBuf> = std::env::split_paths(&listed).filter(|path| !path.as_os_str().is_empty()).collect();
    ensure!(paths.len() <= 1, "KUBECONFIG lists several files: choose one with --kubeconfig");
    let home = || Some(std::env::home_dir()?.join(".kube").join("config"));
    paths.pop().or_else(home).context("there is no home directory: name the file with --kubeconfig")
}

fn parse_fingerprint(text: &str) -> Result<String, &'static str> {
    let is_valid = text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_valid.then(|| text.to_ascii_lowercase()).ok_or("expected the 64 digits that `corten certificate status` prints")
}
