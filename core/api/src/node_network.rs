//! The addresses of a Node, and the labels and annotations that tell the other nodes how to reach it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::api::core::v1::Node;
use crate::ip_family::IpFamily;

/// Label of a worker that is outside the servers' network. Nodes with the same value reach each other's internal
/// address. It decides where the others send traffic, so a node can set it only when it registers.
pub const SITE_LABEL: &str = "corten.dev/site";
/// Annotation with the `ExternalIP` that the node itself has published, and serves.
pub const EXTERNAL_IP_ANNOTATION: &str = "corten.dev/external-ip";
/// Annotation with the addresses of a node whose status a cloud controller manager writes, separated by commas.
pub const PROVIDED_IP_ANNOTATION: &str = "alpha.kubernetes.io/provided-node-ip";
/// Annotation with a node's public WireGuard key, in base64.
pub const PUBLIC_KEY_ANNOTATION: &str = "corten.dev/wireguard-key";
/// Annotation with a public WireGuard key that the node must replace.
pub const RETIRED_KEY_ANNOTATION: &str = "corten.dev/retired-wireguard-key";
/// Annotation with the names of the Ready nodes whose pods this node cannot reach, separated by commas.
pub const UNREACHABLE_PEERS_ANNOTATION: &str = "corten.dev/unreachable-peers";

/// Returns the addresses that the node has on its interfaces. The first is its node IP.
///
/// A cloud controller manager may list them as `ExternalIP`, or after others, so the node's own annotation comes first.
pub fn internal_ips(node: &Node) -> impl Iterator<Item = IpAddr> + '_ {
    let provided = annotation(node, PROVIDED_IP_ANNOTATION);
    let status = node.status.iter().filter(move |_| provided.is_none());
    let listed = status.flat_map(|status| status.addresses.iter().flatten()).filter(|it| it.type_ == "InternalIP");
    let texts = provided.into_iter().flat_map(|all| all.split(',')).chain(listed.map(|it| it.address.as_str()));
    texts.filter_map(|text| text.parse().ok())
}

/// Returns the node IP.
#[must_use]
pub fn internal_ip(node: &Node) -> Option<IpAddr> {
    internal_ips(node).next()
}

/// Returns the node's address of one family.
#[must_use]
pub fn internal_ip_of(node: &Node, family: IpFamily) -> Option<IpAddr> {
    internal_ips(node).find(|address| family.contains(*address))
}

/// Returns the kubelet's endpoint in a family that is among `own_ips`, preferably that of the node IP.
#[must_use]
pub fn kubelet_endpoint(node: &Node, own_ips: &[IpAddr]) -> Option<SocketAddr> {
    const DEFAULT_PORT: u16 = 10250;
    let port = node.status.as_ref().and_then(|status| status.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref());
    let port = port.and_then(|endpoint| u16::try_from(endpoint.port).ok()).filter(|port| *port != 0);
    let address = internal_ips(node).find(|address| own_ips.iter().any(|own| own.is_ipv4() == address.is_ipv4()))?;
    Some(SocketAddr::new(address, port.unwrap_or(DEFAULT_PORT)))
}

/// Returns the IPv4 address at which clients outside of its network reach the node. An `ExternalIP` from a cloud
/// controller does not count, because the node has no rules for it.
#[must_use]
pub fn external_ip(node: &Node) -> Option<Ipv4Addr> {
    annotation(node, EXTERNAL_IP_ANNOTATION)?.parse().ok()
}

/// Returns the address at which other sites reach the node; `None` if it is behind NAT.
#[must_use]
pub fn public_ip(node: &Node) -> Option<IpAddr> {
    external_ip(node).map(IpAddr::V4).or_else(|| internal_ip(node).filter(|address| is_public(*address)))
}

/// Returns the node's site; empty for that of the servers.
#[must_use]
pub fn site(node: &Node) -> &str {
    node.metadata.labels.as_ref().and_then(|labels| labels.get(SITE_LABEL)).map_or("", String::as_str)
}

/// Returns the value of an annotation.
#[must_use]
pub fn annotation<'a>(node: &'a Node, key: &str) -> Option<&'a str> {
    node.metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

/// Whether an address can be that of another machine.
#[must_use]
pub fn is_unicast(address: impl Into<IpAddr>) -> bool {
    let address = address.into();
    !(address.is_unspecified() || address.is_loopback() || address.is_multicast() || address == Ipv4Addr::BROADCAST)
}

/// Whether an address is valid on one link only.
#[must_use]
pub fn is_link_local(address: impl Into<IpAddr>) -> bool {
    match address.into() {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

/// Whether an address is in a private or unique local range, or in 100.64.0.0/10, which carriers and VPNs use.
#[must_use]
pub fn is_private(address: impl Into<IpAddr>) -> bool {
    match address.into() {
        IpAddr::V4(address) => address.is_private() || matches!(address.octets(), [100, 64..128, ..]),
        IpAddr::V6(address) => address.is_unique_local(),
    }
}

/// Whether an address can be one of the internet.
#[must_use]
pub fn is_public(address: impl Into<IpAddr>) -> bool {
    let address = address.into();
    is_unicast(address) && !is_private(address) && !is_link_local(address)
}
