//! The host's IPv6 settings and firewalls.

use std::net::{Ipv6Addr, SocketAddrV6};

use corten_network::Overlay;
use rustix::net::{AddressFamily, SendFlags, SocketType, ipproto, netdevice, sendto, socket, sockopt};

use super::{CLIENT, addresses, check_cluster, check_paths, configure, get, ip, join};
use crate::common::Namespace;
use crate::common::echo::serve_tcp;
use crate::firewalls::{install_firewalls, start_firewalld};
use crate::overlay::lan::{Host, Lan, PORT, in_every_mode, run, wait};

/// Sends a router advertisement with this lifetime of the default route, from a link-local address.
fn advertise(from: &Namespace, link: &'static str, seconds: u8) {
    run(from, &format!("ip address replace fe80::99/64 dev {link} nodad"));
    from.run(move || {
        let socket = socket(AddressFamily::INET6, SocketType::RAW, Some(ipproto::ICMPV6)).expect("a socket");
        let index = netdevice::name_to_index(&socket, link).expect("the link");
        sockopt::set_ipv6_multicast_hops(&socket, 255).expect("hops");
        let source = SocketAddrV6::new(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0x99), 0, 0, index);
        rustix::net::bind(&socket, &source).expect("bind");
        let all_nodes = SocketAddrV6::new(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), 0, 0, index);
        let packet = [134, 0, 0, 0, 64, 0, 0, seconds, 0, 0, 0, 0, 0, 0, 0, 0];
        sendto(&socket, &packet, SendFlags::empty(), &all_nodes).expect("send");
    });
}

fn default_routes(host: &Host) -> String {
    host.sh("ip -6 route show default")
}

#[test]
fn forwarding_keeps_the_default_route_of_router_advertisements() {
    let Some(lan) = Lan::new(Overlay::Vxlan) else { return };
    let mut host = lan.host(1);
    configure(&lan, &mut host, "46");
    let learn = |host: &Host| {
        wait("the host has a default route", || {
            advertise(&lan.switch, "lan", 200);
            default_routes(host).contains("via fe80::99 dev uplink")
        });
    };
    learn(&host);
    let host = host.joined();
    assert_eq!(host.sh("cat /proc/sys/net/ipv6/conf/all/forwarding"), "1\n");
    assert!(default_routes(&host).contains("via fe80::99"));
    host.sh("ip -6 route flush default");
    learn(&host);
}

#[test]
fn pods_cannot_advertise_routes_to_the_host() {
    let Some(lan) = Lan::new(Overlay::Vxlan) else { return };
    for host in [lan.join(1), join(&lan, 2, "46")] {
        advertise(&host.pods[0].namespace, "eth0", 200);
        wait("a later advertisement has arrived", || {
            advertise(&lan.switch, "lan", 200);
            !default_routes(&host).is_empty()
        });
        assert!(!default_routes(&host).contains("corten"), "{}", default_routes(&host));
    }
}

#[test]
fn ipv6_that_a_host_has_disabled_is_enabled_for_the_cluster() {
    const DISABLE: &str = "echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6";
    for lan in [Overlay::Vxlan, Overlay::Wireguard].into_iter().filter_map(Lan::new) {
        let mut a = lan.host_with(1, |machine| drop(run(&machine.node, DISABLE)));
        configure(&lan, &mut a, "4");
        let (a, b) = (a.joined(), join(&lan, 2, "46"));
        check_paths(&lan, &a, &b);
        a.sh(DISABLE);
        check_paths(&lan, &b, &a);
        a.wait_for_problems(&[]);
        assert_eq!(a.sh("cat /proc/sys/net/ipv6/conf/uplink/disable_ipv6"), "1\n");
    }
}

#[test]
fn a_peer_that_responds_only_over_ipv4_is_named() {
    let Some(lan) = Lan::new(Overlay::HostGw) else { return };
    let (a, b) = (join(&lan, 1, "46"), join(&lan, 2, "4"));
    a.wait_for(&b);
    let report = a.wait_for_problems(&["PeerUnreachableOverIPv6"]);
    assert!(report.contains("n2 (192.168.77.2)") && report.contains("an IPv6 address on each node"), "{report}");
    assert!(a.problems()[0].is_warning());
}

