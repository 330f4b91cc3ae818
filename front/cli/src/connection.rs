//! Options and a client for the commands that call the API as the user.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use corten_client::Resource;
use http::Method;
use http_body_util::{BodyExt, Limited};
use kube::client::Body;
use kube::config::Kubeconfig;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{ClusterDirs, DataDir, Machine, control, failover, kubeconfig, printable};

/// The time for a response to begin, and again for a JSON document to arrive.
const TIMEOUT: Duration = Duration::from_secs(60);
const MAX_DOCUMENT_BYTES: usize = 64 << 20;

// Selects the cluster and the credentials.
#[derive(Args)]
#[expect(missing_docs, reason = "a comment would replace the help text of the command")]
pub struct ClusterOptions {
    /// Use the cluster of this kubeconfig [default: KUBECONFIG unless --data-dir is given; else this machine's cluster;
    /// else ~/.kube/config]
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
    #[must_use]
    pub fn dirs(&self) -> ClusterDirs {
        ClusterDirs { data: DataDir { data_dir: self.data_dir.clone(), config: self.config.clone() }, run_dir: None }
    }

    /// Connects, and runs `command` to completion.
    pub(crate) fn run<T>(
        &self,
        machine: &dyn Machine,
        command: impl AsyncFnOnce(Connection) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async { command(self.connect(machine).await?).await })
    }

    /// Creates a client from the kubeconfig, or else for the control socket of this machine.
    pub async fn connect(&self, machine: &dyn Machine) -> anyhow::Result<Connection> {
        let named = Remote { kubeconfig: self.kubeconfig.clone(), context: self.context.clone() };
        if named.is_given() || self.data_dir.is_none() && !kubeconfig::listed_paths().is_empty() {
            return named.connect().await;
        }
        if !machine.has_cluster(&self.dirs()) && has_default_kubeconfig() {
            return named.connect().await;
        }
        let run_dir = machine.run_dir(&self.dirs())?;
        let socket = control::socket(&run_dir);
        if let Err(error) = corten_platform::connect_socket(&socket).await {
            bail!(
                "cannot connect to {}: {error}\nhint: start the cluster with `corten up` and run this as root, or use --kubeconfig",
                socket.display()
            );
        }
        Ok(Connection { client: control::client(&run_dir), server: None })
    }
}

// Selects a cluster by a kubeconfig. These commands ignore KUBECONFIG, because scripts on a server set it and expect them
// to act on that server.
#[derive(Args)]
#[expect(missing_docs, reason = "a comment would replace the help text of the command")]
pub struct Remote {
    /// Use the cluster of this kubeconfig instead of this machine's
    #[arg(long, value_name = "FILE", conflicts_with_all = ["data_dir", "run_dir", "config"])]
    pub kubeconfig: Option<PathBuf>,
    /// Use this context of the kubeconfig, which defaults to KUBECONFIG or ~/.kube/config
    #[arg(long, value_name = "NAME", conflicts_with_all = ["data_dir", "run_dir", "config"])]
    pub context: Option<String>,
}

impl Remote {
    /// Whether the user has named a cluster.
    #[must_use]
    pub fn is_given(&self) -> bool {
        self.kubeconfig.is_some() || self.context.is_some()
    }

    /// Connects, and runs `command` to completion.
    pub fn run<T>(&self, command: impl AsyncFnOnce(&Connection) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            tokio::time::timeout(TIMEOUT, command(&self.connect().await?)).await.context("the request timed out")?
        })
    }

    /// Creates a client from the kubeconfig.
    pub async fn connect(&self) -> anyhow::Result<Connection> {
        let kubeconfig = kubeconfig::read(self.kubeconfig.as_deref())?;
        Connection::remote(kubeconfig, self.context.clone()).await
    }
}

// Selects the server on this machine, or that of a kubeconfig.
#[derive(Args)]
#[expect(missing_docs, reason = "a comment would replace the help text of the command")]
pub struct ServerOptions {
    #[command(flatten)]
    dirs: ClusterDirs,
    #[command(flatten)]
    remote: Remote,
}

