//! Reserves published ports by binding them, so that the kernel finds free ports and conflicts with host programs.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::os::fd::OwnedFd;

use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use rustix::process::{Resource, getrlimit};
use serde::{Deserialize, Serialize};

use super::proxy::Proxy;
use crate::state::State;
use crate::{Error, Protocol};

/// Attempts to get a port from the kernel that the cluster does not use.
const ANY_PORT_ATTEMPTS: usize = 32;

/// A request to publish a container's port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortRequest {
    /// The host address; `None` for all IPv4 and IPv6 addresses.
    pub address: Option<IpAddr>,
    /// TCP or UDP.
    pub protocol: Protocol,
    /// The host ports, of which the first free one is used; `0..=0` for any.
    pub ports: RangeInclusive<u16>,
    /// The port in the container.
    pub target: u16,
}

/// A port of the host that is forwarded to a container.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedPort {
    /// The host address; `None` for all IPv4 and IPv6 addresses.
    pub address: Option<IpAddr>,
    /// TCP or UDP.
    pub protocol: Protocol,
    /// The port on the host.
    pub port: u16,
    /// The port in the container.
    pub target: u16,
}

impl PublishedPort {
    /// The IPv4 address, which is 0 for all; `None` for a port that is only open for IPv6.
    pub(super) fn ipv4(&self) -> Option<Ipv4Addr> {
        match self.address {
            None => Some(Ipv4Addr::UNSPECIFIED),
            Some(IpAddr::V4(address)) => Some(address),
            Some(IpAddr::V6(_)) => None,
        }
    }

    fn conflicts_with(&self, other: &Self) -> bool {
        let share_address = self
            .address
            .zip(other.address)
            .is_none_or(|(a, b)| a.is_ipv4() == b.is_ipv4() && (a == b || a.is_unspecified() || b.is_unspecified()));
        (self.port, self.protocol) == (other.port, other.protocol) && share_address
    }
}

/// A published port with its socket, which is closed on drop.
pub(super) struct Reservation {
    pub(super) port: PublishedPort,
    _proxy: Option<Proxy>,
}

impl Reservation {
    /// Binds a port of an earlier process. If a program has taken it meanwhile, the rules forward it all the same.
    pub(super) fn restore(port: PublishedPort, target: Ipv4Addr) -> Self {
        Self::bind(port, target).unwrap_or_else(|error| {
            tracing::warn!(%error, port = port.port, "cannot reserve a container's published port");
            Self { port, _proxy: None }
        })
    }

    fn bind(mut port: PublishedPort, target: Ipv4Addr) -> io::Result<Self> {
        let socket = match open(&port) {
            Err(error) if port.address.is_none() && error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {
                port.address = Some(Ipv4Addr::UNSPECIFIED.into());
                open(&port)
            }
            result => result,
        }?;
        port.port = SocketAddr::try_from(rustix::net::getsockname(&socket)?)?.port();
        Ok(Self { port, _proxy: Some(Proxy::start(socket, port.protocol, (target, port.target).into())?) })
    }
}

/// Reserves one port for each request. `taken` are the ports of other containers.
pub(super) fn reserve(
    node: &State,
    mut taken: Vec<PublishedPort>,
    target: Ipv4Addr,
    requests: &[PortRequest],
) -> Result<Vec<Reservation>, Error> {
    let limit = getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| files as usize / 2);
    if taken.len() + requests.len() > limit {
        let why = format!("at most {limit} ports can be published, half the limit of open files; use the host network");
        return Err(Error::cannot(format_args!("publish {} ports", requests.len()), why));
    }
    let cluster = cluster_ports(node);
    let mut reserved = Vec::new();
    for request in requests {
        let attempt = |number| {
            let PortRequest { address, protocol, target: target_port, .. } = *request;
            let port = PublishedPort { address, protocol, port: number, target: target_port };
            let host = SocketAddr::new(address.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), number);
            let check = |port: &PublishedPort| {
                let user = cluster.iter().find(|(other, _)| other.conflicts_with(port)).map(|(_, user)| user.as_str());
                match user.or_else(|| taken.iter().any(|other| other.conflicts_with(port)).then_some("")) {
                    Some(user) => Err(format!("Bind for {host} failed: port is already allocated{user}")),
                    None => Ok(()),
                }
            };
            check(&port)?;
            let reservation = Reservation::bind(port, target).map_err(|error| {
                let (protocol, why) = (protocol.name(), describe(&error));
                format!("failed to bind host port for {host}:{target}:{target_port}/{protocol}: {why}")
            })?;
            check(&reservation.port).map(|()| reservation)
        };
        let repeats = if *request.ports.end() == 0 { ANY_PORT_ATTEMPTS } else { 1 };
        let mut result = Err("the port range is empty".to_owned());
        for number in std::iter::repeat_n(request.ports.clone(), repeats).flatten() {
            result = attempt(number);
            if result.is_ok() {
                break;
            }
        }
        let reservation = result.map_err(|message| Error { message })?;
        taken.push(reservation.port);
        reserved.push(reservation);
    }
    Ok(reserved)
}

/// The ports that Services and pods have on this node, each with the end of an error message that names its user.
fn cluster_ports(node: &State) -> Vec<(PublishedPort, String)> {
    let port = |address: Option<IpAddr>, protocol, port| PublishedPort {
        address: Some(address.unwrap_or(Ipv4Addr::UNSPECIFIED.into())),
        protocol,
        port,
        target: 0,
    };
    let mut all = Vec::new();
    for (uid, (_, ports)) in node.host_ports.lock().iter() {
        all.extend(ports.iter().map(|it| (port(it.address, it.protocol, it.port), format!(" to pod {uid}"))));
    }
    for (key, service) in node.services.read().services().filter(|(_, service)| !service.foreign) {
        // A load balancer on the node's address extends to all of its addresses.
        let is_local = service
            .balancer_ips
            .iter()
            .chain(&service.external_ips)
            .any(|it| node.config.addresses().any(|address| address == *it));
        for it in &service.ports {
            let numbers = it.node_port.into_iter().chain(is_local.then_some(it.port));
            all.extend(numbers.map(|number| (port(None, it.protocol, number), format!(" to Service {key}"))));
        }
    }
    all
}

fn open(port: &PublishedPort) -> io::Result<OwnedFd> {
    let address = SocketAddr::new(port.address.unwrap_or(Ipv6Addr::UNSPECIFIED.into()), port.port);
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let kind = match port.protocol {
        Protocol::Tcp => SocketType::STREAM,
        Protocol::Udp => SocketType::DGRAM,
        Protocol::Sctp => return Err(io::Error::other("SCTP ports are not supported")),
    };
    let socket = rustix::net::socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, port.address.is_some())?;
    }
    // For TCP this only ignores closed connections; for UDP it would share the port.
    sockopt::set_socket_reuseaddr(&socket, kind == SocketType::STREAM)?;
    rustix::net::bind(&socket, &address)?;
    if kind == SocketType::STREAM {
        rustix::net::listen(&socket, 1024)?;
    }
    Ok(socket)
}

/// The text of an error as Docker prints it, which clients match.
fn describe(error: &io::Error) -> String {
    let text = error.to_string();
    text.split(" (os error").next().unwrap_or_default().to_lowercase()
}
