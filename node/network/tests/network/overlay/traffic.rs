//! The paths between nodes, and the packets that the overlay accepts.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use corten_network::{Overlay, VXLAN_PORT};

use super::lan::{CLIENT, Host, Lan, PORT, WEB, get, in_every_mode, run, wait};
use crate::common::Namespace;
use crate::common::api::{service, slice};
use crate::common::echo::{request_udp, serve_tcp, serve_udp};

in_every_mode!(pods_nodes_and_services_reach_remote_pods);
fn pods_nodes_and_services_reach_remote_pods(lan: &Lan) {
    let hosts = [1, 2, 3].map(|number| lan.join(number));
    for (from, to) in [(0, 1), (1, 0), (1, 2), (2, 0)] {
        lan.check_paths(&hosts[from], &hosts[to]);
    }
    let [a, b, _] = &hosts;
    b.namespace().run(|| serve_tcp("host", 9000));
    let pod = &a.pods[0];
    let source = if lan.mode == Overlay::Wireguard { a.gateway() } else { a.address() };
    assert_eq!(get(&pod.namespace, (b.address(), 9000)), format!("host {source}"));
    b.namespace().run(|| serve_udp("host", 9000));
    let to = (b.address(), 9000);
    let response = pod.namespace.run(move || request_udp(&UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?, to));
    assert_eq!(response.ok(), Some(format!("host {source}")));
    assert_eq!(get(&pod.namespace, (b.gateway(), 9000)), format!("host {}", pod.address));
    assert_eq!(get(&pod.namespace, (Ipv4Addr::new(10, 42, 1, 77), PORT)), "No route to host (os error 113)");

    // A client that routes the Service range through a node.
    lan.check_paths(a, b);
    run(&lan.switch, &format!("ip route add 10.43.0.0/16 via {}", a.address()));
    assert_eq!(get(&lan.switch, WEB), format!("n2-0 {}", a.gateway()));

    // The first packet of a masqueraded flow carries the mark, and must arrive: nothing retransmits it.
    b.pods[0].namespace.run(|| serve_udp("udp", PORT));
    let spec =
        serde_json::json!({ "type": "NodePort", "ports": [{ "port": 53, "protocol": "UDP", "nodePort": 30053 }] });
    lan.api.apply(service("udp", "10.43.0.21", 53, spec));
    lan.api.apply(slice("udp", "UDP", PORT, &[(&b.pods[0].address.to_string(), true)]));
    let node_port = (a.address(), 30053);
    let query = || lan.switch.run(move || request_udp(&UdpSocket::bind((CLIENT, 0))?, node_port)).ok();
    wait("the UDP Service has its endpoint", || query().is_some());
    assert_eq!(query(), Some(format!("udp {}", a.gateway())));

    hosts.iter().for_each(|host| drop(host.wait_for_problems(&[])));
}

#[test]
fn encapsulated_packets_are_neither_tracked_nor_marked() {
    let Some(lan) = Lan::new(Overlay::Vxlan) else { return };
    let (a, b) = (lan.join(1), lan.join(2));
    a.wait_for(&b);
    for hook in ["input", "postrouting"] {
        a.sh(&format!(
            "nft 'table ip seen {{ chain {hook} {{ type filter hook {hook} priority 200;
                udp dport 4789 ct state untracked meta mark 0 counter accept; udp dport 4789 counter; }}; }}'"
        ));
    }
    lan.check_paths(&a, &b);
    let counters = a.sh("nft list table ip seen");
    let has_matched: Vec<bool> = counters.split("packets ").skip(1).map(|rest| !rest.starts_with("0 ")).collect();
    assert_eq!(has_matched, [true, false, true, false], "{counters}");
}

/// A VXLAN payload with a UDP packet for the first pod of a host, which seems to come from another pod.
fn encapsulated(to: &Host, text: &str) -> Vec<u8> {
    let length = 8 + text.len() as u8;
    let mut ip =
        [[0x45, 0, 0, 20 + length], [0; 4], [64, 17, 0, 0], [10, 42, 1, 9], to.pods[0].address.octets()].concat();
    let sum: u32 = ip.chunks(2).map(|word| u32::from(word[0]) << 8 | u32::from(word[1])).sum();
    ip[10..12].copy_from_slice(&(!((sum & 0xffff) + (sum >> 16)) as u16).to_be_bytes());
    let ethernet = [&[0x0a, 0x59][..], &to.gateway().octets(), &[2, 0, 0, 0, 0, 1, 8, 0]].concat();
    [&[8, 0, 0, 0, 0, 0, 67, 0][..], &ethernet, &ip, &[0, 7, 0, 7, 0, length, 0, 0], text.as_bytes()].concat()
}

