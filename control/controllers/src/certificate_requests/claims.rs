//! Conflicts between a node's certificate request and the cluster. Pure.
//!
//! Without these checks a join token could take over the identity of an existing node, and a node could obtain a
//! certificate for the API server's address.

use std::net::IpAddr;
use std::sync::Arc;

use corten_api::api::core::v1::Node;
use kube::ResourceExt;

use crate::ClusterCidr;
use crate::node_ipam::shortage;

/// The identity that a certificate would grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    /// The name of a new node.
    Name(String),
    /// The addresses of a node.
    Addresses { node: String, addresses: Vec<IpAddr> },
}

/// The state that claims are checked against.
pub(super) struct Cluster<'a> {
    pub(super) nodes: &'a [Arc<Node>],
    pub(super) apiserver_addresses: &'a [IpAddr],
    pub(super) cidrs: &'a [ClusterCidr],
}

/// Returns the reason and the message of a denial.
pub(super) fn conflict(claim: &Claim, cluster: &Cluster<'_>) -> Option<(&'static str, String)> {
    match claim {
        Claim::Name(name) if cluster.nodes.iter().any(|node| node.name_any() == *name) => Some((
            "NodeExists",
            format!(
                "a node named {name:?} is already in the cluster: choose another name with --node-name, or, if this \
                 machine replaces it, run `kubectl delete node {name}` first"
            ),
        )),
        Claim::Name(_) => Some(("CIDRNotAvailable", shortage(cluster.cidrs, cluster.nodes)?)),
        Claim::Addresses { node, addresses } => {
            Some(("AddressInUse", addresses.iter().find_map(|address| address_conflict(node, *address, cluster))?))
        }
    }
}

fn address_conflict(node: &str, address: IpAddr, cluster: &Cluster<'_>) -> Option<String> {
    // Some clients match an IPv4-mapped address with the IPv4 one.
    let address = address.to_canonical();
    let has_address = |other: &Node| {
        let mut addresses = other.status.iter().flat_map(|status| status.addresses.iter().flatten());
        addresses.any(|entry| entry.address.parse() == Ok(address))
    };
    match cluster.nodes.iter().find(|other| other.name_any() != node && has_address(other)) {
        Some(other) => Some(format!(
            "the address {address} belongs to node {0:?}: choose another with --node-ip, or, if this machine replaces \
             that node, run `kubectl delete node {0}` first",
            other.name_any()
        )),
        None if cluster.apiserver_addresses.contains(&address) => {
            Some(format!("the address {address} belongs to the API server: choose another with --node-ip"))
        }
        None => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_and_addresses_of_others_are_denied() {
        let node = json!({
            "metadata": {"name": "a"}, "spec": {"podCIDRs": ["10.42.0.0/24", "fd00::/64"]},
            "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.2"},
                {"type": "InternalIP", "address": "2001:db8::2"}]},
        });
        let nodes = [Arc::new(serde_json::from_value(node).unwrap())];
        let reason = |claim: Claim, cidr: &str| {
            let apiserver_addresses = &["192.0.2.1".parse().unwrap()];
            let cidr_of =
                |(cidr, node_mask_size): (&str, u8)| ClusterCidr { cidr: cidr.parse().unwrap(), node_mask_size };
            let cidrs: Vec<ClusterCidr> = cidr.split(',').zip([24, 64]).map(cidr_of).collect();
            let cluster = Cluster { nodes: &nodes, apiserver_addresses, cidrs: &cidrs };
            conflict(&claim, &cluster).map_or("", |(reason, _)| reason)
        };
        let addresses = |node: &str, all: &str| Claim::Addresses {
            node: node.into(),
            addresses: all.split(',').map(|address| address.parse().unwrap()).collect(),
        };
        let address = |node: &str, last: u8| addresses(node, &format!("192.0.2.{last}"));
        for (claim, cidr, expected) in [
            (Claim::Name("b".into()), "10.42.0.0/23", ""),
            (Claim::Name("a".into()), "10.42.0.0/23", "NodeExists"),
            (Claim::Name("b".into()), "10.42.0.0/24", "CIDRNotAvailable"),
            (Claim::Name("b".into()), "10.42.0.0/23,fd00::/63", ""),
            (Claim::Name("b".into()), "10.42.0.0/23,fd00::/64", "CIDRNotAvailable"),
            (addresses("a", "192.0.2.2,2001:db8::2"), "10.42.0.0/24", ""),
            (addresses("b", "192.0.2.3,2001:db8::2"), "10.42.0.0/24", "AddressInUse"),
            (addresses("b", "192.0.2.3,::ffff:192.0.2.1"), "10.42.0.0/24", "AddressInUse"),
            (address("a", 2), "10.42.0.0/24", ""),
            (address("b", 3), "10.42.0.0/24", ""),
            (address("b", 2), "10.42.0.0/24", "AddressInUse"),
            (address("a", 1), "10.42.0.0/24", "AddressInUse"),
        ] {
            assert_eq!(reason(claim.clone(), cidr), expected, "{claim:?} in {cidr}");
        }
    }
}
