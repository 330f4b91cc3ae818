//! The choice of subnets.

use std::io;
use std::net::Ipv4Addr;

use super::Subnet;
use super::links::is_bridge;
use crate::netlink::Socket;
use crate::routing::{self, Route};
use crate::{Config, IpFamily, Range, in_range};

/// Pools, each with the prefix length of its subnets. They avoid those of dockerd (172.17 to 172.31 and 192.168) and
/// Podman (10.88 and up), which cannot see a network that has no bridge yet.
const POOLS: [(Subnet, u8); 2] = [((Ipv4Addr::new(10, 208, 0, 0), 12), 20), ((Ipv4Addr::new(172, 16, 0, 0), 16), 22)];
/// Shorter prefixes are default routes, such as the two halves that VPN clients add.
const MIN_PREFIX: u8 = 8;
const MIN_LAN_PREFIX: u8 = 16;

/// The routes of the main table, except default routes and those of our bridges.
pub(super) fn host_routes() -> io::Result<Vec<Route>> {
    let socket = Socket::route()?;
    let mut bridges = routing::links(&socket)?;
    bridges.retain(is_bridge);
    let mut routes = routing::routes(&socket, &[IpFamily::V4])?;
    routes.retain(|route| route.to.1 >= MIN_PREFIX && bridges.iter().all(|link| link.index != route.link));
    Ok(routes)
}

pub(super) fn first_free(used: &[Range]) -> Option<Subnet> {
    let mut subnets = POOLS.into_iter().flat_map(|((base, pool), prefix)| {
        (0..1_u32 << (prefix - pool)).map(move |n| (Ipv4Addr::from(u32::from(base) + (n << (32 - prefix))), prefix))
    });
    subnets.find(|subnet| !used.iter().any(|range| overlap(*subnet, *range)))
}

/// A subnet may be part of a larger range that the host reaches through a gateway, or of a VPN's whole private block.
pub(super) fn conflict(subnet: Subnet, config: &Config, routes: &[Route]) -> Option<String> {
    let is_lan = |route: &Route| route.gateway.is_none() && route.to.1 >= MIN_LAN_PREFIX;
    let has_host_address = |route: &Route| route.source.is_some_and(|address| in_range(subnet, address));
    let routes = routes.iter().filter(|route| route.to.1 >= subnet.1 || is_lan(route) || has_host_address(route));
    let cluster = [
        (
            "the cluster's pod range",
            config.cluster_range(IpFamily::V4),
            " (--cluster-cidr), from which any node may get its subnet",
        ),
        ("the cluster's service range", config.service_range(IpFamily::V4), " (--service-cidr)"),
    ];
    let mut ranges = cluster.into_iter().chain(routes.map(|route| ("the host's route to", route.to, "")));
    let (what, (network, prefix), origin) = ranges.find(|(_, range, _)| overlap(subnet, *range))?;
    Some(format!("{}/{} overlaps {what} {network}/{prefix}{origin}", subnet.0, subnet.1))
}

pub(super) fn range((network, prefix): Subnet) -> Range {
    (network.into(), prefix)
}

fn overlap(one: Subnet, other: Range) -> bool {
    in_range(one, other.0) || in_range(other, one.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subnets_avoid_used_ranges() {
        let parse = |text| crate::family::parse_range(text).expect("a range");
        for (used, expected) in [
            (&[][..], Some("10.208.0.0/20")),
            (&["10.208.0.0/20", "10.208.17.3/32"], Some("10.208.32.0/20")),
            (&["10.0.0.0/8"], Some("172.16.0.0/22")),
            (&["10.0.0.0/8", "172.16.0.0/12"], None),
        ] {
            let used: Vec<Range> = used.iter().copied().map(parse).collect();
            assert_eq!(first_free(&used).map(range), expected.map(parse));
        }
    }
}
