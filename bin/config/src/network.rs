//! The pod network: its address ranges and its overlay.

use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use anyhow::bail;
use corten_network::{Overlay, VXLAN_PORT};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

/// Cluster DNS domain.
pub const DOMAIN: &str = "cluster.local";
/// Default prefix length of a node's pod CIDR, as upstream.
pub(crate) const NODE_CIDR_MASK_SIZE: u8 = 24;

/// The network options, which all nodes share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Network {
    /// Pod and service CIDRs.
    pub ranges: Ranges,
    /// Prefix length of each node's pod CIDR.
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
        [
            ("cluster-cidr", self.ranges.cluster_cidr.to_string()),
            ("service-cidr", self.ranges.service_cidr.to_string()),
            ("node-cidr-mask-size", self.node_cidr_mask_size.to_string()),
            ("overlay", self.overlay.name().to_owned()),
            ("overlay-port", self.overlay_port.to_string()),
        ]
    }
}

pub(crate) fn parse_overlay(text: &str) -> Result<Overlay, &'static str> {
    Overlay::ALL.into_iter().find(|overlay| overlay.name() == text).ok_or("expected vxlan, wireguard or host-gw")
}

/// Pod and service CIDRs. Fixed when the cluster is created, because stored objects contain addresses from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Ranges {
    /// Range of pod IPs.
    pub cluster_cidr: Ipv4Net,
    /// Range of service cluster IPs.
    pub service_cidr: Ipv4Net,
}

/// Allowed prefix lengths of the service CIDR. A larger range is too slow for the API server to scan; a smaller one has
/// too few addresses.
const SERVICE_PREFIXES: RangeInclusive<u8> = 12..=24;

impl Default for Ranges {
    fn default() -> Self {
        Self {
            cluster_cidr: Ipv4Net::new_assert(Ipv4Addr::new(10, 42, 0, 0), 16),
            service_cidr: Ipv4Net::new_assert(Ipv4Addr::new(10, 43, 0, 0), 16),
        }
    }
}

impl Ranges {
    /// Returns the requested ranges, defaulting to those of the existing cluster. Fails if the two differ.
    pub fn choose(
        cluster_cidr: Option<Ipv4Net>,
        service_cidr: Option<Ipv4Net>,
        existing: Option<Self>,
    ) -> anyhow::Result<Self> {
        let defaults = existing.unwrap_or_default();
        let ranges = Self {
            cluster_cidr: cluster_cidr.unwrap_or(defaults.cluster_cidr),
            service_cidr: service_cidr.unwrap_or(defaults.service_cidr),
        };
        if let Some(existing) = existing.filter(|existing| *existing != ranges) {
            bail!(
                "the cluster has --cluster-cidr {} and --service-cidr {}, which cannot change: omit these options, \
                 or create a new cluster after `corten reset`, which deletes all volumes",
                existing.cluster_cidr,
                existing.service_cidr
            );
        }
        Ok(ranges)
    }

    /// Validates the ranges against each other, the node IP and the node CIDR mask size.
    pub fn check(&self, node_ip: Ipv4Addr, node_prefix: u8) -> anyhow::Result<()> {
        let Self { cluster_cidr, service_cidr } = self;
        if cluster_cidr.contains(service_cidr) || service_cidr.contains(cluster_cidr) {
            bail!("--cluster-cidr {cluster_cidr} and --service-cidr {service_cidr} overlap");
        }
        if !SERVICE_PREFIXES.contains(&service_cidr.prefix_len()) {
            bail!(
                "--service-cidr {service_cidr} must be a /{} to /{}",
                SERVICE_PREFIXES.start(),
                SERVICE_PREFIXES.end()
            );
        }
        self.check_mask_size(node_prefix)?;
        if self.contains(node_ip) {
            bail!(
                "the node's address {node_ip} is inside the pod or service CIDR: choose other ranges with --cluster-cidr and --service-cidr"
            );
        }
        Ok(())
    }

    /// Fails if a node's pod CIDR with this prefix length does not fit.
    pub(crate) fn check_mask_size(&self, node_prefix: u8) -> anyhow::Result<()> {
        if self.cluster_cidr.prefix_len() > node_prefix {
            bail!("--cluster-cidr {} is smaller than a node's pod CIDR (/{node_prefix})", self.cluster_cidr);
        }
        Ok(())
    }

    /// Fails if a pool for load balancers has addresses of these nodes, of pods or of Services.
    pub fn check_pool(&self, pool: &[RangeInclusive<Ipv4Addr>], nodes: &[IpAddr]) -> anyhow::Result<()> {
        let is_taken = |range: &&RangeInclusive<_>| {
            self.overlaps(range) || nodes.iter().any(|node| matches!(node, IpAddr::V4(node) if range.contains(node)))
        };
        if let Some(range) = pool.iter().find(is_taken) {
            bail!(
                "--load-balancer-pool {}-{} includes a node's address or addresses of pods or Services: choose unused \
                 addresses of the nodes' network",
                range.start(),
                range.end()
            );
        }
        Ok(())
    }

