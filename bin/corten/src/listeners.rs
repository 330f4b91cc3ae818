//! The cluster's listening ports, bound before the components start.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};

use anyhow::anyhow;

use crate::host::{Problem, Severity};
use crate::settings::Settings;

/// Listening sockets. Early clients wait in the accept backlog.
pub(crate) struct Listeners {
    /// API server listener.
    pub(crate) api: TcpListener,
    /// Kubelet API listener.
    pub(crate) node: TcpListener,
}

impl Listeners {
    pub(crate) fn bind(settings: &Settings) -> anyhow::Result<Self> {
        let [api, node] = bind_all(settings)
            .map(|result| result.map_err(|problem| anyhow!("{}: {}", problem.message, problem.remedy)));
        Ok(Self { api: api?, node: node? })
    }
}

/// Returns a problem for each port that cannot be bound.
pub(crate) fn check(settings: &Settings) -> impl Iterator<Item = Problem> {
    bind_all(settings).into_iter().filter_map(Result::err)
}

fn bind_all(settings: &Settings) -> [Result<TcpListener, Problem>; 2] {
    [bind("--api-port", "the API server", settings.api_port), bind("--node-port", "the node", settings.node_port)]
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
