//! The options that select a cluster and a namespace, and the connection that they lead to.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use corten_client::{Connection, Resource};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::runtime::block_on_within;
use crate::{ClusterDirs, DataDir, Machine, block_on, control, failover, kubeconfig, printable};

/// The time for all requests of a command that uses a kubeconfig in place of this machine's server.
const TIMEOUT: Duration = Duration::from_secs(60);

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
        command: impl AsyncFnOnce(Connection) -> Result<T>,
    ) -> Result<T> {
        block_on(async { command(self.connect(machine).await?).await })
    }

    /// Creates a client from the kubeconfig, or else for the control socket of this machine.
    pub async fn connect(&self, machine: &dyn Machine) -> Result<Connection> {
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
        Ok(control::connect(&run_dir))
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
    pub fn run<T>(&self, command: impl AsyncFnOnce(&Connection) -> Result<T>) -> Result<T> {
        block_on_within(TIMEOUT, async { command(&self.connect().await?).await })
    }

    /// Creates a client from the kubeconfig.
    pub async fn connect(&self) -> Result<Connection> {
        let kubeconfig = kubeconfig::read(self.kubeconfig.as_deref())?;
        Box::pin(failover::connect(kubeconfig, self.context.clone())).await.context("cannot use the kubeconfig")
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
        command: impl AsyncFnOnce(&Connection, &str) -> Result<T>,
    ) -> Result<T> {
        if self.is_remote(machine) {
            return self
                .remote
                .run(async |connection| command(connection, &connection.url().unwrap_or_default()).await);
        }
        let server = machine.running_server(&self.dirs)?;
        block_on_within(timeout, async { command(&control::connect(&server.run_dir), &server.url).await })
    }

    /// Reads one document, on a new connection.
    pub(crate) fn get<T: DeserializeOwned>(&self, machine: &dyn Machine, timeout: Duration, path: &str) -> Result<T> {
        self.run(machine, timeout, async |connection, _| Ok(connection.get(path).await?))
    }

    /// Sends one document on a new connection, and reads the response.
    pub(crate) fn post<T: DeserializeOwned>(
        &self,
        machine: &dyn Machine,
        timeout: Duration,
        path: &str,
        body: &impl Serialize,
    ) -> Result<T> {
        self.run(machine, timeout, async |connection, _| Ok(connection.post(path, body).await?))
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

/// Resolves `KIND` or `KIND/NAME`, where `KIND` is any name that kubectl accepts.
pub(crate) async fn resolve(connection: &Connection, argument: &str) -> Result<(Resource, Option<String>)> {
    let (kind, name) = argument.split_once('/').map_or((argument, None), |(kind, name)| (kind, Some(name)));
    let is_valid = !kind.is_empty() && name.is_none_or(|name| !name.is_empty() && !name.contains('/'));
    ensure!(is_valid, "{argument:?} is not of the form KIND/NAME, such as deployment/web");
    let resources = connection.discover().await?;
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
