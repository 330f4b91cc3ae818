//! The overlay's problem reports. Each covers all affected nodes and names the first few. Pure.

use std::io;
use std::net::IpAddr;

use corten_api::node_network::is_public;

use super::Overlay;
use super::check::Target;
use super::nodes::Peer;
use super::paths::Path;
use crate::family::cidr;
use crate::problems::{ADDRESS_OVERLAP, NO_IPV6_TO_PEER, UNENCRYPTED};
use crate::{Config, IpFamily, Problem, Range};

const MAX_LISTED: usize = 5;
const REJOIN: &str = "delete the node with `kubectl delete node` and join it again, so that it gets a free pod CIDR";

pub(super) fn local_address(address: IpAddr) -> Problem {
    Problem {
        reason: "NodeAddressUnusable",
        message: format!("other nodes cannot send pod traffic to this node's address {address}"),
        remedy: "set --node-ip to an address that the other nodes can reach; IPv6 needs a dual-stack cluster"
            .to_owned(),
    }
}

pub(super) fn address_in_cluster(cluster: Range, peers: &[&Peer]) -> Option<Problem> {
    let (nodes, cluster) = (list(peers, |peer| format!("{} ({})", peer.name, peer.address))?, cidr(cluster));
    Some(Problem {
        reason: "NodeAddressUnusable",
        message: format!("no route to the pods of nodes whose address is inside the cluster CIDR {cluster}: {nodes}"),
        remedy: "give those nodes another --node-ip, or create the cluster with another --cluster-cidr".to_owned(),
    })
}

pub(super) fn outside_cluster(cluster: Range, nodes: &[(&str, Range)]) -> Option<Problem> {
    let (nodes, cluster) = (list(nodes, with_range)?, cidr(cluster));
    Some(Problem {
        reason: "PodCIDROutsideCluster",
        message: format!("pod CIDRs outside the cluster CIDR {cluster} are not routed between nodes: {nodes}"),
        remedy: REJOIN.to_owned(),
    })
}

/// Each pair has the node without a route first.
pub(super) fn overlapping(pairs: &[[(&str, Range); 2]]) -> Option<Problem> {
    let pairs = list(pairs, |[node, owner]| format!("{} overlaps {}", with_range(node), with_range(owner)))?;
    Some(Problem {
        reason: "PodCIDROverlap",
        message: format!("no route to the pods of nodes whose pod CIDR is already in use: {pairs}"),
        remedy: REJOIN.to_owned(),
    })
}

pub(super) fn local_network(nodes: &[(&str, Range)]) -> Option<Problem> {
    let nodes = list(nodes, with_range)?;
    Some(Problem {
        reason: "PodCIDROverlap",
        message: format!("no route to the pods of nodes whose pod CIDR is a local network of this machine: {nodes}"),
        remedy: "remove that network, or create the cluster with another --cluster-cidr".to_owned(),
    })
}

pub(super) fn not_on_link(peers: &[&Peer]) -> Option<Problem> {
    let nodes = list(peers, |peer| format!("{} ({})", peer.name, peer.address))?;
    Some(Problem {
        reason: "PeerNotOnLink",
        message: format!("host-gw cannot route to the pods of nodes that are not on a local network: {nodes}"),
        remedy: "put all nodes on one subnet, or restart the server with --overlay vxlan".to_owned(),
    })
}

pub(super) fn unencrypted(mode: Overlay, peers: &[Peer]) -> Option<Problem> {
    let public = peers.iter().filter_map(|peer| Some((&peer.name, peer.endpoint().filter(|it| is_public(*it))?)));
    let public: Vec<_> = public.filter(|_| mode != Overlay::Wireguard).collect();
    let nodes = list(&public, |(name, address)| format!("{name} ({address})"))?;
    Some(Problem {
        reason: UNENCRYPTED,
        message: format!("pod traffic to the public addresses of these nodes is not encrypted: {nodes}"),
        remedy: "run `corten config set overlay wireguard` on a server".to_owned(),
    })
}

pub(super) fn address_overlap(peers: &[&Peer]) -> Option<Problem> {
    let nodes = list(peers, |peer| format!("{} ({})", peer.name, peer.address))?;
    Some(Problem {
        reason: ADDRESS_OVERLAP,
        message: format!(
            "this machine's own networks include the addresses of nodes at other sites, so it may not reach their logs, \
             images and hostNetwork pods: {nodes}"
        ),
        remedy: "give nodes on one network the same label corten.dev/site; otherwise renumber one of the networks"
            .to_owned(),
    })
}

pub(super) fn diverted(link: &str, peers: &[&Peer]) -> Option<Problem> {
    let nodes = list(peers, |peer| format!("{} ({})", peer.name, peer.address))?;
    Some(Problem {
        reason: "PeerRouteLost",
        message: format!(
            "{link} no longer leads to these nodes, and pod traffic does not take the default route: {nodes}"
        ),
        remedy: format!("restore {link} and its routes, or add a route to those addresses through another link"),
    })
}

