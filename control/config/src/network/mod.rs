//! The pod network: its address ranges and its overlay.

mod ranges;

use corten_api::overlay::{Overlay, VXLAN_PORT};
use serde::{Deserialize, Serialize};

pub(crate) use ranges::parse_cidr;
pub use ranges::{Ipv6Ranges, Ranges, split_cidr};

/// The default of `--api-port`.
pub const API_PORT: u16 = 6443;
/// Cluster DNS domain.
pub const DOMAIN: &str = "cluster.local";
/// Default prefix length of a node's pod CIDR, as upstream.
pub(crate) const NODE_CIDR_MASK_SIZE: u8 = 24;
/// The same for IPv6.
pub(crate) const NODE_CIDR_MASK_SIZE_IPV6: u8 = 64;

/// The network options, which all nodes share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Network {
    /// Pod and service CIDRs.
    pub ranges: Ranges,
    /// Prefix length of each node's IPv4 pod CIDR.
    pub node_cidr_mask_size: u8,
    /// How pod traffic travels between nodes.
    pub overlay: Overlay,
    /// UDP port of the tunnel.
    pub overlay_port: u16,
}

/// A [`Network`] as the route `cluster-config` serves it. Workers of the previous minor version read it.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NetworkDocument {
    #[serde(flatten)]
    ranges: Ranges,
    node_cidr_mask_size: u8,
    overlay: Overlay,
    overlay_port: u16,
}

impl From<Network> for NetworkDocument {
    fn from(Network { ranges, node_cidr_mask_size, overlay, overlay_port }: Network) -> Self {
        Self { ranges, node_cidr_mask_size, overlay, overlay_port }
    }
}

impl From<NetworkDocument> for Network {
    fn from(NetworkDocument { ranges, node_cidr_mask_size, overlay, overlay_port }: NetworkDocument) -> Self {
        Self { ranges, node_cidr_mask_size, overlay, overlay_port }
    }
}

impl Default for Network {
    fn default() -> Self {
        Self {
            ranges: Ranges::default(),
            node_cidr_mask_size: NODE_CIDR_MASK_SIZE,
            overlay: Overlay::default(),
            overlay_port: VXLAN_PORT,
        }
    }
}

impl Network {
    /// Returns each field as the name and the value of its option.
    #[must_use]
    pub fn options(&self) -> [(&'static str, String); 5] {
        let [cluster_cidr, service_cidr] = self.ranges.options();
        [
            cluster_cidr,
            service_cidr,
            ("node-cidr-mask-size", self.node_cidr_mask_size.to_string()),
            ("overlay", self.overlay.name().to_owned()),
            ("overlay-port", self.overlay_port.to_string()),
        ]
    }
}

pub(crate) fn parse_overlay(text: &str) -> Result<Overlay, &'static str> {
    Overlay::ALL.into_iter().find(|overlay| overlay.name() == text).ok_or("expected vxlan, wireguard or host-gw")
}
