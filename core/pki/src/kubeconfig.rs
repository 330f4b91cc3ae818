//! Kubeconfig generation.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::Credentials;

/// The extension of a kubeconfig's cluster whose field `servers` lists the URLs of all its servers.
pub const SERVERS_EXTENSION: &str = "corten.dev/servers";

/// A kubeconfig with one cluster, one user and one context named `corten`.
pub(super) fn render(url: &str, servers: &[String], user: &str, ca_pem: &str, credentials: &Credentials) -> String {
    let encode = |text: &str| STANDARD.encode(text);
    let extensions = match servers {
        [] | [_] => String::new(),
        _ => format!(
            "\n    extensions:\n    - name: {SERVERS_EXTENSION}\n      extension:\n        servers: {servers:?}"
        ),
    };
    format!(
        "apiVersion: v1
kind: Config
clusters:
- name: corten
  cluster:
    server: {url}
    certificate-authority-data: {ca}{extensions}
users:
- name: {user}
  user:
    client-certificate-data: {certificate}
    client-key-data: {key}
contexts:
- name: corten
  context:
    cluster: corten
    user: {user}
current-context: corten
",
        ca = encode(ca_pem),
        certificate = encode(&credentials.certificate),
        key = encode(&credentials.key),
    )
}
