//! The link that has the node's address.

use std::io;
use std::net::IpAddr;

use crate::family::in_any;
use crate::netlink::Socket;
use crate::{Config, IpFamily, ipv6, routing};

/// Assumed while the link to other machines is unknown.
const ETHERNET_MTU: u32 = 1500;
/// The smallest MTU that IPv4 allows.
const MIN_MTU: u32 = 68;

/// The properties of pod links and routes that depend on the link with the node's address.
#[derive(Clone, Copy)]
pub(crate) struct Uplink {
    /// The index of the link with the node IP, if one has it.
    pub(crate) index: Option<u32>,
    /// By family.
    sources: [Option<IpAddr>; 2],
    /// The link's MTU minus the encapsulation. A single node subtracts it too, so that a join changes no pod.
    pub(crate) pod_mtu: u32,
}

impl Uplink {
    pub(crate) fn find(socket: &Socket, config: &Config) -> io::Result<Self> {
        Self::among(socket, config, &routing::addresses(socket, config.families())?)
    }

    pub(crate) fn among(socket: &Socket, config: &Config, addresses: &[(u32, IpAddr)]) -> io::Result<Self> {
        let index = addresses.iter().find(|(_, address)| *address == config.node_ip).map(|(index, _)| *index);
        let link = index.map(|index| routing::link_by_index(socket, index)).transpose()?.flatten();
        let mtu = link.filter(|link| !link.is_loopback).map_or(ETHERNET_MTU, |link| link.mtu.min(u16::MAX.into()));
        // Below the minimum, the tunnel's packets are fragmented.
        let min_mtu = if config.is_dual_stack() { ipv6::MIN_MTU } else { MIN_MTU };
        let pod_mtu = mtu.saturating_sub(config.overlay.overhead(IpFamily::of(config.node_ip))).max(min_mtu);
        let source = |family: IpFamily| {
            let mut held = addresses.iter().map(|(_, address)| *address).filter(|address| family.contains(*address));
            match config.address(family) {
                Some(wanted) => held.find(|address| *address == wanted),
                None => held.find(|address| in_any(&config.cluster_ranges, *address)),
            }
        };
        Ok(Self { index, sources: [IpFamily::V4, IpFamily::V6].map(source), pod_mtu })
    }

    /// The source of the node's connections to its pods: its address, or its gateway address if it has none of this
    /// family. `None` while no link has that.
    pub(crate) fn source(self, family: IpFamily) -> Option<IpAddr> {
        self.sources[family.select(0, 1)]
    }
}
