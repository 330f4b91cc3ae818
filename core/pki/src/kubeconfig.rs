//! Kubeconfig generation.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::Credentials;

/// The extension of a kubeconfig's cluster whose field `servers` lists the URLs of all its servers.
pub const SERVERS_EXTENSION: &str = "corten.dev/servers";

/// The contents of a kubeconfig with a token.
#[derive(Default)]
pub struct UserKubeconfig<'a> {
    /// The URL of the API server.
    pub url: &'a str,
    /// The name to verify, if the server's certificate lacks the host of the URL.
    pub tls_server_name: Option<&'a str>,
    /// The URLs of all servers.
    pub servers: &'a [String],
    /// The user's name.
    pub user: &'a str,
    /// The bearer token.
    pub token: &'a str,
    /// The namespace of the context.
    pub namespace: Option<&'a str>,
}

impl UserKubeconfig<'_> {
    pub(super) fn render(&self, ca_pem: &str) -> String {
        // Quoted, because YAML reads names such as `no` and `1` as other types.
        let user = format!("{:?}", self.user);
        let context = format!("{}@corten", self.user);
        document(&UserKubeconfig { user: &user, ..*self }, &context, ca_pem, &format!("token: {}", self.token))
    }
}

/// A kubeconfig with one cluster, one user and one context named `corten`.
pub(super) fn render(url: &str, servers: &[String], user: &str, ca_pem: &str, credentials: &Credentials) -> String {
    let [certificate, key] = [&credentials.certificate, &credentials.key].map(|pem| STANDARD.encode(pem));
    let credential = format!("client-certificate-data: {certificate}\n    client-key-data: {key}");
    document(&UserKubeconfig { url, servers, user, ..UserKubeconfig::default() }, "corten", ca_pem, &credential)
}

fn document(config: &UserKubeconfig<'_>, context: &str, ca_pem: &str, credential: &str) -> String {
    let UserKubeconfig { url, servers, user, .. } = *config;
    let optional =
        |key: &str, value: Option<&str>| value.map(|value| format!("\n    {key}: {value:?}")).unwrap_or_default();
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
    server: {url}{server_name}
    certificate-authority-data: {ca}{extensions}
users:
- name: {user}
  user:
    {credential}
contexts:
- name: {context}
  context:
    cluster: corten
    user: {user}{namespace}
current-context: {context}
",
        ca = STANDARD.encode(ca_pem),
        server_name = optional("tls-server-name", config.tls_server_name),
        namespace = optional("namespace", config.namespace),
    )
}
