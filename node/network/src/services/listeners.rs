//! The ports on which the programs of a network namespace listen, from sock_diag(7).

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use super::tables::Frontend;
use crate::IpFamily;
use crate::netlink::{Socket, attribute};
use crate::service_cache::{Ports, Protocol};

/// The kernel has no notification for a new listener.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
const LISTENING: u32 = 1 << 10;
const UNCONNECTED: u32 = 1 << 7;

/// Returns the sockets that accept a family's traffic on one of these ports. Empty on a kernel without sock_diag.
pub(super) fn listening_on(traffic: IpFamily, ports: &Ports) -> BTreeSet<Frontend> {
    let mut found = BTreeSet::new();
    for (protocol, states) in [(Protocol::Tcp, LISTENING), (Protocol::Udp, UNCONNECTED)] {
        if ports.range((protocol, 0)..=(protocol, u16::MAX)).next().is_none() {
            continue;
        }
        for family in IpFamily::ALL.iter().filter(|family| **family >= traffic) {
            match list(*family, traffic, protocol, states) {
                Ok(all) => found.extend(all.into_iter().filter(|socket| ports.contains(&(protocol, socket.port)))),
                Err(error) => tracing::debug!(%error, "cannot list listening sockets"),
            }
        }
    }
    found
}

/// Whether a socket accepts IPv4 connections on one of these TCP ports.
pub(crate) fn has_tcp_listener(ports: &[u16]) -> io::Result<bool> {
    let is_awaited =
        |socket: &Frontend| ports.contains(&socket.port) || (ports.is_empty() && !socket.address.is_loopback());
    let v6 = list(IpFamily::V6, IpFamily::V4, Protocol::Tcp, LISTENING).unwrap_or_default();
    Ok(list(IpFamily::V4, IpFamily::V4, Protocol::Tcp, LISTENING)?.iter().chain(&v6).any(is_awaited))
}

/// Returns the addresses of all listeners.
pub(crate) fn all(protocol: Protocol) -> io::Result<Vec<SocketAddr>> {
    let states = if protocol == Protocol::Udp { UNCONNECTED } else { LISTENING };
    let mut all = addresses(IpFamily::V4, IpFamily::V4, protocol, states)?;
    all.extend(addresses(IpFamily::V6, IpFamily::V4, protocol, states).unwrap_or_default());
    all.sort_unstable();
    all.dedup();
    Ok(all)
}

/// Lists the sockets of one family that accept `traffic`.
fn list(family: IpFamily, traffic: IpFamily, protocol: Protocol, states: u32) -> io::Result<Vec<Frontend>> {
    let accepting = addresses(family, traffic, protocol, states)?.into_iter().filter(|it| traffic.contains(it.ip()));
    Ok(accepting.map(|socket| Frontend { address: socket.ip(), protocol, port: socket.port() }).collect())
}

/// A socket that accepts both families is listed with the `preferred` one.
fn addresses(family: IpFamily, preferred: IpFamily, protocol: Protocol, states: u32) -> io::Result<Vec<SocketAddr>> {
    const V6_ONLY: u16 = 11;
    let mut request = [0; 56];
    request[..2].copy_from_slice(&[family as u8, protocol as u8]);
    request[4..8].copy_from_slice(&states.to_ne_bytes());
    let sockets =
        Socket::diagnostics()?.list(Socket::SOCK_DIAG_BY_FAMILY, &request)?.into_iter().filter_map(|message| {
            let (header, attributes) = message.body.split_at_checked(72)?;
            let v6 = Ipv6Addr::from(*header[8..].first_chunk::<16>()?);
            let address = match family {
                IpFamily::V4 => IpAddr::from(*header[8..].first_chunk::<4>()?),
                IpFamily::V6 if v6.is_unspecified() && attribute(attributes, V6_ONLY) != Some(&[1]) => {
                    preferred.unspecified()
                }
                IpFamily::V6 => v6.to_canonical(),
            };
            Some(SocketAddr::new(address, u16::from_be_bytes([header[4], header[5]])))
        });
    Ok(sockets.collect())
}
