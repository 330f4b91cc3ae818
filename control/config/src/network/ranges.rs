//! The address ranges of pods and Services.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use anyhow::{bail, ensure};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

/// Allowed prefix lengths of the service CIDR. A larger range is too slow for the API server to scan; a smaller one has
/// too few addresses.
const SERVICE_PREFIXES: RangeInclusive<u8> = 12..=24;
/// The same for IPv6, in which the API server allocates 64-bit offsets.
const IPV6_SERVICE_PREFIXES: RangeInclusive<u8> = 64..=120;
/// Global unicast and unique local addresses.
const USABLE_IPV6: [Ipv6Net; 2] = [
    Ipv6Net::new_assert(Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 0), 3),
    Ipv6Net::new_assert(Ipv6Addr::new(0xfc00, 0, 0, 0, 0, 0, 0, 0), 7),
];
const EXAMPLE_IPV6: [&str; 2] = ["fd00:42::/56", "fd00:43::/112"];

/// Pod and service CIDRs. Each is fixed once it is set, because stored objects contain addresses from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Ranges {
    /// IPv4 range of pod IPs.
    pub cluster_cidr: Ipv4Net,
    /// IPv4 range of service cluster IPs.
    pub service_cidr: Ipv4Net,
    /// The second family of a dual-stack cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv6: Option<Ipv6Ranges>,
}

/// The IPv6 CIDRs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Ipv6Ranges {
    /// Range of pod IPs.
    pub cluster_cidr: Ipv6Net,
    /// Range of service cluster IPs.
    pub service_cidr: Ipv6Net,
}

impl Default for Ranges {
    fn default() -> Self {
        Self {
            cluster_cidr: Ipv4Net::new_assert(Ipv4Addr::new(10, 42, 0, 0), 16),
            service_cidr: Ipv4Net::new_assert(Ipv4Addr::new(10, 43, 0, 0), 16),
            ipv6: None,
        }
    }
}

/// Formats the ranges as flags.
impl fmt::Display for Ranges {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [(_, cluster), (_, service)] = self.options();
        write!(formatter, "--cluster-cidr {cluster} and --service-cidr {service}")
    }
}

impl Ranges {
    /// Returns the requested ranges, defaulting to those of the existing cluster. Fails if one of those would change.
    pub fn choose(cluster_cidrs: &[IpNet], service_cidrs: &[IpNet], existing: Option<Self>) -> anyhow::Result<Self> {
        let defaults = existing.unwrap_or_default();
        let (cluster_cidr, cluster_ipv6) = by_family("--cluster-cidr", cluster_cidrs, defaults.cluster_cidr)?;
        let (service_cidr, service_ipv6) = by_family("--service-cidr", service_cidrs, defaults.service_cidr)?;
        let cluster_ipv6 = cluster_ipv6.or(defaults.ipv6.map(|ipv6| ipv6.cluster_cidr));
        let service_ipv6 = service_ipv6.or(defaults.ipv6.map(|ipv6| ipv6.service_cidr));
        let ipv6 = match (cluster_ipv6, service_ipv6) {
            (Some(cluster_cidr), Some(service_cidr)) => Some(Ipv6Ranges { cluster_cidr, service_cidr }),
            (None, None) => None,
            (Some(_), None) => bail!(
                "--cluster-cidr has an IPv6 range, and --service-cidr has none: also set service-cidr, such as \
                 {service_cidr},{}",
                EXAMPLE_IPV6[1]
            ),
            (None, Some(_)) => bail!(
                "--service-cidr has an IPv6 range, and --cluster-cidr has none: also set cluster-cidr, such as \
                 {cluster_cidr},{}",
                EXAMPLE_IPV6[0]
            ),
        };
        let ranges = Self { cluster_cidr, service_cidr, ipv6 };
        if let Some(existing) = existing.filter(|it| Self { ipv6: it.ipv6.or(ipv6), ..*it } != ranges) {
            bail!(
                "the cluster has {existing}, which cannot change: omit these options, or create a new cluster after \
                 `corten reset`, which deletes all volumes"
            );
        }
        Ok(ranges)
    }