pub(super) fn unreachable(config: &Config, targets: &[&Target]) -> Option<Problem> {
    let nodes = list(targets, |Target { name, path, .. }| match path {
        Path::Internal(endpoint) | Path::External(endpoint) => format!("{name} ({endpoint})"),
        Path::Inbound => format!("{name} (behind NAT)"),
        Path::Relayed(relay) => format!("{name} (through {relay})"),
        Path::Missing(why) => format!("{name} ({why})"),
    })?;
    let remedy = match config.overlay {
        Overlay::Vxlan | Overlay::Wireguard => format!(
            "allow UDP port {} between the nodes in both directions, in host firewalls and security groups; \
             the nodes of one site must reach each other's addresses without NAT",
            config.overlay_port
        ),
        Overlay::HostGw => format!(
            "allow packets from and to {} between the nodes, in host firewalls and in the network's source address \
             checks, or restart the server with --overlay vxlan",
            cidr(config.cluster_range(IpFamily::V4))
        ),
    };
    let remedy = format!("if those machines are running, {remedy}");
    let message = format!("test packets to the pod network of these Ready nodes get no response: {nodes}");
    Some(Problem { reason: "PeerUnreachable", message, remedy })
}

pub(super) fn without_ipv6(mode: Overlay, targets: &[&Target]) -> Option<Problem> {
    let nodes = list(targets, |target| format!("{} ({})", target.name, target.address))?;
    let remedy = "run `corten doctor` on both nodes, and look for firewall rules that drop IPv6";
    let routed = "; host-gw also needs an IPv6 address on each node, all in one subnet";
    Some(Problem {
        reason: NO_IPV6_TO_PEER,
        message: format!("the pod network of these nodes responds over IPv4, but not over IPv6: {nodes}"),
        remedy: format!("{remedy}{}", if mode == Overlay::HostGw { routed } else { "" }),
    })
}

/// Describes a failure to set up the overlay's link.
pub(super) fn link_failed(mode: Overlay, port: u16, error: &io::Error) -> Problem {
    match (mode, error.raw_os_error()) {
        // The former comes from another VXLAN link with the same port and network identifier.
        (Overlay::Vxlan, Some(libc::EEXIST)) | (_, Some(libc::EADDRINUSE)) => Problem {
            reason: "OverlayPortInUse",
            message: format!("another program or tunnel uses the overlay's UDP port {port}"),
            remedy: format!(
                "stop it (`ss -ulnp sport = {port}` and `ip -d link show type vxlan` list the candidates), \
                 or restart the server with another --overlay-port"
            ),
        },
        (Overlay::Vxlan, Some(libc::EOPNOTSUPP)) => Problem {
            reason: "VXLANUnavailable",
            message: "the kernel has no VXLAN support".to_owned(),
            remedy: "run `modprobe vxlan` (after a kernel upgrade, reboot first), \
                     or restart the server with --overlay host-gw"
                .to_owned(),
        },
        (Overlay::Wireguard, Some(libc::ENOENT | libc::ENODEV | libc::EPERM)) => Problem {
            reason: "WireGuardUnavailable",
            message: format!("the kernel has no WireGuard support, and /dev/net/tun cannot be used: {error}"),
            remedy: "run `modprobe wireguard` or `modprobe tun`; after a kernel upgrade, reboot first".to_owned(),
        },
        _ => routes_failed(error),
    }
}

pub(super) fn wireguard_failed(port: u16, error: &io::Error) -> Problem {
    if error.raw_os_error() == Some(libc::EADDRINUSE) {
        return link_failed(Overlay::Wireguard, port, error);
    }
    Problem {
        reason: "OverlayFailed",
        message: format!("cannot configure WireGuard: {error}"),
        remedy: "it is retried automatically; if this persists, check free memory and the run directory".to_owned(),
    }
}

pub(super) fn routes_failed(error: &io::Error) -> Problem {
    Problem {
        reason: "OverlayFailed",
        message: format!("cannot update the link and routes to the pods of other nodes: {error}"),
        remedy: format!(
            "configure the host's network manager to leave interfaces named {}* alone",
            crate::links::PREFIX
        ),
    }
}

pub(super) fn table_failed(error: &io::Error) -> Problem {
    Problem {
        reason: "OverlayFailed",
        message: format!("the kernel refuses the nftables rules for the overlay: {error}"),
        remedy: "run `modprobe -a nf_tables nft_chain_nat nft_ct nft_nat`; after a kernel upgrade, reboot first"
            .to_owned(),
    }
}

/// Describes the first items and counts the rest. `None` if there are none.
fn list<T>(items: &[T], describe: impl Fn(&T) -> String) -> Option<String> {
    let listed = items.iter().take(MAX_LISTED).map(describe).collect::<Vec<_>>().join(", ");
    match items.len() {
        0 => None,
        1..=MAX_LISTED => Some(listed),
        count => Some(format!("{listed} and {} more", count - MAX_LISTED)),
    }
}

fn with_range((name, range): &(&str, Range)) -> String {
    format!("{name} ({})", cidr(*range))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The kernel responds to an unknown kind of link with `EOPNOTSUPP`.
    #[test]
    fn link_errors_name_their_cause() {
        let reason = |mode, errno| link_failed(mode, 4789, &io::Error::from_raw_os_error(errno)).reason;
        assert_eq!(reason(Overlay::Vxlan, libc::EOPNOTSUPP), "VXLANUnavailable");
        assert_eq!(reason(Overlay::Vxlan, libc::EEXIST), "OverlayPortInUse");
        assert_eq!(reason(Overlay::HostGw, libc::EOPNOTSUPP), "OverlayFailed");
    }

    #[test]
    fn long_lists_are_cut_off() {
        let listed = |count| list(&Vec::from_iter(1..=count), u32::to_string);
        assert_eq!(
            [0, 5, 900].map(listed),
            [None, Some("1, 2, 3, 4, 5".into()), Some("1, 2, 3, 4, 5 and 895 more".into())]
        );
    }
}
