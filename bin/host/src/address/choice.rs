//! Chooses the node's addresses among the host's addresses. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use corten_api::node_network::is_public;

use super::pin::Pin;

/// Candidate addresses of one family.
pub(super) struct Candidates {
    /// The source address of the route to the server, or else of the default route.
    pub(super) routed: Option<IpAddr>,
    /// Each with its interface.
    pub(super) all: BTreeMap<IpAddr, String>,
}

impl Candidates {
    /// A host without any address keeps the previous one, so that the cluster starts before the network does.
    pub(super) fn choose(&self, previous: Option<IpAddr>) -> Option<IpAddr> {
        let present = previous.filter(|address| self.all.contains_key(address));
        self.routed.or(present).or(self.all.keys().next().copied()).or(previous)
    }

    /// Returns the address of a running node that has no pin. A former default route address is kept while the host has
    /// it, so that connecting a VPN does not change the node IP; a fallback, such as the address of docker0, is replaced
    /// when a default route appears.
    pub(super) fn track(&self, current: IpAddr, was_routed: bool) -> IpAddr {
        let keep = was_routed && self.all.contains_key(&current);
        self.choose(Some(current)).filter(|_| !keep).unwrap_or(current)
    }

    /// Returns the address of a pinned node, which changes only if its interface is renumbered. Some providers put the
    /// private and the public address on one interface, so neither kind replaces the other.
    pub(super) fn follow(&self, pin: &Pin) -> IpAddr {
        let is_same_network = |address: &IpAddr| {
            let is_on_interface = |name| pin.interface.as_ref().is_none_or(|pinned| pinned == name);
            self.all.get(address).is_some_and(is_on_interface) && is_public(*address) == is_public(pin.address)
        };
        if self.all.contains_key(&pin.address) {
            return pin.address;
        }
        // Without a known interface, a route is the only evidence.
        let others = self.all.keys().copied().filter(|_| pin.interface.is_some() || self.all.len() == 1);
        self.routed.into_iter().chain(others).find(is_same_network).unwrap_or(pin.address)
    }

    /// Returns the second address of a node whose node IP is on `interface`. Another interface counts only if it has
    /// the route, so that a bridge such as docker0 is never chosen.
    pub(super) fn second(&self, interface: &str, previous: Option<IpAddr>) -> Option<IpAddr> {
        let mut preferred = previous.into_iter().chain(self.routed).chain(self.all.keys().copied());
        let is_beside = |address: &IpAddr| self.all.get(address).is_some_and(|name| name == interface);
        let kept = previous.filter(|address| self.all.contains_key(address));
        preferred.find(is_beside).or(kept).or(self.routed)
    }

    /// Returns the pin for an address, if the host has it.
    pub(super) fn pin(&self, address: IpAddr) -> Option<Pin> {
        self.all.get(&address).map(|interface| Pin::new(address, Some(interface.clone())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_ip_changes_only_when_necessary() {
        let ip = |last| IpAddr::from([192, 0, 2, last]);
        for (case, routed, all, was_routed, expected) in [
            ("new lease", Some(6), &[1, 6][..], true, 6),
            ("renumbered without a default route", None, &[6], false, 6),
            ("secondary address", None, &[1, 5], false, 5),
            ("VPN", Some(9), &[5, 9], true, 5),
            ("network came up late", Some(9), &[5, 9], false, 9),
            ("offline", None, &[], true, 5),
        ] {
            let all = all.iter().map(|last| (ip(*last), String::new())).collect();
            assert_eq!(Candidates { routed: routed.map(ip), all }.track(ip(5), was_routed), ip(expected), "{case}");
        }
    }

    #[test]
    fn a_pinned_node_stays_on_its_network() {
        // The first address is the source of the route.
        for (case, interface, host, expected) in [
            ("a VPN took the route", Some("eth1"), "100.64.0.1@tun0 10.0.0.5@eth1", "10.0.0.5"),
            ("the link is late", Some("eth1"), "192.168.1.9@eth0 172.17.0.1@docker0", "10.0.0.5"),
            ("the public address shares the link", Some("eth0"), "203.0.113.7@eth0", "10.0.0.5"),
            ("new lease", Some("eth1"), "203.0.113.7@eth0 10.0.1.6@eth1", "10.0.1.6"),
            ("the link was renamed", Some("eth1"), "192.168.1.9@eth1 10.0.0.5@ens4", "10.0.0.5"),
            ("upgraded, and the link is late", None, "203.0.113.7@eth0 172.17.0.1@docker0", "10.0.0.5"),
            ("upgraded, with a new lease", None, "10.0.0.6@eth0 172.17.0.1@docker0", "10.0.0.6"),
        ] {
            let all = host.split(' ').map(|it| it.split_once('@').unwrap());
            let all: Vec<(IpAddr, String)> = all.map(|(ip, link)| (ip.parse().unwrap(), link.to_owned())).collect();
            let candidates = Candidates { routed: Some(all[0].0), all: all.into_iter().collect() };
            let pin = Pin::new([10, 0, 0, 5].into(), interface.map(str::to_owned));
            assert_eq!(candidates.follow(&pin).to_string(), expected, "{case}");
        }
    }

    #[test]
    fn the_second_address_is_stable_and_beside_the_node_ip() {
        for (case, host, routed, previous, expected) in [
            ("same interface", "fd00::1@eth0 fd01::1@eth1", "fd00::1", "", "fd01::1"),
            ("the route decides", "fd01::1@eth1 fd01::2@eth1", "fd01::2", "", "fd01::2"),
            ("another prefix appeared", "fd01::1@eth1 fd01::2@eth1", "fd01::2", "fd01::1", "fd01::1"),
            ("a tunnel", "fd00::1@he-ipv6", "fd00::1", "", "fd00::1"),
            ("a VPN took the route", "fd00::1@eth0 fd09::1@tun0", "fd09::1", "fd00::1", "fd00::1"),
            ("only a bridge", "fd00::1@docker0", "", "fd01::1", ""),
        ] {
            let all = host.split(' ').map(|it| it.split_once('@').unwrap());
            let all = all.map(|(ip, link)| (ip.parse().unwrap(), link.to_owned())).collect();
            let candidates = Candidates { routed: routed.parse().ok(), all };
            assert_eq!(candidates.second("eth1", previous.parse().ok()), expected.parse().ok(), "{case}");
        }
    }
}
