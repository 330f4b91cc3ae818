//! Conflicts between a node's certificate request and the cluster. Pure.
//!
//! Without these checks a join token could take over the identity of an existing node, and a node could obtain a
//! certificate for the API server's address.

use std::net::IpAddr;
use std::sync::Arc;

use corten_api::api::core::v1::Node;
use ipnet::Ipv4Net;
use kube::ResourceExt;

use crate::node_ipam::next_cidr;

/// The identity that a certificate would grant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Claim {
    /// The name of a new node.
    Name(String),
    /// The address of a node.
    Address { node: String, address: IpAddr },
}

/// The state that claims are checked against.
pub(super) struct Cluster<'a> {
    pub(super) nodes: &'a [Arc<Node>],
    pub(super) apiserver_addresses: &'a [IpAddr],
    pub(super) cidr: Ipv4Net,
    pub(super) node_cidr_mask_size: u8,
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
        Claim::Name(_) => {
            let message = next_cidr(cluster.cidr, cluster.node_cidr_mask_size, cluster.nodes).err()?;
            Some(("CIDRNotAvailable", message))
        }
        Claim::Address { node, address } => {
            let has_address = |other: &Node| {
                let mut addresses = other.status.iter().flat_map(|status| status.addresses.iter().flatten());
                addresses.any(|entry| entry.address.parse() == Ok(*address))
            };
            let message = match cluster.nodes.iter().find(|other| other.name_any() != *node && has_address(other)) {
                Some(other) => format!(
                    "the address {address} belongs to node {0:?}: choose another with --node-ip, or, if this machine \
                     replaces that node, run `kubectl delete node {0}` first",
                    other.name_any()
                ),
                None if cluster.apiserver_addresses.contains(address) => {
                    format!("the address {address} belongs to the API server: choose another with --node-ip")
                }
                None => return None,
            };
            Some(("AddressInUse", message))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_and_addresses_of_others_are_denied() {
        let node = json!({
            "metadata": {"name": "a"}, "spec": {"podCIDR": "10.42.0.0/24"},
            "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.2"}]},
        });
        let nodes = [Arc::new(serde_json::from_value(node).unwrap())];
        let reason = |claim: Claim, cidr: &str| {
            let apiserver_addresses = &["192.0.2.1".parse().unwrap()];
            let cluster =
                Cluster { nodes: &nodes, apiserver_addresses, cidr: cidr.parse().unwrap(), node_cidr_mask_size: 24 };
            conflict(&claim, &cluster).map_or("", |(reason, _)| reason)
        };
        let address = |node: &str, last: u8| Claim::Address { node: node.into(), address: [192, 0, 2, last].into() };
        for (claim, cidr, expected) in [
            (Claim::Name("b".into()), "10.42.0.0/23", ""),
            (Claim::Name("a".into()), "10.42.0.0/23", "NodeExists"),
            (Claim::Name("b".into()), "10.42.0.0/24", "CIDRNotAvailable"),
            (address("a", 2), "10.42.0.0/24", ""),
            (address("b", 3), "10.42.0.0/24", ""),
            (address("b", 2), "10.42.0.0/24", "AddressInUse"),
            (address("a", 1), "10.42.0.0/24", "AddressInUse"),
        ] {
            assert_eq!(reason(claim.clone(), cidr), expected, "{claim:?} in {cidr}");
        }
    }
}
