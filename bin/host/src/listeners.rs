//! The cluster's listening ports, bound before the components start.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, TcpListener};

use anyhow::anyhow;
use corten_admin_api::problem::{Problem, Severity};
use corten_config::Configuration;

/// Listening sockets. Early clients wait in the accept backlog.
pub(crate) struct Listeners {
    /// API server listeners; none on a worker.
    pub(crate) api: Vec<TcpListener>,
    /// Kubelet API listener.
    pub(crate) node: TcpListener,
}

impl Listeners {
    pub(crate) fn bind(config: &Configuration) -> anyhow::Result<Self> {
        let error = |problem: Problem| anyhow!("{}: {}", problem.message, problem.remedy);
        Ok(Self { api: bind_api(config).map_err(error)?, node: bind_node(config).map_err(error)? })
    }
}

/// Returns a problem for each port that cannot be bound.
pub(crate) fn check(config: &Configuration) -> impl Iterator<Item = Problem> {
    bind_api(config).err().into_iter().chain(bind_node(config).err())
}

/// The API stays on localhost, which is a name of the cluster's registry and the target of SSH tunnels.
fn bind_api(config: &Configuration) -> Result<Vec<TcpListener>, Problem> {
    let addresses = match config.listen_address() {
        _ if config.node().is_worker() => Vec::new(),
        address if address.is_unspecified() => vec![address],
        address => vec![address, Ipv4Addr::LOCALHOST.into()],
    };
    addresses.into_iter().map(|address| bind("--api-port", "the API server", address, config.node().api_port)).collect()
}

fn bind_node(config: &Configuration) -> Result<TcpListener, Problem> {
    bind("--node-port", "the node", config.listen_address(), config.node().port)
}

fn bind(option: &str, server: &str, address: IpAddr, port: u16) -> Result<TcpListener, Problem> {
    let listener = corten_base::listen(address, port);
    listener.and_then(|listener| listener.set_nonblocking(true).map(|()| listener)).map_err(|error| {
        let (message, alternative) = match error.kind() {
            ErrorKind::AddrInUse => {
                (format!("port {port} of {server} is taken by another process"), "stop that one, or ")
            }
            _ => (format!("cannot listen on port {port} of {server}: {error}"), ""),
        };
        Problem::new(Severity::Fatal, "PortUnavailable", message, format!("{alternative}choose another with {option}"))
    })
}
