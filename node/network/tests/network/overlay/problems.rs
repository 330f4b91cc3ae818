//! Faults are reported with a cause and a remedy, and clear by themselves.

use std::net::{Ipv4Addr, UdpSocket};

use corten_network::{Overlay, VXLAN_PORT};
use expect_test::expect;
use serde_json::json;

use super::lan::{CLIENT, Lan, node, not_ready, run, wait};

#[test]
fn a_blocked_port_is_reported_until_it_is_opened() {
    let Some(lan) = Lan::new(Overlay::Vxlan) else { return };
    let block = "nft 'table bridge filter { chain c { type filter hook forward priority 0;
        ip daddr 192.168.77.2 udp dport 4789 drop; }; }'";
    run(&lan.switch, block);
    // Neither a node that is down nor one that ignores echo requests is reported.
    lan.api.apply(not_ready(node("down", "192.168.77.9", "10.42.9.0/24")));
    let silent = lan.host(3);
    silent.sh("echo 1 >/proc/sys/net/ipv4/icmp_echo_ignore_all");
    let (b, _silent) = (lan.join(2), silent.joined());
    let a = lan.join(1);
    expect![[r#"
        test packets to the pod network of these Ready nodes get no response: n2 (192.168.77.2)
          if those machines are running, allow UDP port 4789 between the nodes in both directions, in host firewalls and security groups; the nodes of one site must reach each other's addresses without NAT
    "#]].assert_eq(&a.wait_for_problems(&["PeerUnreachable"]));
    run(&lan.switch, "nft delete table bridge filter");
    a.wait_for_problems(&[]);
    b.wait_for_problems(&[]);
    a.wait_for(&b);
}

#[test]
fn filtered_pod_addresses_are_reported_while_the_peer_is_ready() {
    let Some(lan) = Lan::new(Overlay::HostGw) else { return };
    let block = "nft 'table bridge filter { chain c { type filter hook forward priority 0;
        ip saddr 10.42.0.0/16 drop; }; }'";
    run(&lan.switch, block);
    let (a, b) = (lan.join(1), lan.join(2));
    expect![[r#"
        test packets to the pod network of these Ready nodes get no response: n2 (192.168.77.2)
          if those machines are running, allow packets from and to 10.42.0.0/16 between the nodes, in host firewalls and in the network's source address checks, or restart the server with --overlay vxlan
    "#]].assert_eq(&a.wait_for_problems(&["PeerUnreachable"]));
    lan.api.apply(not_ready(b.node()));
    a.wait_for_problems(&[]);
}

#[test]
fn a_port_in_use_is_reported_until_it_is_free() {
    let Some(lan) = Lan::new(Overlay::Vxlan) else { return };
    let a = lan.host(1);
    let holder = a.namespace().run(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, VXLAN_PORT))).expect("bind");
    holder.connect((CLIENT, VXLAN_PORT)).expect("connect"); // excludes the peer's test packets
    let a = a.joined();
    assert_eq!(a.problems(), [], "a single node needs no port");
    let b = lan.join(2);
    expect![[r#"
        another program or tunnel uses the overlay's UDP port 4789
          stop it (`ss -ulnp sport = 4789` and `ip -d link show type vxlan` list the candidates), or restart the server with another --overlay-port
    "#]].assert_eq(&a.wait_for_problems(&["OverlayPortInUse"]));
    let to = (a.address(), VXLAN_PORT);
    lan.switch.run(move || UdpSocket::bind((CLIENT, VXLAN_PORT))?.send_to(&[b'x'; 32], to)).expect("send");
    holder.set_read_timeout(Some(std::time::Duration::from_secs(30))).expect("a timeout");
    assert_eq!(holder.recv(&mut [0; 64]).expect("the other program still gets its packets"), 32);
    drop(holder);
    a.wait_for_problems(&[]);
    a.wait_for(&b);
}

#[test]
fn a_peer_behind_a_router_needs_vxlan() {
    let Some(lan) = Lan::new(Overlay::HostGw) else { return };
    run(&lan.switch, "ip address add 192.168.78.254/24 dev lan; echo 1 >/proc/sys/net/ipv4/ip_forward");
    let (a, mut b) = (lan.host(1), lan.host(2));
    a.sh("ip route add default via 192.168.77.254");
    b.sh("ip address flush dev uplink; ip address add 192.168.78.2/24 dev uplink
        ip route add default via 192.168.78.254");
    b.config.node_ip = Ipv4Addr::new(192, 168, 78, 2).into();
    let mut hosts = [a.joined(), b.joined()];
    expect![[r#"
        host-gw cannot route to the pods of nodes that are not on a local network: n2 (192.168.78.2)
          put all nodes on one subnet, or restart the server with --overlay vxlan
    "#]]
    .assert_eq(&hosts[0].wait_for_problems(&["PeerNotOnLink"]));
    hosts[0].sh("ip route add 192.168.78.0/24 dev uplink");
    wait("the peer is on a local network", || hosts[0].overlay_state().contains("via 192.168.78.2 "));
    hosts[0].sh("ip route delete 192.168.78.0/24");
    hosts[0].wait_for_problems(&["PeerNotOnLink"]);
    for host in &mut hosts {
        host.stop();
        host.config.overlay = Overlay::Vxlan;
        host.start();
    }
    lan.check_paths(&hosts[0], &hosts[1]);
    hosts[0].wait_for_problems(&[]);
}

#[test]
fn unusable_pod_cidrs_get_no_route() {
    let Some(lan) = Lan::new(Overlay::Vxlan) else { return };
    let (a, b) = (lan.join(1), lan.join(2));
    a.wait_for(&b);
    a.sh("ip address add 10.42.7.1/24 dev uplink");
    let before = a.overlay_state();
    let nodes = [
        ("a-duplicate", "192.168.77.10", "10.42.1.0/24"),
        ("a-part", "192.168.77.11", "10.42.0.128/25"),
        ("everything", "192.168.77.12", "0.0.0.0/0"),
        ("lan", "192.168.77.13", "192.168.77.0/24"),
        ("inside", "10.42.8.5", "10.42.8.0/24"),
        ("local", "192.168.77.14", "10.42.7.0/24"),
    ]
    .map(|(name, address, range)| {
        let mut node = node(name, address, range);
        node["metadata"]["creationTimestamp"] = json!("2026-01-01T00:00:00Z");
        node
    });
    nodes.iter().for_each(|node| lan.api.apply(node.clone()));
    let reasons = ["PodCIDROutsideCluster", "PodCIDROverlap", "NodeAddressUnusable", "PodCIDROverlap"];
    expect![[r#"
        pod CIDRs outside the cluster CIDR 10.42.0.0/16 are not routed between nodes: everything (0.0.0.0/0), lan (192.168.77.0/24)
          delete the node with `kubectl delete node` and join it again, so that it gets a free pod CIDR
        no route to the pods of nodes whose pod CIDR is already in use: a-duplicate (10.42.1.0/24) overlaps n2 (10.42.1.0/24), a-part (10.42.0.128/25) overlaps n1 (10.42.0.0/24)
          delete the node with `kubectl delete node` and join it again, so that it gets a free pod CIDR
        no route to the pods of nodes whose address is inside the cluster CIDR 10.42.0.0/16: inside (10.42.8.5)
          give those nodes another --node-ip, or create the cluster with another --cluster-cidr
        no route to the pods of nodes whose pod CIDR is a local network of this machine: local (10.42.7.0/24)
          remove that network, or create the cluster with another --cluster-cidr
    "#]].assert_eq(&a.wait_for_problems(&reasons));
    assert_eq!(a.overlay_state(), before);
    lan.check_paths(&a, &b);
    nodes.iter().for_each(|node| lan.api.delete(node));
    a.wait_for_problems(&[]);
}