impl ServerOptions {
    fn is_remote(&self, machine: &dyn Machine) -> bool {
        self.remote.is_given() || machine.is_client() && has_default_kubeconfig()
    }

    /// Returns the URL for clients in other networks, if the server is on this machine and has an external address.
    pub(crate) fn external_url(&self, machine: &dyn Machine) -> Option<String> {
        if self.is_remote(machine) { None } else { machine.running_server(&self.dirs).ok()?.external_url }
    }

    /// Runs `command` with a connection and the server's URL. `timeout` is that of a server on this machine.
    pub(crate) fn run<T>(
        &self,
        machine: &dyn Machine,
        timeout: Duration,
        command: impl AsyncFnOnce(&Connection, &str) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        if self.is_remote(machine) {
            return self
                .remote
                .run(async |connection| command(connection, &connection.url().unwrap_or_default()).await);
        }
        let server = machine.running_server(&self.dirs)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let connection = Connection { client: control::client(&server.run_dir), server: None };
            tokio::time::timeout(timeout, command(&connection, &server.url)).await.context("the request timed out")?
        })
    }
}

// `-n` and `-A`.
#[derive(Args)]
pub(crate) struct NamespaceOptions {
    /// Namespace [default: that of the kubeconfig's context, or `default`]
    #[arg(short, long, value_name = "NAME", value_parser = parse_namespace)]
    pub(crate) namespace: Option<String>,
    /// All namespaces
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    pub(crate) all_namespaces: bool,
}

impl NamespaceOptions {
    /// Returns the selected namespace, or `None` for all.
    pub(crate) fn selected<'a>(&'a self, connection: &'a Connection) -> Option<&'a str> {
        (!self.all_namespaces).then(|| self.namespace.as_deref().unwrap_or(connection.client.default_namespace()))
    }
}

/// Whether a text can be the name of an object, and so is safe in a path.
pub(crate) fn is_object_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '.')
}

pub(crate) fn parse_namespace(text: &str) -> Result<String, &'static str> {
    let is_valid =
        (1..=63).contains(&text.len()) && text.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    is_valid.then(|| text.to_owned()).ok_or("a namespace has 1 to 63 lowercase letters, digits and hyphens")
}

/// Whether kubectl would find a kubeconfig without an option.
#[must_use]
pub fn has_default_kubeconfig() -> bool {
    !kubeconfig::listed_paths().is_empty()
        || std::env::home_dir().is_some_and(|home| home.join(".kube/config").exists())
}

/// An error response.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct Refusal {
    code: u16,
    message: String,
}

/// Returns the HTTP status of a failed request of a [`Connection`].
pub(crate) fn status_code(error: &anyhow::Error) -> Option<u16> {
    error.downcast_ref::<Refusal>().map(|refusal| refusal.code)
}

/// A client with the user's credentials.
pub struct Connection {
    /// The client.
    pub client: kube::Client,
    /// The server's URL; `None` for the control socket.
    pub(crate) server: Option<http::Uri>,
}

/// Query parameters. Those without a value are omitted.
pub(crate) type Query<'a> = [(&'a str, Option<&'a str>)];

impl Connection {
    async fn remote(kubeconfig: Kubeconfig, context: Option<String>) -> anyhow::Result<Self> {
        let servers = failover::listed_servers(&kubeconfig, context.as_deref()).context("cannot use the kubeconfig")?;
        let config = kubeconfig::config(kubeconfig, context).await.context("cannot use the kubeconfig")?;
        let (client, server) =
            Box::pin(failover::connect(config, servers)).await.context("cannot use the kubeconfig")?;
        Ok(Self { client, server: Some(server) })
    }

    /// Returns the server's URL; `None` for the control socket.
    pub(crate) fn url(&self) -> Option<String> {
        Some(self.server.as_ref()?.to_string().trim_end_matches('/').to_owned())
    }