#[test]
fn deleted_routes_addresses_and_tables_are_restored() {
    let Some(lan) = Lan::new(Overlay::Vxlan) else { return };
    let [a, b] = check_cluster(&lan, ["4", "46"]);
    let state =
        || a.sh("ip -6 route show proto 67 | sort; ip -6 -br address | grep -o 'fd00[^ ]*'; nft list tables | sort");
    let intact = state();
    for damage in ["ip -6 route flush proto 67", "ip -6 address flush to fd00:42::/56", "nft flush ruleset"] {
        a.sh(damage);
        wait(damage, || a.sh("ip -6 -br address").contains("fd00") && state() == intact);
        check_paths(&lan, &a, &b);
    }
}

/// Asserts that the cluster's traffic passes the firewall of the first host, and nothing else.
fn check_firewall<T>(lan: &Lan, families: &str, load: impl FnOnce(&Host) -> T, list: &str) {
    let mut a = lan.host_with(1, install_firewalls);
    configure(lan, &mut a, families);
    a.namespace().run(|| serve_tcp("host", 9000));
    let _firewall = load(&a);
    let pristine = a.sh(list);
    let (mut a, b) = (a.joined(), join(lan, 2, families));
    for (from, to) in [(&a, &b), (&b, &a)] {
        for (pod, gateway) in addresses(to, 2).into_iter().zip(addresses(from, 1)) {
            wait("the rules are in place", || get(from.namespace(), pod, PORT).ends_with(&format!(" {gateway}")));
        }
    }
    check_paths(lan, &a, &b);
    check_paths(lan, &b, &a);
    lan.switch.run(|| serve_tcp("outside", 9000));
    assert_eq!(get(&a.pods[0].namespace, ip(CLIENT[1]), 9000), "outside fd77::1");
    run(&lan.switch, "ip route add fd00:42::/64 via fd77::1");
    for (address, port) in [(ip("fd77::1"), 9000), (addresses(&a, 2)[1], PORT)] {
        assert!(!get(&lan.switch, address, port).contains(' '), "{address} is open");
    }
    a.wait_for_problems(&[]);
    a.purge();
    assert_eq!(a.sh(list), pristine);
}

fn ip6tables(lan: &Lan, program: &str) {
    let load = format!(
        "printf '%s\\n' '*filter' ':INPUT DROP' ':FORWARD DROP' '-A INPUT -p ipv6-icmp -j ACCEPT' '-A INPUT -i lo -j ACCEPT' \\
            '-A INPUT -s fd00:9::/32 -j ACCEPT' '-A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT' COMMIT | {program}-restore --wait"
    );
    check_firewall(lan, "64", |host| host.sh(&load), &format!("{program} --wait -S"));
}

in_every_mode!(firewall_of_ip6tables_nft);
fn firewall_of_ip6tables_nft(lan: &Lan) {
    ip6tables(lan, "ip6tables-nft");
}

in_every_mode!(firewall_of_ip6tables_legacy);
fn firewall_of_ip6tables_legacy(lan: &Lan) {
    ip6tables(lan, "ip6tables-legacy");
}

in_every_mode!(firewall_that_accepts_only_ipv4);
fn firewall_that_accepts_only_ipv4(lan: &Lan) {
    let rules = "meta nfproto ipv4 accept; ip6 nexthdr icmpv6 accept; ct state established accept; iifname lo accept";
    let chain = |hook| format!("chain {hook} {{ type filter hook {hook} priority 0; policy drop; {rules}; }};");
    let load = format!("nft 'table inet host {{ {} {} }}'", chain("input"), chain("forward"));
    check_firewall(lan, "6", |host| host.sh(&load), "nft list table inet host");
}

in_every_mode!(firewall_of_firewalld);
fn firewall_of_firewalld(lan: &Lan) {
    check_firewall(lan, "64", |host| host.block_on(start_firewalld("yes")), "firewall-cmd --list-all-zones");
}
