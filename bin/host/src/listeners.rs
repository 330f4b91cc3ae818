//! The cluster's listening ports, bound before the components start.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};

use anyhow::anyhow;
use corten_admin_api::problem::{Problem, Severity};
use corten_config::Settings;

/// Listening sockets. Early clients wait in the accept backlog.
pub(crate) struct Listeners {
    /// API server listener; `None` on a worker.
    pub(crate) api: Option<TcpListener>,
    /// Kubelet API listener.
    pub(crate) node: TcpListener,
}

impl Listeners {
    pub(crate) fn bind(settings: &Settings) -> anyhow::Result<Self> {
        let error = |problem: Problem| anyhow!("{}: {}", problem.message, problem.remedy);
        Ok(Self { api: bind_api(settings).map_err(error)?, node: bind_node(settings).map_err(error)? })
    }
}

/// Returns a problem for each port that cannot be bound.
pub(crate) fn check(settings: &Settings) -> impl Iterator<Item = Problem> {
    bind_api(settings).err().into_iter().chain(bind_node(settings).err())
}

fn bind_api(settings: &Settings) -> Result<Option<TcpListener>, Problem> {
    settings.node.server.is_none().then(|| bind("--api-port", "the API server", settings.node.api_port)).transpose()
}

fn bind_node(settings: &Settings) -> Result<TcpListener, Problem> {
    bind("--node-port", "the node", settings.node.port)
}

fn bind(option: &str, server: &str, port: u16) -> Result<TcpListener, Problem> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port));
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