    /// Reads a JSON document.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        serde_json::from_value(self.json(Method::GET, path, &[]).await?).context("cannot decode the response")
    }

    /// Sends a JSON document, and reads the one in the response.
    pub(crate) async fn post<T: DeserializeOwned>(&self, path: &str, body: &impl Serialize) -> anyhow::Result<T> {
        let request = http::Request::post(path).header(http::header::CONTENT_TYPE, "application/json");
        let response = self.execute(request.body(serde_json::to_vec(body)?.into())?).await?;
        serde_json::from_slice(&read(response).await?).context("cannot decode the response")
    }

    /// Sends bytes.
    pub(crate) async fn put(&self, path: &str, bytes: Vec<u8>) -> anyhow::Result<()> {
        let request = http::Request::put(path).header(http::header::CONTENT_TYPE, "application/octet-stream");
        read(self.execute(request.body(bytes.into())?).await?).await.map(drop)
    }

    /// Requests a JSON document.
    pub(crate) async fn json(&self, method: Method, path: &str, query: &Query<'_>) -> anyhow::Result<Value> {
        let body = read(self.send(method, path, query).await?).await?;
        serde_json::from_slice(&body).context("cannot decode the response")
    }

    /// Requests a JSON document, with additional headers.
    pub(crate) async fn json_with_headers(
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
    pub(crate) async fn send(&self, method: Method, path: &str, query: &Query<'_>) -> anyhow::Result<Body> {
        self.execute(http::Request::builder().method(method).uri(with_query(path, query)).body(Body::empty())?).await
    }

    /// Opens a connection with another protocol.
    pub(crate) async fn upgrade(
        &self,
        path: &str,
        query: &Query<'_>,
        protocol: &str,
    ) -> anyhow::Result<hyper::upgrade::Upgraded> {
        let request = http::Request::post(with_query(path, query)).header(http::header::CONNECTION, "Upgrade");
        let response = self.exchange(request.header(http::header::UPGRADE, protocol).body(Body::empty())?).await?;
        hyper::upgrade::on(response).await.context("cannot upgrade the connection")
    }

    async fn execute(&self, request: http::Request<Body>) -> anyhow::Result<Body> {
        Ok(self.exchange(request).await?.into_body())
    }

    async fn exchange(&self, request: http::Request<Body>) -> anyhow::Result<http::Response<Body>> {
        let response = tokio::time::timeout(TIMEOUT, self.client.send(request)).await;
        let response = response.context("the server did not respond")?.map_err(|error| self.explain(error))?;
        let code = response.status();
        if code.is_success() || code == http::StatusCode::SWITCHING_PROTOCOLS {
            return Ok(response);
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
        let hint = match code.as_u16() {
            403 if is_unknown_route => {
                "\nhint: you need a role with this path, or the server may run an older release of Corten"
            }
            _ if is_unknown_route => "\nhint: the server may run an older release of Corten",
            _ => "",
        };
        let lines = Vec::from_iter(message.split("\nhint: ").map(printable));
        Err(Refusal { code: code.as_u16(), message: lines.join("\nhint: ") + hint }.into())
    }

    /// Resolves `KIND` or `KIND/NAME`, where `KIND` is any name that kubectl accepts.
    pub(crate) async fn resolve(&self, argument: &str) -> anyhow::Result<(Resource, Option<String>)> {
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

    /// Shortens an error to its cause.
    pub fn explain(&self, error: kube::Error) -> anyhow::Error {
        if let kube::Error::Api(status) = &error {
            return anyhow!("{}", printable(&status.message));
        }
        let server = self.server.as_ref().map_or_else(|| "the control socket".to_owned(), ToString::to_string);
        anyhow!("cannot reach {server}: {}", anyhow::Error::from(error).root_cause())
    }
}

fn with_query(path: &str, query: &Query<'_>) -> String {
    let pairs = query.iter().filter_map(|(name, value)| Some((name, (*value)?)));
    let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}

async fn read(body: Body) -> anyhow::Result<bytes::Bytes> {
    let body = tokio::time::timeout(TIMEOUT, Limited::new(body, MAX_DOCUMENT_BYTES).collect()).await;
    let body = body.context("the response timed out")?.map_err(anyhow::Error::from_boxed);
    Ok(body.context("cannot read the response")?.to_bytes())
}
