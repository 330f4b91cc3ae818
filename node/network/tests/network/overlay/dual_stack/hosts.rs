//! The host's IPv6 settings.

use std::net::{Ipv6Addr, SocketAddrV6};

use corten_network::Overlay;
use rustix::net::{AddressFamily, SendFlags, SocketType, ipproto, netdevice, sendto, socket, sockopt};

use super::{check_cluster, check_paths, configure, join};
use crate::common::Namespace;
use crate::overlay::lan::{Host, Lan, run, wait};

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
