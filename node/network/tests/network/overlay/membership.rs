//! The kernel's state follows the Node objects.

use std::net::Ipv4Addr;

use corten_network::Overlay;
use expect_test::expect;
use serde_json::json;

use super::lan::{Lan, in_every_mode, node, not_ready, wait};

#[test]
fn the_state_of_each_mode_replaces_that_of_the_other() {
    let Some(lan) = Lan::new(Overlay::Vxlan) else { return };
    let mut hosts = [lan.join(1), lan.join(2)];
    hosts[0].wait_for(&hosts[1]);
    let vxlan = hosts[0].overlay_state();
    expect![[r#"
        corten-vxlan 10.42.0.1/32
        10.42.1.0/24 via 10.42.1.1 dev corten-vxlan src 10.42.0.1 onlink
        10.42.1.1 dev corten-vxlan lladdr 0a:59:0a:2a:01:01 PERMANENT
        0a:59:0a:2a:01:01 dev corten-vxlan dst 192.168.77.2 self permanent
        udp 0.0.0.0:4789
        table ip corten-overlay
    "#]]
    .assert_eq(&vxlan);
    let mut restart = |mode, port| {
        for host in &mut hosts {
            host.stop();
            (host.config.overlay, host.config.overlay_port) = (mode, port);
            host.start();
            host.adopt_pods();
        }
        lan.check_paths(&hosts[0], &hosts[1]);
        (hosts[0].overlay_state(), hosts[0].sh("nft --stateless list table ip corten-overlay"))
    };
    let (state, table) = restart(Overlay::Vxlan, 8472);
    assert_eq!(state, vxlan.replace("4789", "8472"));
    expect![[r#"
        table ip corten-overlay {
        	set peers {
        		type ipv4_addr
        		elements = { 192.168.77.2 }
        	}

        	set confined {
        		type ipv4_addr
        		elements = { 192.168.77.2 }
        	}

        	chain postrouting {
        		type nat hook postrouting priority srcnat - 10; policy accept;
        		meta mark & 0x00004000 == 0x00004000 ip daddr 10.42.0.0/16 ip daddr != 10.42.0.0/24 meta mark set meta mark & 0xffffbfff snat to 10.42.0.1
        		ip saddr != 10.42.0.0/16 ip daddr 10.42.0.0/16 ip daddr != 10.42.0.0/24 meta mark set meta mark & 0xffffbfff snat to 10.42.0.1
        	}

        	chain output {
        		type filter hook output priority raw; policy accept;
        		udp dport 8472 @th,96,24 0x43 ip daddr @peers notrack
        		oifname != "uplink" udp dport 8472 @th,96,24 0x43 ip daddr @confined counter drop
        	}

        	chain prerouting {
        		type filter hook prerouting priority raw; policy accept;
        		udp dport 8472 @th,96,24 0x43 ip daddr 192.168.77.1 ip saddr @peers notrack
        	}

        	chain input {
        		type filter hook input priority filter; policy accept;
        		udp dport 8472 @th,96,24 0x43 iifname "corten*" counter drop
        		udp dport 8472 @th,96,24 0x43 ip daddr 192.168.77.1 ip saddr @peers accept
        		udp dport 8472 @th,96,24 0x43 counter drop
        	}

        	chain forward {
        		type filter hook forward priority filter; policy accept;
        		udp dport 8472 @th,96,24 0x43 ip daddr @peers counter drop
        	}
        }
    "#]].assert_eq(&table);
    let (state, table) = restart(Overlay::HostGw, 8472);
    expect![[r#"
        corten-gw 10.42.0.1/32
        10.42.1.0/24 via 192.168.77.2 dev uplink src 10.42.0.1 onlink
        table ip corten-overlay
        table ip corten-overlay {
        	chain postrouting {
        		type nat hook postrouting priority srcnat - 10; policy accept;
        		meta mark & 0x00004000 == 0x00004000 ip daddr 10.42.0.0/16 ip daddr != 10.42.0.0/24 meta mark set meta mark & 0xffffbfff snat to 10.42.0.1
        		ip saddr != 10.42.0.0/16 ip daddr 10.42.0.0/16 ip daddr != 10.42.0.0/24 meta mark set meta mark & 0xffffbfff snat to 10.42.0.1
        	}
        }
    "#]].assert_eq(&(state + &table));
    assert_eq!(restart(Overlay::Vxlan, 4789).0, vxlan);
}

in_every_mode!(nodes_come_and_go);
fn nodes_come_and_go(lan: &Lan) {
    let a = lan.join(1);
    assert_eq!(a.overlay_state(), "", "a single node");
    let mut b = lan.join(2);
    a.wait_for(&b);
    let with_b = a.overlay_state();

    // Events arrive in order, so the third node's route shows that the earlier one was applied.
    lan.api.apply(not_ready(b.node()));
    let third = not_ready(node("n3", "192.168.77.3", "10.42.2.0/24"));
    lan.api.apply(third.clone());
    wait("the third node has a route", || a.overlay_state().contains("10.42.2.0/24"));
    lan.check_paths(&a, &b);
    lan.api.delete(&third);
    wait("the third node is gone", || a.overlay_state() == with_b);

    b.stop();
    b.sh("ip address flush dev uplink; ip address add 192.168.77.22/24 dev uplink");
    b.config.node_ip = Ipv4Addr::new(192, 168, 77, 22).into();
    lan.api.apply(b.node());
    b.start();
    a.wait_for(&b);
    assert_eq!(a.overlay_state(), with_b.replace("192.168.77.2 ", "192.168.77.22 "));

    // Another machine gets the pod CIDR of a deleted node.
    lan.api.delete(&b.node());
    let mut successor = lan.host(4);
    successor.range = b.range;
    let successor = successor.joined();
    a.wait_for(&successor);
    assert_eq!(a.overlay_state(), with_b.replace("192.168.77.2 ", "192.168.77.4 "));
    assert!(!a.sh("nft list table ip corten-overlay").contains("192.168.77.22"));

    // A node joins again and gets another pod CIDR.
    let mut renumbered = successor.node();
    renumbered["spec"]["podCIDR"] = json!("10.42.9.0/24");
    lan.api.apply(renumbered);
    wait("the new gateway address replaces the old one", || {
        let state = successor.overlay_state();
        state.contains("src 10.42.9.1") && !state.contains("10.42.1.1")
    });

    lan.api.delete(&successor.node());
    wait("a single node again", || a.overlay_state().is_empty());
    a.wait_for_problems(&[]);
}

in_every_mode!(nodes_without_a_network_are_ignored);
fn nodes_without_a_network_are_ignored(lan: &Lan) {
    for number in 0..3000_u32 {
        let (address, range) = (Ipv4Addr::from(0xc612_0001 + number), Ipv4Addr::from(0x0a2a_0100 + (number << 8)));
        let mut hollow = node(&format!("hollow-{number}"), &address.to_string(), &format!("{range}/24"));
        hollow["metadata"]["labels"] = json!({ "corten.dev/hollow": "true" });
        lan.api.apply(hollow);
    }
    for (name, address, range) in [
        ("no-range", "192.168.77.9", ""),
        ("no-address", "", "10.42.9.0/24"),
        ("ipv6", "fd00::9", "fd01::/64"),
        ("loopback", "127.0.0.1", "10.42.10.0/24"),
        ("tiny", "192.168.77.9", "10.42.11.0/32"),
        ("former-name", "192.168.77.1", "10.42.12.0/24"),
    ] {
        lan.api.apply(node(name, address, range));
    }
    lan.api.apply(json!({ "kind": "Node", "apiVersion": "v1", "metadata": { "name": "empty" } }));
    let a = lan.join(1);
    assert_eq!((a.overlay_state(), a.problems()), (String::new(), vec![]));
}

in_every_mode!(hundreds_of_peers_get_routes);
fn hundreds_of_peers_get_routes(lan: &Lan) {
    let peers = (0..1000_u32).map(|number| {
        let (address, range) = (Ipv4Addr::from(0xac10_0002 + number), Ipv4Addr::from(0x0a2a_0100 + (number << 4)));
        not_ready(node(&format!("peer-{number}"), &address.to_string(), &format!("{range}/28")))
    });
    peers.clone().for_each(|peer| lan.api.apply(peer));
    let a = lan.host(1);
    a.sh("ip address add 172.16.0.1/16 dev uplink");
    let a = a.joined();
    assert_eq!((a.overlay_state().matches(" via ").count(), a.problems()), (1000, vec![]));
    peers.skip(1).for_each(|peer| lan.api.delete(&peer));
    wait("one peer is left", || a.overlay_state().lines().count() <= 6);
    assert!(a.overlay_state().contains("10.42.1.0/28 via"));
}
