//! MTU discovery, and large packets between links with different MTUs.

use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use corten_network::Overlay;

use super::lan::{Host, Lan, in_every_mode, run, wait};
use super::traffic::transfer;

fn overhead(lan: &Lan) -> u32 {
    match lan.mode {
        Overlay::Vxlan => 50,
        Overlay::HostGw => 0,
        Overlay::Wireguard => 80,
    }
}

/// The distinct MTUs of the tunnel and of both ends of the pod links.
fn mtus(host: &Host) -> Vec<u32> {
    // `ip` warns about the links of probe pods that are being removed.
    let list = |names: &str| format!("ip -oneline link 2>/dev/null | awk '$2 ~ /^({names})/ {{ print $5 }}'");
    let pod_ends: String = host.pods.iter().map(|pod| run(&pod.namespace, &list("eth0"))).collect();
    let all = host.sh(&list("corten[a-z2-7]|corten-vxlan|corten-wg")) + &pod_ends;
    Vec::from_iter(all.lines().map(|mtu| mtu.parse().expect(mtu)).collect::<std::collections::BTreeSet<_>>())
}

fn set_uplink_mtu(lan: &Lan, host: &Host, mtu: u32) {
    run(&lan.switch, &format!("ip link set port{} mtu {mtu}", host.address().octets()[3]));
    host.sh(&format!("ip link set uplink mtu {mtu}"));
}

/// Asserts that TCP streams and large UDP datagrams arrive, in both directions.
fn check_large_packets(a: &Host, b: &Host) {
    a.wait_for(b);
    for (from, to) in [(&a.pods[0], &b.pods[0]), (&b.pods[0], &a.pods[0])] {
        transfer(&from.namespace, &to.namespace, to.address, 1 << 20);
        let bind = || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).expect("bind");
        let (sender, receiver) = (from.namespace.run(bind), to.namespace.run(bind));
        receiver.set_read_timeout(Some(Duration::from_millis(200))).expect("a timeout");
        let target = (to.address, receiver.local_addr().expect("an address").port());
        for size in [1472, 4000, 20_000] {
            // The datagram that causes an ICMP error is lost.
            wait(&format!("{size} bytes arrive at {}", to.uid), || {
                sender.send_to(&vec![0; size], target).expect("send");
                receiver.recv(&mut vec![0; 1 << 16]).is_ok_and(|length| length == size)
            });
        }
    }
}

in_every_mode!(links_follow_the_uplink);
fn links_follow_the_uplink(lan: &Lan) {
    let [a, b] = [1, 2].map(|number| lan.host(number));
    [&a, &b].into_iter().for_each(|host| set_uplink_mtu(lan, host, 1400));
    let mut a = a.joined();
    assert_eq!(mtus(&a), [1400 - overhead(lan)], "a single node");
    let b = b.joined();
    check_large_packets(&a, &b);
    for mtu in [9000, 1300] {
        [&a, &b].into_iter().for_each(|host| set_uplink_mtu(lan, host, mtu));
        wait("all links have the new MTU", || [&a, &b].map(mtus) == [[mtu - overhead(lan)]; 2]);
        a.add_pod();
        assert_eq!(mtus(&a), [mtu - overhead(lan)]);
        check_large_packets(&a, &b);
    }
}

in_every_mode!(pods_of_the_previous_release_send_large_packets);
fn pods_of_the_previous_release_send_large_packets(lan: &Lan) {
    let mut hosts = [1, 2].map(|number| {
        let host = lan.host(number);
        set_uplink_mtu(lan, &host, 1400);
        let mut host = host.joined();
        host.stop();
        host.sh("ip link set $(ip -oneline link 2>/dev/null | grep -Eo 'corten[a-z2-7]{9}') mtu 1500");
        run(&host.pods[0].namespace, "ip link set eth0 mtu 1500");
        host
    });
    hosts.iter_mut().for_each(Host::start);
    // Nobody has named the pods' namespaces, so ICMP errors are all that the pods get.
    check_large_packets(&hosts[0], &hosts[1]);
    for host in &hosts {
        assert_eq!(mtus(host).last(), Some(&1500));
        host.adopt_pods();
        assert_eq!(mtus(host), [1400 - overhead(lan)]);
    }
    check_large_packets(&hosts[0], &hosts[1]);
}

