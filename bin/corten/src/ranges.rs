//! The cluster's pod and service CIDRs.

use std::net::Ipv4Addr;

use anyhow::bail;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

/// Pod and service CIDRs. Fixed when the cluster is created, because stored objects contain addresses from them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Ranges {
    /// Range of pod IPs.
    pub(crate) cluster_cidr: Ipv4Net,
    /// Range of service cluster IPs.
    pub(crate) service_cidr: Ipv4Net,
}

/// Allowed prefix lengths of the service CIDR. A larger range is too slow for the API server to scan; a smaller one has
/// too few addresses.
const SERVICE_PREFIXES: std::ops::RangeInclusive<u8> = 12..=24;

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
    pub(crate) fn choose(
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
    pub(crate) fn check(&self, node_ip: Ipv4Addr, node_prefix: u8) -> anyhow::Result<()> {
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
        if cluster_cidr.prefix_len() > node_prefix {
            bail!("--cluster-cidr {cluster_cidr} is smaller than a node's pod CIDR (/{node_prefix})");
        }
        if self.contains(node_ip) {
            bail!(
                "the node's address {node_ip} is inside the pod or service CIDR: choose other ranges with --cluster-cidr and --service-cidr"
            );
        }
        Ok(())
    }

    /// Whether the address is in the pod or service CIDR.
    pub(crate) fn contains(&self, address: Ipv4Addr) -> bool {
        self.cluster_cidr.contains(&address) || self.service_cidr.contains(&address)
    }

    /// Whether any of the addresses is in the pod or service CIDR.
    pub(crate) fn overlaps(&self, addresses: &std::ops::RangeInclusive<Ipv4Addr>) -> bool {
        [self.cluster_cidr, self.service_cidr]
            .iter()
            .any(|cidr| cidr.network() <= *addresses.end() && *addresses.start() <= cidr.broadcast())
    }

    /// Returns the cluster IP of the `kubernetes` service: the first address, as upstream.
    pub(crate) fn api_address(&self) -> Ipv4Addr {
        self.service_address(1)
    }

    /// Returns the cluster DNS address: the tenth, by convention.
    pub(crate) fn dns_address(&self) -> Ipv4Addr {
        self.service_address(10)
    }

    fn service_address(&self, number: u32) -> Ipv4Addr {
        (u32::from(self.service_cidr.network()) + number).into()
    }
}

/// Splits a CIDR into network address and prefix length, as the other crates expect.
pub(crate) fn split_cidr(range: Ipv4Net) -> (Ipv4Addr, u8) {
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