    /// Whether the address is in the pod or service CIDR.
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        self.cluster_cidr.contains(&address) || self.service_cidr.contains(&address)
    }

    /// Whether any of the addresses is in the pod or service CIDR.
    fn overlaps(&self, addresses: &RangeInclusive<Ipv4Addr>) -> bool {
        [self.cluster_cidr, self.service_cidr]
            .iter()
            .any(|cidr| cidr.network() <= *addresses.end() && *addresses.start() <= cidr.broadcast())
    }

    /// Returns the cluster IP of the `kubernetes` service: the first address, as upstream.
    pub fn api_address(&self) -> Ipv4Addr {
        self.service_address(1)
    }

    /// Returns the cluster DNS address: the tenth, by convention.
    pub fn dns_address(&self) -> Ipv4Addr {
        self.service_address(10)
    }

    fn service_address(&self, number: u32) -> Ipv4Addr {
        (u32::from(self.service_cidr.network()) + number).into()
    }
}

/// Splits a CIDR into network address and prefix length, as the other crates expect.
pub fn split_cidr(range: Ipv4Net) -> (Ipv4Addr, u8) {
    (range.network(), range.prefix_len())
}

/// Parses a CIDR of private or shared addresses, such as `10.42.0.0/16`.
pub(crate) fn parse_cidr(text: &str) -> Result<Ipv4Net, String> {
    let range: Ipv4Net = text.parse().map_err(|_| "it must be an IPv4 CIDR, such as 10.42.0.0/16")?;
    if range.trunc() != range {
        return Err(format!("host bits are set: use {}", range.trunc()));
    }
    let network = range.network();
    if range.prefix_len() < 8 || network.is_loopback() || network.is_link_local() || network.octets()[0] >= 224 {
        return Err(
            "this range includes reserved addresses: choose one within 10.0.0.0/8, 172.16.0.0/12 or 192.168.0.0/16"
                .into(),
        );
    }
    Ok(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges(cluster: &str, service: &str) -> Ranges {
        Ranges {
            cluster_cidr: parse_cidr(cluster).expect("a range"),
            service_cidr: parse_cidr(service).expect("a range"),
        }
    }

    #[test]
    fn a_cluster_keeps_its_ranges() {
        let existing = ranges("10.64.0.0/12", "10.96.0.0/16");
        let choose = |cluster: Option<&str>, existing| {
            Ranges::choose(cluster.map(|text| parse_cidr(text).expect("a range")), None, existing)
        };
        assert_eq!(choose(None, None).expect("the usual"), Ranges::default());
        assert_eq!(choose(Some("10.64.0.0/12"), None).expect("new").cluster_cidr, existing.cluster_cidr);
        assert_eq!(choose(None, Some(existing)).expect("as before"), existing);
        assert_eq!(choose(Some("10.64.0.0/12"), Some(existing)).expect("as before"), existing);
        let why = choose(Some("10.42.0.0/16"), Some(existing)).expect_err("another").to_string();
        assert!(why.contains("--cluster-cidr 10.64.0.0/12") && why.contains("corten reset"), "{why}");
    }

    #[test]
    fn invalid_ranges_are_rejected() {
        let node = Ipv4Addr::new(192, 0, 2, 1);
        ranges("10.0.0.0/9", "10.128.0.0/12").check(node, 24).expect("good");
        for (cluster, service, why) in [
            ("10.0.0.0/8", "10.43.0.0/16", "overlap"),
            ("10.42.0.0/16", "10.0.0.0/11", "must be a /12 to /24"),
            ("10.42.0.0/16", "10.43.0.0/25", "must be a /12 to /24"),
            ("10.42.0.0/25", "10.43.0.0/16", "smaller than a node's pod CIDR"),
            ("192.0.0.0/16", "10.43.0.0/16", "the node's address 192.0.2.1"),
        ] {
            let error = ranges(cluster, service).check(node, 24).expect_err(why).to_string();
            assert!(error.contains(why), "{error}");
        }
        for wrong in
            ["", "10.42.0.0", "10.42.0.1/16", "fd00::/64", "10.0.0.0/7", "127.0.0.0/8", "224.0.0.0/16", "10.0.0.0/33"]
        {
            assert!(parse_cidr(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn api_and_dns_use_the_conventional_addresses() {
        let ranges = ranges("10.42.0.0/16", "172.20.0.0/16");
        assert_eq!(
            [ranges.api_address(), ranges.dns_address()],
            [Ipv4Addr::new(172, 20, 0, 1), Ipv4Addr::new(172, 20, 0, 10)]
        );
    }
}
