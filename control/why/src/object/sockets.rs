//! The listening sockets of a pod, as its node reports them.

use std::net::SocketAddr;

use serde::Deserialize;

#[derive(Deserialize)]
pub(crate) struct Sockets {
    tcp: Option<Vec<SocketAddr>>,
    udp: Option<Vec<SocketAddr>>,
}

impl Sockets {
    /// Returns `None` if the node cannot list the sockets of this protocol.
    pub(crate) fn of(&self, protocol: &str) -> Option<Listeners<'_>> {
        match protocol {
            "TCP" => self.tcp.as_deref().map(Listeners),
            "UDP" => self.udp.as_deref().map(Listeners),
            _ => None,
        }
    }
}

/// The sockets of one protocol.
#[derive(Clone, Copy)]
pub(crate) struct Listeners<'a>(pub(crate) &'a [SocketAddr]);

impl Listeners<'_> {
    /// Returns the ports that other pods can reach over IPv4.
    pub(crate) fn open_ports(self) -> impl Iterator<Item = i32> {
        self.0.iter().filter(|socket| socket.is_ipv4() && !socket.ip().is_loopback()).map(|socket| socket.port().into())
    }

    pub(crate) fn is_open(self, port: i32) -> bool {
        self.open_ports().any(|open| open == port)
    }

    /// Whether a socket that accepts only IPv6 serves other pods on this port.
    pub(crate) fn is_open_to_ipv6(self, port: i32) -> bool {
        self.0.iter().any(|socket| socket.is_ipv6() && !socket.ip().is_loopback() && i32::from(socket.port()) == port)
    }

    /// Returns the socket on a port, if other pods cannot reach it.
    pub(crate) fn unreachable(self, port: i32) -> Option<SocketAddr> {
        self.0.iter().copied().find(|socket| i32::from(socket.port()) == port).filter(|_| !self.is_open(port))
    }
}
