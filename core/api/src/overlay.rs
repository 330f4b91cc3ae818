//! The overlay's modes, and the facts in which they differ.

use serde::{Deserialize, Serialize};

use crate::ip_family::IpFamily;

/// The IANA port of VXLAN. WireGuard uses it too, so that a change of the mode needs none of firewalls.
pub const VXLAN_PORT: u16 = 4789;

/// How pod traffic travels between nodes. All nodes of a cluster must agree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Overlay {
    /// Encapsulated in UDP, across any routed network.
    #[default]
    Vxlan,
    /// Routed directly, which requires all nodes to be on one link.
    HostGw,
    /// Encrypted and encapsulated in UDP, also across NAT.
    Wireguard,
}

impl Overlay {
    /// Every mode.
    pub const ALL: [Self; 3] = [Self::Vxlan, Self::HostGw, Self::Wireguard];

    /// The value of the option `overlay`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Vxlan => "vxlan",
            Self::HostGw => "host-gw",
            Self::Wireguard => "wireguard",
        }
    }

    /// Whether it reaches a node at another site.
    #[must_use]
    pub fn connects_sites(self, has_public_address: bool) -> bool {
        self == Self::Wireguard || self == Self::Vxlan && has_public_address
    }

    /// The number of bytes that are added to a packet between node IPs of this family.
    pub fn overhead(self, underlay: IpFamily) -> u32 {
        match self {
            Self::Vxlan => underlay.select(20, 40) + 8 + 8 + 14, // IP, UDP, VXLAN and the inner Ethernet header
            Self::HostGw => 0,
            Self::Wireguard => 40 + 8 + 32, // as wg-quick, which leaves room for an IPv6 header
        }
    }

    /// The name of its link. It has the prefix of pod links, so the firewall rules for those cover the tunnel.
    pub const fn link(self) -> &'static str {
        match self {
            Self::Vxlan => "corten-vxlan",
            Self::HostGw => "corten-gw",
            Self::Wireguard => "corten-wg",
        }
    }

    /// Whether it encapsulates packets.
    pub fn is_tunnel(self) -> bool {
        self != Self::HostGw
    }
}
