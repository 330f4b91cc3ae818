//! Options and a client for the commands that call the API as the user.

use std::borrow::Cow;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use corten_client::Resource;
use http::Method;
use http_body_util::{BodyExt, Limited};
use kube::client::Body;
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::Value;

use super::{ClusterDirs, DataDir};
use crate::control;

/// The time for a response to begin, and again for a JSON document to arrive.
const TIMEOUT: Duration = Duration::from_secs(60);
const MAX_DOCUMENT_BYTES: usize = 64 << 20;

// Selects the cluster and the credentials.
#[derive(Args)]
pub(super) struct ClusterOptions {
    /// Use the cluster of this kubeconfig [default: KUBECONFIG unless --data-dir is given; else this machine's cluster]
    #[arg(long, value_name = "FILE", global = true)]
    kubeconfig: Option<PathBuf>,
    /// Use this context of the kubeconfig, which defaults to KUBECONFIG or ~/.kube/config
    #[arg(long, value_name = "NAME", global = true, conflicts_with = "data_dir")]
    context: Option<String>,
    /// Directory for persistent state [default: from the configuration file, or /var/lib/corten]
    #[arg(long, value_name = "DIR", global = true)]
    data_dir: Option<PathBuf>,
    /// Corten's configuration file [default: /etc/corten/config.yaml, if it exists]
    #[arg(long, value_name = "FILE", global = true)]
    config: Option<PathBuf>,
}

impl ClusterOptions {
    /// Returns the directories of the cluster on this machine.
    pub(super) fn dirs(&self) -> ClusterDirs {
        ClusterDirs { data: DataDir { data_dir: self.data_dir.clone(), config: self.config.clone() }, run_dir: None }
    }

    /// Connects, and runs `command` to completion.
    pub(super) fn run<T>(&self, command: impl AsyncFnOnce(Connection) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async { command(self.connect().await?).await })
    }

    /// Creates a client from the kubeconfig, or else for the control socket of this machine.
    pub(super) async fn connect(&self) -> anyhow::Result<Connection> {
        let kubeconfig = match (&self.kubeconfig, &self.data_dir) {
            (Some(file), _) => Some(Kubeconfig::read_from(file).context("cannot read --kubeconfig")?),
            (None, Some(_)) => None,
            _ if self.context.is_some() => Some(Kubeconfig::read().context("cannot read a kubeconfig for --context")?),
            (None, None) => Kubeconfig::from_env().context("cannot read KUBECONFIG")?,
        };
        if let Some(kubeconfig) = kubeconfig {
            let options = KubeConfigOptions { context: self.context.clone(), ..KubeConfigOptions::default() };
            let config = kube::Config::from_custom_kubeconfig(kubeconfig, &options).await;
            let mut config = config.context("cannot use the kubeconfig")?;
            // A log that is followed may be silent for any time.
            config.read_timeout = None;
            let server = Some(config.cluster_url.clone());
            let client = kube::Client::try_from(config).context("cannot use the kubeconfig")?;
            return Ok(Connection { client, server });
        }
        let (_, run_dir) = self.dirs().absolute()?;
        let socket = control::socket(&run_dir);
        if let Err(error) = tokio::net::UnixStream::connect(&socket).await {
            bail!(
                "cannot connect to {}: {error}\nhint: start the cluster with `corten up` and run this as root, or use --kubeconfig",
                socket.display()
            );
        }
        Ok(Connection { client: control::client(&run_dir), server: None })
    }
}

// `-n` and `-A`.
#[derive(Args)]
pub(super) struct NamespaceOptions {
    /// Namespace [default: that of the kubeconfig's context, or `default`]
    #[arg(short, long, value_name = "NAME", value_parser = parse_namespace)]
    pub(super) namespace: Option<String>,
    /// All namespaces
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    pub(super) all_namespaces: bool,
}

impl NamespaceOptions {
    /// Returns the selected namespace, or `None` for all.
    pub(super) fn selected<'a>(&'a self, connection: &'a Connection) -> Option<&'a str> {
        (!self.all_namespaces).then(|| self.namespace.as_deref().unwrap_or(connection.client.default_namespace()))
    }
}

fn parse_namespace(text: &str) -> Result<String, &'static str> {
    let is_valid =
        (1..=63).contains(&text.len()) && text.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    is_valid.then(|| text.to_owned()).ok_or("a namespace has 1 to 63 lowercase letters, digits and hyphens")
}

/// A client with the user's credentials.
pub(super) struct Connection {
    pub(super) client: kube::Client,
    /// The server's URL; `None` for the control socket.
    pub(super) server: Option<http::Uri>,
}

/// Query parameters. Those without a value are omitted.
pub(super) type Query<'a> = [(&'a str, Option<&'a str>)];

impl Connection {
    /// Requests a JSON document.
    pub(super) async fn json(&self, method: Method, path: &str, query: &Query<'_>) -> anyhow::Result<Value> {
        let body = read(self.send(method, path, query).await?).await?;
        serde_json::from_slice(&body).context("cannot decode the response")
    }

