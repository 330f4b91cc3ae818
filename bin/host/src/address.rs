//! Detects the node's IP address and name.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;

use anyhow::Context;
use corten_config::Settings;
use corten_config::network::Ranges;
use corten_join::ServerUrl;

/// A DHCP client or `ifup` changes addresses and routes in several steps.
const SETTLE_TIME: Duration = Duration::from_millis(250);

/// An address for documentation, to which only a default route leads.
const REMOTE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);

/// Candidate addresses for the node IP.
struct Candidates {
    /// The source address of the route to the server, or else of the default route.
    routed: Option<Ipv4Addr>,
    all: BTreeSet<Ipv4Addr>,
}

impl Candidates {
    fn read(ranges: &Ranges, server: Option<&ServerUrl>) -> Self {
        let usable = |address: &Ipv4Addr| is_global(*address, ranges);
        Self {
            routed: server
                .and_then(ServerUrl::address)
                .and_then(route_source)
                .or_else(|| route_source(REMOTE))
                .filter(usable),
            all: local_addresses().into_iter().filter(usable).collect(),
        }
    }

    /// A host without any address keeps the previous one, so that the cluster starts before the network does.
    fn choose(&self, previous: Option<Ipv4Addr>) -> Option<Ipv4Addr> {
        let present = previous.filter(|address| self.all.contains(address));
        self.routed.or(present).or(self.all.first().copied()).or(previous)
    }

    /// Returns the new node IP, if it must change. A former default route address is kept while the host has it, so
    /// that connecting a VPN does not change the node IP; a fallback, such as the address of docker0, is replaced when
    /// a default route appears.
    fn replacement(&self, current: Ipv4Addr, was_routed: bool) -> Option<Ipv4Addr> {
        let keep = was_routed && self.all.contains(&current);
        self.choose(Some(current)).filter(|chosen| *chosen != current && !keep)
    }
}

/// Waits until the node IP must change.
pub(crate) async fn changed(settings: &Settings) -> anyhow::Result<()> {
    let mut watch = corten_network::AddressWatch::open()?;
    let mut was_routed = false;
    loop {
        let candidates = Candidates::read(&settings.network.ranges, settings.node.server.as_ref());
        was_routed |= candidates.routed == Some(settings.node.ip);
        if let Some(new) = candidates.replacement(settings.node.ip, was_routed) {
            tracing::info!(old = %settings.node.ip, %new, "the node's address changed; restarting");
            return Ok(());
        }
        watch.changed().await;
        tokio::time::sleep(SETTLE_TIME).await;
    }
}

/// Whether an interface of this host has the address.
pub(crate) fn is_local(address: Ipv4Addr) -> bool {
    address.is_loopback() || local_addresses().contains(&address)
}

fn local_addresses() -> BTreeSet<Ipv4Addr> {
    parse_local_addresses(&fs::read_to_string("/proc/net/fib_trie").unwrap_or_default())
}

/// Returns the node IP: the source address of the route to the server or the default route, else the previous address, else the first global one.
pub(crate) fn node_ip(
    ranges: &Ranges,
    server: Option<&ServerUrl>,
    previous: Option<Ipv4Addr>,
) -> anyhow::Result<Ipv4Addr> {
    Candidates::read(ranges, server)
        .choose(previous)
        .with_context(|| {
            let Ranges { cluster_cidr, service_cidr } = ranges;
            format!(
                "this machine has no routable IPv4 address outside the pod CIDR ({cluster_cidr}) and the \
                 service CIDR ({service_cidr}): assign one, or choose other ranges with --cluster-cidr and --service-cidr"
            )
        })
}

/// Returns the source address of the route to a host. Nothing is sent: connecting a UDP socket only looks up the route.
fn route_source(host: Ipv4Addr) -> Option<Ipv4Addr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((host, 9)).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// Whether other hosts can reach the address. Cluster addresses are excluded: the host has some once a cluster has run.
fn is_global(address: Ipv4Addr, ranges: &Ranges) -> bool {
    !(address.is_loopback() || address.is_link_local() || address.is_unspecified() || ranges.contains(address))
}

/// Parses the host's local addresses from `/proc/net/fib_trie`.
fn parse_local_addresses(table: &str) -> BTreeSet<Ipv4Addr> {
    let mut found = BTreeSet::new();
    let mut last: Option<Ipv4Addr> = None;
    for line in table.lines() {
        let line = line.trim();
        if let Some(address) = line.strip_prefix("|-- ") {
            last = address.parse().ok();
        } else if line == "/32 host LOCAL" {
            found.extend(last);
        }
    }
    found
}

/// Returns the default node name: the host name in lower case.
pub(crate) fn node_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "
Main:
  +-- 0.0.0.0/0 3 0 5
     |-- 172.30.1.0
        /24 link UNICAST
     |-- 172.30.1.1
        /32 host LOCAL
Local:
     |-- 10.43.0.10
        /32 host LOCAL
     |-- 127.0.0.1
        /32 host LOCAL
     |-- 127.255.255.255
        /32 link BROADCAST
     |-- 172.30.1.1
        /32 host LOCAL
";

    #[test]
    fn finds_local_and_global_addresses() {
        let all = parse_local_addresses(TABLE);
        assert_eq!(all.len(), 3);
        let global: Vec<_> = all.into_iter().filter(|address| is_global(*address, &Ranges::default())).collect();
        assert_eq!(global, [Ipv4Addr::new(172, 30, 1, 1)]);
    }

    #[test]
    fn node_ip_changes_only_when_necessary() {
        let ip = |last| Ipv4Addr::new(192, 0, 2, last);
        for (case, routed, all, was_routed, expected) in [
            ("new lease", Some(6), &[1, 6][..], true, Some(6)),
            ("renumbered without a default route", None, &[6], false, Some(6)),
            ("secondary address", None, &[1, 5], false, None),
            ("VPN", Some(9), &[5, 9], true, None),
            ("network came up late", Some(9), &[5, 9], false, Some(9)),
            ("offline", None, &[], true, None),
        ] {
            let candidates = Candidates { routed: routed.map(ip), all: all.iter().copied().map(ip).collect() };
            assert_eq!(candidates.replacement(ip(5), was_routed), expected.map(ip), "{case}");
        }
    }
}