#[test]
fn overlay_packets_are_accepted_only_from_nodes() {
    let Some(lan) = Lan::new(Overlay::Vxlan) else { return };
    let (a, b) = (lan.join(1), lan.join(2));
    a.wait_for(&b);
    let inbox = a.pods[0].namespace.run(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 7))).expect("bind");
    inbox.set_read_timeout(Some(Duration::from_secs(30))).expect("a timeout");
    let send = |from: &Namespace, source: Ipv4Addr, text: &str| {
        let (packet, to) = (encapsulated(&a, text), (a.address(), VXLAN_PORT));
        from.run(move || UdpSocket::bind((source, 0))?.send_to(&packet, to)).expect("send");
    };
    let dropped = || {
        let counters = [&a, &b].map(|host| host.sh("nft list table ip corten-overlay")).concat();
        counters.split("packets ").skip(1).filter(|rest| !rest.starts_with("0 ")).count()
    };
    send(&lan.switch, CLIENT, "from outside");
    send(&b.pods[0].namespace, b.pods[0].address, "from a remote pod, masqueraded");
    a.sh("echo 0 | tee /proc/sys/net/ipv4/conf/*/rp_filter");
    run(&a.pods[0].namespace, &format!("ip address add {}/32 dev lo", b.address()));
    send(&a.pods[0].namespace, b.address(), "from a local pod with a node's address");
    wait("each packet is dropped by a rule of its own", || dropped() == 3);
    send(b.namespace(), b.address(), "from a node");
    let mut buffer = [0; 64];
    let length = inbox.recv(&mut buffer).expect("a packet");
    assert_eq!(String::from_utf8_lossy(&buffer[..length]), "from a node");
}

/// Sends `bytes` over one TCP connection.
pub(super) fn transfer(from: &Namespace, to: &Namespace, address: impl Into<IpAddr>, bytes: usize) {
    const TIMEOUT: Duration = Duration::from_secs(60);
    let address = address.into();
    let listener = to.run(move || TcpListener::bind((address, 0))).expect("bind");
    let target = listener.local_addr().expect("an address");
    let mut sender = from.run(move || TcpStream::connect_timeout(&target, TIMEOUT)).expect("connect");
    let (mut receiver, _) = listener.accept().expect("accept");
    sender.set_write_timeout(Some(TIMEOUT)).and(receiver.set_read_timeout(Some(TIMEOUT))).expect("timeouts");
    let chunk = vec![0; 1 << 17];
    let mut buffer = chunk.clone();
    let count = bytes / chunk.len();
    let writer = std::thread::spawn(move || (0..count).try_for_each(|_| sender.write_all(&chunk)));
    (0..count).try_for_each(|_| receiver.read_exact(&mut buffer)).expect("receive");
    writer.join().expect("the writer").expect("send");
}

// Segmentation offload is what keeps the overlay fast: one large packet passes all rules and links.
#[test]
fn bulk_transfers_stay_unsegmented() {
    [Overlay::Vxlan, Overlay::HostGw].into_iter().filter_map(Lan::new).for_each(|lan| check_bulk_transfer(&lan));
}

fn check_bulk_transfer(lan: &Lan) {
    const BYTES: usize = 16 << 20;
    let (a, b) = (lan.join(1), lan.join(2));
    a.wait_for(&b);
    transfer(&a.pods[0].namespace, &b.pods[0].namespace, b.pods[0].address, BYTES);
    let received = run(&b.pods[0].namespace, "tr : ' ' </proc/net/dev | awk '$1 == \"eth0\" { print $3 }'");
    let packets: usize = received.trim().parse().expect("a count");
    assert!(BYTES / packets > 2 * 1500, "{packets} packets");
}