    /// Parses the values of both options, as [`Self::options`] returns them.
    #[must_use]
    pub fn parse(cluster_cidrs: &[String], service_cidrs: &[String]) -> Option<Self> {
        let parse = |texts: &[String]| -> Option<Vec<IpNet>> {
            texts.iter().flat_map(|text| text.split(',')).map(|text| parse_cidr(text).ok()).collect()
        };
        Self::choose(&parse(cluster_cidrs)?, &parse(service_cidrs)?, None).ok()
    }

    /// Returns the name and the value of both options.
    #[must_use]
    pub fn options(&self) -> [(&'static str, String); 2] {
        let join = |cidrs: Vec<IpNet>| cidrs.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        [("cluster-cidr", join(self.cluster_cidrs())), ("service-cidr", join(self.service_cidrs()))]
    }

    /// Returns the ranges of pod IPs, IPv4 first.
    #[must_use]
    pub fn cluster_cidrs(&self) -> Vec<IpNet> {
        [self.cluster_cidr.into()].into_iter().chain(self.ipv6.map(|ipv6| ipv6.cluster_cidr.into())).collect()
    }

    /// Returns the ranges of cluster IPs, IPv4 first.
    #[must_use]
    pub fn service_cidrs(&self) -> Vec<IpNet> {
        [self.service_cidr.into()].into_iter().chain(self.ipv6.map(|ipv6| ipv6.service_cidr.into())).collect()
    }

    /// Returns the ranges of pods and of Services.
    #[must_use]
    pub fn all(&self) -> Vec<IpNet> {
        [self.cluster_cidrs(), self.service_cidrs()].concat()
    }

    /// Validates the ranges against each other, the addresses of nodes, and the mask sizes for IPv4 and IPv6.
    pub fn check(&self, nodes: &[IpAddr], mask_sizes: [u8; 2]) -> anyhow::Result<()> {
        let families = self.cluster_cidrs().into_iter().zip(self.service_cidrs());
        for ((cluster_cidr, service_cidr), prefixes) in families.zip([SERVICE_PREFIXES, IPV6_SERVICE_PREFIXES]) {
            if cluster_cidr.contains(&service_cidr) || service_cidr.contains(&cluster_cidr) {
                bail!("--cluster-cidr {cluster_cidr} and --service-cidr {service_cidr} overlap");
            }
            if !prefixes.contains(&service_cidr.prefix_len()) {
                bail!("--service-cidr {service_cidr} must be a /{} to /{}", prefixes.start(), prefixes.end());
            }
        }
        self.check_mask_sizes(mask_sizes)?;
        if let Some(node_ip) = nodes.iter().find(|address| self.contains(**address)) {
            bail!(
                "the node's address {node_ip} is inside the pod or service CIDR: choose other ranges with --cluster-cidr and --service-cidr"
            );
        }
        Ok(())
    }

    /// Fails if a node's pod CIDRs with these prefix lengths do not fit.
    pub(crate) fn check_mask_sizes(&self, [ipv4, ipv6]: [u8; 2]) -> anyhow::Result<()> {
        if self.cluster_cidr.prefix_len() > ipv4 {
            bail!("--cluster-cidr {} is smaller than a node's pod CIDR (/{ipv4})", self.cluster_cidr);
        }
        let Some(Ipv6Ranges { cluster_cidr, .. }) = self.ipv6 else { return Ok(()) };
        // A pod has the same offset in both of its node's CIDRs.
        let longest = ipv4 + (128 - 32);
        ensure!(
            ipv6 <= longest,
            "with --node-cidr-mask-size-ipv6 {ipv6}, a node has fewer IPv6 than IPv4 addresses (/{ipv4}): choose at most \
             {longest}"
        );
        ensure!(
            cluster_cidr.prefix_len() <= ipv6,
            "--cluster-cidr {cluster_cidr} is smaller than a node's pod CIDR (/{ipv6}): choose a larger range, or raise \
             --node-cidr-mask-size-ipv6"
        );
        Ok(())
    }

    /// Fails if the cluster has no IPv6, which `what` needs.
    pub fn require_ipv6(&self, what: &str) -> anyhow::Result<()> {
        let [cluster, service] = EXAMPLE_IPV6;
        ensure!(
            self.ipv6.is_some(),
            "{what} needs a dual-stack cluster: give the servers IPv6 ranges, such as --cluster-cidr {},{cluster} \
             --service-cidr {},{service}",
            self.cluster_cidr,
            self.service_cidr
        );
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

    /// Whether the address is in a pod or service CIDR.
    pub fn contains(&self, address: impl Into<IpAddr>) -> bool {
        let address = address.into();
        self.all().iter().any(|cidr| cidr.contains(&address))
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

/// Returns the IPv4 range of an option or its default, and the IPv6 one.
fn by_family(option: &str, cidrs: &[IpNet], default: Ipv4Net) -> anyhow::Result<(Ipv4Net, Option<Ipv6Net>)> {
    match *cidrs {
        [] => Ok((default, None)),
        [IpNet::V4(ipv4)] => Ok((ipv4, None)),
        [IpNet::V4(ipv4), IpNet::V6(ipv6)] => Ok((ipv4, Some(ipv6))),
        [IpNet::V6(ipv6)] => {
            bail!("{option} {ipv6} has no IPv4 range, which pods and Services always need: use {default},{ipv6}")
        }
        [IpNet::V6(ipv6), IpNet::V4(ipv4)] => bail!("{option} must have its IPv4 range first: use {ipv4},{ipv6}"),
        _ => bail!("{option} has two ranges of one family: give one IPv4 range, and optionally one IPv6 range"),
    }
}

/// Splits a CIDR into network address and prefix length, as the other crates expect.
pub fn split_cidr(range: IpNet) -> (IpAddr, u8) {
    (range.network(), range.prefix_len())
}

/// Parses a CIDR without reserved addresses, such as `10.42.0.0/16`.
pub(crate) fn parse_cidr(text: &str) -> Result<IpNet, String> {
    let range: IpNet = text.trim().parse().map_err(|_| "it must be a CIDR, such as 10.42.0.0/16 or fd00:42::/56")?;
    if range.trunc() != range {
        return Err(format!("host bits are set: use {}", range.trunc()));
    }
    let (is_reserved, usable) = match range {
        IpNet::V4(range) => {
            let network = range.network();
            let is_special = network.is_loopback() || network.is_link_local() || network.octets()[0] >= 224;
            (range.prefix_len() < 8 || is_special, "10.0.0.0/8, 172.16.0.0/12 or 192.168.0.0/16")
        }
        IpNet::V6(range) => {
            (!USABLE_IPV6.iter().any(|usable| usable.contains(&range)), "fd00::/8 or your global prefix")
        }
    };
    if is_reserved {
        return Err(format!("this range includes reserved addresses: choose one within {usable}"));
    }
    Ok(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(cluster: &str, service: &str, existing: Option<Ranges>) -> Result<Ranges, String> {
        let parse = |text: &str| text.split_terminator(',').map(|it| parse_cidr(it).expect(it)).collect::<Vec<_>>();
        Ranges::choose(&parse(cluster), &parse(service), existing).map_err(|error| error.to_string())
    }

    fn ranges(cluster: &str, service: &str) -> Ranges {
        choose(cluster, service, None).expect("valid")
    }

    #[test]
    fn a_cluster_keeps_its_ranges() {
        let existing = ranges("10.64.0.0/12", "10.96.0.0/16");
        assert_eq!(ranges("", ""), Ranges::default());
        assert_eq!(ranges("10.64.0.0/12", "").cluster_cidr, existing.cluster_cidr);
        assert_eq!(choose("", "", Some(existing)), Ok(existing));
        assert_eq!(choose("10.64.0.0/12", "", Some(existing)), Ok(existing));
        let why = choose("10.42.0.0/16", "", Some(existing)).expect_err("another");
        assert!(why.contains("--cluster-cidr 10.64.0.0/12") && why.contains("corten reset"), "{why}");
    }

    #[test]
    fn ipv6_is_added_once_and_to_both_options() {
        let (cluster, service) = ("10.42.0.0/16,fd00:42::/56", "10.43.0.0/16,fd00:43::/112");
        let dual = choose(cluster, service, Some(Ranges::default())).expect("added");
        assert_eq!(dual.options().map(|(_, value)| value), [cluster, service]);
        assert_eq!(choose("10.42.0.0/16", "", Some(dual)), Ok(dual));
        for (cluster, service, existing, why) in [
            (cluster, "", None, "also set service-cidr, such as 10.43.0.0/16,fd00:43::/112"),
            ("", service, Some(Ranges::default()), "also set cluster-cidr"),
            ("fd00:42::/56", service, None, "use 10.42.0.0/16,fd00:42::/56"),
            ("fd00:42::/56,10.1.0.0/16", service, None, "use 10.1.0.0/16,fd00:42::/56"),
            ("10.42.0.0/16,10.1.0.0/16", "", None, "two ranges of one family"),
            ("10.42.0.0/16,fd00:52::/56", "", Some(dual), "cannot change"),
        ] {
            let error = choose(cluster, service, existing).expect_err(why);
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn ipv4_ranges_are_saved_as_earlier_releases_did() {
        let saved = r#"{"clusterCidr":"10.42.0.0/16","serviceCidr":"10.43.0.0/16"}"#;
        assert_eq!(serde_json::to_string(&Ranges::default()).unwrap(), saved);
        assert_eq!(serde_json::from_str::<Ranges>(saved).unwrap(), Ranges::default());
    }

    #[test]
    fn invalid_ranges_are_rejected() {
        let nodes = ["192.0.2.1", "2001:db8::1"].map(|address| address.parse().unwrap());
        ranges("10.0.0.0/9", "10.128.0.0/12").check(&nodes, [24, 64]).expect("good");
        for (cluster, service, why) in [
            ("10.0.0.0/8", "10.43.0.0/16", "overlap"),
            ("10.42.0.0/16", "10.0.0.0/11", "must be a /12 to /24"),
            ("10.42.0.0/16", "10.43.0.0/25", "must be a /12 to /24"),
            ("10.42.0.0/25", "10.43.0.0/16", "smaller than a node's pod CIDR"),
            ("192.0.0.0/16", "10.43.0.0/16", "the node's address 192.0.2.1"),
        ] {
            let error = ranges(cluster, service).check(&nodes, [24, 64]).expect_err(why).to_string();
            assert!(error.contains(why), "{error}");
        }
        for (cluster, service, mask_size, why) in [
            ("fd00::/16", "fd00:43::/112", 64, "overlap"),
            ("fd00:42::/56", "fd00:43::/56", 64, "must be a /64 to /120"),
            ("fd00:42::/80", "fd00:43::/112", 64, "smaller than a node's pod CIDR"),
            ("fd00:42::/56", "fd00:43::/112", 121, "choose at most 120"),
            ("2001:db8::/56", "fd00:43::/112", 64, "the node's address 2001:db8::1"),
        ] {
            let ranges = ranges(&format!("10.42.0.0/16,{cluster}"), &format!("10.43.0.0/16,{service}"));
            let error = ranges.check(&nodes, [24, mask_size]).expect_err(why).to_string();
            assert!(error.contains(why), "{error}");
        }
        let ipv4 = ["", "10.42.0.0", "10.42.0.1/16", "10.0.0.0/7", "127.0.0.0/8", "224.0.0.0/16", "10.0.0.0/33"];
        for wrong in ipv4.into_iter().chain(["fd00::1/64", "fe80::/64", "ff02::/64", "::ffff:0:0/96", "::/0"]) {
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