    /// Requests a JSON document, with additional headers.
    pub(super) async fn json_with_headers(
        &self,
        method: Method,
        path: &str,
        headers: http::HeaderMap,
    ) -> anyhow::Result<Value> {
        let mut request = http::Request::builder().method(method).uri(path).body(Body::empty())?;
        *request.headers_mut() = headers;
        serde_json::from_slice(&read(self.execute(request).await?).await?).context("cannot decode the response")
    }

    /// Sends a request and returns the body of a successful response, which may be a stream.
    pub(super) async fn send(&self, method: Method, path: &str, query: &Query<'_>) -> anyhow::Result<Body> {
        let pairs = query.iter().filter_map(|(name, value)| Some((name, (*value)?)));
        let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
        let uri = if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") };
        self.execute(http::Request::builder().method(method).uri(uri).body(Body::empty())?).await
    }

    async fn execute(&self, request: http::Request<Body>) -> anyhow::Result<Body> {
        let response = tokio::time::timeout(TIMEOUT, self.client.send(request)).await;
        let response = response.context("the server did not respond")?.map_err(|error| self.explain(error))?;
        let code = response.status();
        if code.is_success() {
            return Ok(response.into_body());
        }
        let status: Value = serde_json::from_slice(&read(response.into_body()).await?).unwrap_or_default();
        let message =
            status["message"].as_str().map_or_else(|| format!("the server responded with {code}"), Into::into);
        // A server without the route has no handler for it, and no role that allows it.
        let is_unknown_route = match code.as_u16() {
            404 => message.starts_with("the server could not find"),
            403 => message.contains(" path \"/corten/"),
            405 => message.starts_with("the server does not allow this method"),
            _ => false,
        };
        let hint = if is_unknown_route { "\nhint: the server may run an older release of Corten" } else { "" };
        bail!("{}{hint}", printable(&message))
    }

    /// Resolves `KIND` or `KIND/NAME`, where `KIND` is any name that kubectl accepts.
    pub(super) async fn resolve(&self, argument: &str) -> anyhow::Result<(Resource, Option<String>)> {
        let (kind, name) = argument.split_once('/').map_or((argument, None), |(kind, name)| (kind, Some(name)));
        let is_valid = !kind.is_empty() && name.is_none_or(|name| !name.is_empty() && !name.contains('/'));
        ensure!(is_valid, "{argument:?} is not of the form KIND/NAME, such as deployment/web");
        let resources = tokio::time::timeout(TIMEOUT, corten_client::discover(&self.client)).await;
        let resources = resources.context("the server did not respond")?.map_err(|error| self.explain(error))?;
        ensure!(!resources.is_empty(), "cannot list the server's kinds\nhint: on a worker, use --kubeconfig");
        if let Some(resource) = resources.iter().find(|resource| resource.is_named(kind)) {
            return Ok((resource.clone(), name.map(str::to_owned)));
        }
        let known = resources.iter().map(|resource| resource.kind.to_lowercase());
        let closest = known.map(|known| (strsim::damerau_levenshtein(&known, &kind.to_lowercase()), known)).min();
        let hint = match closest {
            Some((..=2, known)) => format!("did you mean {}?", printable(&known)),
            _ => "write KIND/NAME, such as deployment/web; `kubectl api-resources` lists the kinds".to_owned(),
        };
        bail!("the server has no kind {kind:?}\nhint: {hint}")
    }

    fn explain(&self, error: kube::Error) -> anyhow::Error {
        if let kube::Error::Api(status) = &error {
            return anyhow!("{}", printable(&status.message));
        }
        let server = self.server.as_ref().map_or_else(|| "the control socket".to_owned(), ToString::to_string);
        anyhow!("cannot reach {server}: {}", anyhow::Error::from(error).root_cause())
    }
}

async fn read(body: Body) -> anyhow::Result<bytes::Bytes> {
    let body = tokio::time::timeout(TIMEOUT, Limited::new(body, MAX_DOCUMENT_BYTES).collect()).await;
    let body = body.context("the response timed out")?.map_err(anyhow::Error::from_boxed);
    Ok(body.context("cannot read the response")?.to_bytes())
}

/// Escapes what a terminal would interpret: control characters other than tab, and bidirectional overrides.
pub(super) fn printable(text: &str) -> Cow<'_, str> {
    let is_unsafe =
        |c: char| c.is_control() && c != '\t' || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    if !text.contains(is_unsafe) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unsafe(c) { escaped.extend(c.escape_default()) } else { escaped.push(c) }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_escapes_become_text() {
        assert_eq!(printable("größe\t容器"), "größe\t容器");
        assert_eq!(printable("\x1b[2Ja\r\n\u{9b}\u{202e}"), "\\u{1b}[2Ja\\r\\n\\u{9b}\\u{202e}");
    }
}
