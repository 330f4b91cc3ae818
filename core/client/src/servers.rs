//! The cluster's API servers, as a node sees them.

use std::net::{IpAddr, SocketAddr};

use corten_api::api::core::v1::Node;
use corten_api::api::discovery::v1::EndpointSlice;
use corten_api::ip_family::IpFamily;
use corten_api::node_network::{internal_ip, internal_ip_of};

use crate::informer::Informer;

/// Returns the servers that are alive, if this is the EndpointSlice of the `kubernetes` Service.
#[must_use]
pub fn api_servers(slice: &EndpointSlice) -> Option<Vec<SocketAddr>> {
    if (slice.metadata.namespace.as_deref()?, slice.metadata.name.as_deref()?) != ("default", "kubernetes") {
        return None;
    }
    let port = u16::try_from(slice.ports.as_ref()?.first()?.port?).ok()?;
    let addresses = slice.endpoints.iter().flatten().flat_map(|endpoint| &endpoint.addresses);
    Some(addresses.filter_map(|address| Some(SocketAddr::new(address.parse().ok()?, port))).collect())
}

/// Returns a server's address in the family of a node's own node IP, if it has one.
#[must_use]
pub fn server_address(server: SocketAddr, node_ip: IpAddr, nodes: &Informer<Node>) -> SocketAddr {
    let family = IpFamily::of(node_ip);
    if family.contains(server.ip()) {
        return server;
    }
    let found = nodes.find(|node| internal_ip(node) == Some(server.ip()));
    found.iter().find_map(|node| internal_ip_of(node, family)).map_or(server, |ip| SocketAddr::new(ip, server.port()))
}