in_every_mode!(the_route_to_a_peer_with_a_smaller_mtu_is_limited);
fn the_route_to_a_peer_with_a_smaller_mtu_is_limited(lan: &Lan) {
    let a = lan.host(1);
    set_uplink_mtu(lan, &a, 9000);
    let (mut a, b) = (a.joined(), lan.join(2));
    let route_mtu = |host: &Host| {
        let route = host.sh("ip route show protocol 67 | grep '/.* via' || true");
        route.split_once(" mtu ").map(|(_, mtu)| mtu.trim().parse::<u32>().expect("a number") + overhead(lan))
    };
    wait("the path MTU is measured", || route_mtu(&a).is_some());
    let measured = route_mtu(&a);
    // Links accept four more bytes, for a VLAN tag.
    let unused = if lan.mode == Overlay::Wireguard { 20 } else { 0 }; // the room for an IPv6 header
    assert!(measured.is_some_and(|mtu| (1500..=1504 + unused).contains(&mtu)), "{measured:?}");
    check_large_packets(&a, &b);
    assert_eq!(route_mtu(&b), None);

    lan.api.apply(super::lan::not_ready(b.node()));
    a.stop();
    a.start();
    assert_eq!(route_mtu(&a), measured, "a restart keeps the result");
    set_uplink_mtu(lan, &b, 9000);
    wait("the peer has the new MTU", || mtus(&b) == [9000 - overhead(lan)]);
    lan.api.apply(b.node());
    wait("the limit is lifted", || route_mtu(&a).is_none());
    a.wait_for_problems(&[]);
}

/// The router drops what is too large, and fragments, without an error.
#[test]
fn a_narrow_path_between_equal_links_is_measured() {
    for lan in [Overlay::Vxlan, Overlay::Wireguard].into_iter().filter_map(Lan::new) {
        run(
            &lan.switch,
            "nft 'table bridge narrow { chain c { type filter hook forward priority 0;
            ip length 1301-1500 drop; ip frag-off & 0x3fff != 0 drop; }; }'",
        );
        let hosts = [1, 2].map(|number| lan.join(number));
        wait("both routes are limited", || hosts.iter().all(|host| host.overlay_state().contains(" mtu 12")));
        check_large_packets(&hosts[0], &hosts[1]);
    }
}

#[test]
fn a_limit_that_ends_during_the_measurement_is_not_kept() {
    let Some(lan) = Lan::new(Overlay::Vxlan) else { return };
    let (a, b) = (lan.join(1), lan.join(2));
    a.wait_for(&b);
    let route = || a.sh("ip route show protocol 67 | grep '/.* via'");
    // The peer drops large requests, until it has seen the second size of the search.
    b.sh("nft 'table ip narrow { chain c { type filter hook prerouting priority -400;
        icmp type echo-request ip length > 1000 counter drop; }; }'");
    lan.api.apply(super::lan::not_ready(b.node()));
    lan.api.apply(super::lan::node("n3", "192.168.77.3", "10.42.2.0/24"));
    wait("the peer is no longer checked", || route().contains("10.42.2.0/24"));
    lan.api.apply(b.node());
    let has_dropped_two_sizes = "nft list table ip narrow | grep -Ec 'packets ([4-9]|[0-9]{2,}) ' || true";
    wait("the search has begun", || b.sh(has_dropped_two_sizes).trim() == "1");
    b.sh("nft delete table ip narrow");
    std::thread::sleep(Duration::from_secs(1));
    assert!(!route().contains(" mtu "), "{}", route());
}
