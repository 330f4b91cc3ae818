//! WireGuard: its two implementations, its keys, and what happens while it is missing.

use std::net::{Ipv4Addr, UdpSocket};
use std::os::unix::net::UnixStream;

use corten_api::node_network::{PUBLIC_KEY_ANNOTATION, RETIRED_KEY_ANNOTATION, SITE_LABEL};
use corten_network::{Overlay, VXLAN_PORT};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::lan::{CLIENT, Host, Lan, PORT, get, node, not_ready, run, wait};
use super::traffic::transfer;
use crate::common::echo::serve_tcp;

/// Joins a node that uses the process on any kernel. The cluster must have a node already.
fn join_in_userspace(lan: &Lan, number: u8) -> Host {
    let host = lan.host(number);
    host.sh("ip tuntap add corten-wg mode tun");
    host.joined()
}

fn process(host: &Host) -> Option<Pid> {
    let stream = UnixStream::connect(host.config.processes.wireguard_socket()).ok()?;
    Some(rustix::net::sockopt::socket_peercred(stream).ok()?.pid)
}

fn key(host: &Host) -> Option<String> {
    host.network().annotations().borrow().iter().find(|(name, _)| *name == PUBLIC_KEY_ANNOTATION)?.1.clone()
}

/// Only the kernel of `cargo xtask vm` is known to have WireGuard.
#[test]
fn the_kernel_is_preferred_and_interoperates_across_key_rotations() {
    let Some(lan) = Lan::new(Overlay::Wireguard) else { return };
    let a = lan.join(1);
    let b = join_in_userspace(&lan, 2);
    let has_module = run(&lan.switch, "ip link add wg0 type wireguard 2>&1 || true").is_empty();
    assert!(has_module || std::env::var_os("CORTEN_VM").is_none());
    a.wait_for(&b);
    assert_eq!([&a, &b].map(|host| process(host).is_some()), [!has_module, true]);
    for (from, to) in [(&a, &b), (&b, &a)] {
        let old = key(from);
        lan.api.annotate(&from.config.node_name, &[(RETIRED_KEY_ANNOTATION, old.clone())]);
        let file = from.config.data_dir.join(corten_network::WIREGUARD_KEY_FILE);
        wait("the old key is deleted", || {
            key(from) != old && std::fs::read_to_string(&file).is_ok_and(|it| it.contains("null"))
        });
        transfer(&from.pods[0].namespace, &to.pods[0].namespace, to.pods[0].address, 4 << 20);
        lan.check_paths(from, to);
    }
}

#[test]
fn the_process_is_unprivileged_and_is_adopted_restarted_and_upgraded() {
    let Some(lan) = Lan::new(Overlay::Wireguard) else { return };
    let a = lan.join(1);
    let mut b = join_in_userspace(&lan, 2);
    a.wait_for(&b);
    let first = process(&b).expect("a process");
    let status = b.sh(&format!("grep -hE '^(Uid|CapPrm)' /proc/{}/task/*/status | sort -u", first.as_raw_nonzero()));
    assert_eq!(status, "CapPrm:\t0000000000000000\nUid:\t65528\t65528\t65528\t65528\n");
    b.stop();
    b.start();
    assert_eq!(process(&b), Some(first));

    kill_process(first, Signal::KILL).expect("kill");
    wait("there is a new process", || process(&b).is_some_and(|pid| pid != first));
    a.wait_for(&b);
    let second = process(&b);
    b.stop();
    let release = b.config.data_dir.join("release");
    b.sh(&format!("cp {} {}", b.config.processes.program.display(), release.display()));
    b.config.processes.program = release;
    b.start();
    assert_ne!(process(&b), second);
    lan.check_paths(&a, &b);
}

#[test]
fn nothing_leaves_in_plain_text_without_the_tunnel() {
    let Some(lan) = Lan::new(Overlay::Wireguard) else { return };
    let mut a = lan.join(1);
    let b = lan.join(2);
    a.wait_for(&b);
    a.sh(&format!("ip route add default via {CLIENT}"));
    let leaks = |host: &Host, to: Ipv4Addr| {
        host.sh("nft 'table ip seen { chain c { type filter hook postrouting priority 200; oif uplink udp dport 7 counter; }; }'");
        host.pods[0]
            .namespace
            .run(move || UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?.send_to(b"x", (to, 7)))
            .expect("send");
        !host.sh("nft list table ip seen; nft delete table ip seen").contains("packets 0 ")
    };
    a.stop();
    a.sh("ip link delete corten-wg");
    assert_eq!([b.pods[0].address, b.address(), CLIENT].map(|to| leaks(&a, to)), [false, false, true]);

    // After a reboot, before the nodes are known.
    a.sh("ip route flush type blackhole");
    assert!(leaks(&a, b.pods[0].address));
    a.start_without_api();
    assert!(!leaks(&a, b.pods[0].address));
}

#[test]
fn a_node_ip_need_not_be_the_source_of_its_route() {
    let Some(lan) = Lan::new(Overlay::Wireguard) else { return };
    let mut a = lan.host(1);
    a.sh("ip address add 192.168.77.11/24 dev uplink");
    a.config.node_ip = Ipv4Addr::new(192, 168, 77, 11).into();
    let a = a.joined();
    let b = lan.join(2);
    lan.check_paths(&a, &b);
    lan.check_paths(&b, &a);
}

#[test]
fn a_taken_port_a_missing_key_and_overlapping_sites_are_named() {
    let Some(lan) = Lan::new(Overlay::Wireguard) else { return };
    let a = lan.host(1);
    let holder = a.namespace().run(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, VXLAN_PORT))).expect("bind");
    let a = a.joined();
    lan.api.apply(node("old", "192.168.77.8", "10.42.8.0/24"));
    a.wait_for_problems(&["OverlayPortInUse"]);
    drop(holder);
    let mut elsewhere = not_ready(node("elsewhere", &CLIENT.to_string(), "10.42.9.0/24"));
    elsewhere["metadata"]["labels"] = json!({ SITE_LABEL: "home" });
    lan.api.apply(elsewhere);
    let text = a.wait_for_problems(&["NodeAddressOverlap", "PeerUnreachable"]);
    assert!(text.contains("elsewhere (192.168.77.254)") && text.contains("old (it has published no"), "{text}");
    lan.switch.run(|| serve_tcp("neighbour", PORT));
    assert_eq!(get(&a.pods[0].namespace, (CLIENT, PORT)), format!("neighbour {}", a.address()));
}
