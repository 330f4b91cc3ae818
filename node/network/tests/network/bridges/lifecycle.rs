//! Creation on first use, reuse of addresses, restarts, repair, firewalls and removal.

use std::net::Ipv4Addr;

use corten_network::Protocol::Tcp;
use corten_network::{Bridge, Network, purge};

use super::{Container, bridge, endpoint, port, requests};
use crate::common::cluster::{Cluster, first_word};
use crate::common::echo::{request_tcp, serve_tcp};
use crate::common::shell::sh;
use crate::common::{Machine, NODE, Namespace, OUTSIDE, config, dump_network_state, until};
use crate::firewalls::install_firewalls;

#[test]
fn state_survives_a_restart_and_is_purged() {
    let Some(machine) = Machine::new() else { return };
    let outside = machine.outside.clone();
    machine.run(move || async move {
        let network = Network::open(config()).await.expect("open");
        let (unused, bridges) = (dump_network_state().await, network.bridges());
        bridges.restore(&[], &[]).expect("restore");
        assert_eq!(bridges.free_subnet(&[]).expect("routes"), Some((Ipv4Addr::new(10, 208, 0, 0), 20)));
        assert_eq!(dump_network_state().await, unused);

        let lan = Bridge { subnet: (Ipv4Addr::new(192, 168, 0, 0), 16), ..bridge(9) };
        let namespace = Namespace::new().expect("a namespace");
        let error = bridges.connect(&endpoint("x", &lan, 2, "eth0"), namespace.path(), true).expect_err("a conflict");
        assert!(error.message.contains("overlaps the host's route to 192.168.77.0/24"), "{error}");
        assert_eq!(dump_network_state().await, unused);

        sh(&format!("ip route add 10.208.16.0/24 via {OUTSIDE}"));
        let taken = [(Ipv4Addr::new(10, 208, 0, 0), 20)];
        assert_eq!(bridges.free_subnet(&taken).expect("routes"), Some((Ipv4Addr::new(10, 208, 32, 0), 20)));
        sh("ip route delete 10.208.16.0/24; ip route add 10.0.0.0/8 dev uplink");
        assert_eq!(bridges.conflict(bridge(0).subnet).expect("routes"), None, "part of a VPN's block");
        sh("ip route delete 10.0.0.0/8");

        let [a, gone] = [("a", 0), ("gone", 1)].map(|(name, net)| Container::start(&bridges, name, &bridge(net), 2));
        let ports = bridges.publish("a", &a.endpoint, &[port(None, Tcp, 8000)]).expect("publish");
        bridges.publish("gone", &gone.endpoint, &[port(None, Tcp, 8001)]).expect("publish");
        drop((network, bridges));
        assert_eq!(requests(&outside, [(NODE, 8000), (NODE, 8001)]), ["a 192.168.77.2", "gone 192.168.77.2"]);

        let bridges = Network::open(config()).await.expect("open").bridges();
        bridges
            .restore(std::slice::from_ref(&a.endpoint), &[("a".to_owned(), a.endpoint.clone(), ports)])
            .expect("restore");
        assert_eq!(requests(&outside, [(NODE, 8000), (NODE, 8001)]), ["a 192.168.77.2", "-"]);
        assert!(!sh("ip link").contains(&bridge(1).name) && !gone.namespace.run(|| sh("ip link")).contains("eth0"));
        assert!(std::net::TcpListener::bind("0.0.0.0:8000").is_err(), "the port is reserved again");

        drop(bridges);
        purge().await.expect("purge");
        assert_eq!(dump_network_state().await.lines().filter(|line| line.contains("corten")).count(), 0);
        assert!(!dump_network_state().await.contains("10.208"));
    });
}

#[test]
fn addresses_and_subnets_can_be_reused_at_once() {
    let Some(machine) = Machine::new() else { return };
    machine.run(|| async {
        let bridges = Network::open(config()).await.expect("open").bridges();
        let client = Container::start(&bridges, "client", &bridge(0), 9);
        // The namespaces linger, and each has another MAC address.
        for name in ["a", "b", "c", "d", "e", "f"] {
            let server = Container::start(&bridges, name, &bridge(0), 2);
            assert_eq!(first_word(request_tcp(server.web())), name);
            assert_eq!(requests(&client.namespace, [server.web()]), [format!("{name} 10.208.0.9")]);
            bridges.disconnect_in_background(name, server.endpoint.address);
        }
        for (name, number) in [("g", 5), ("h", 6), ("i", 7)] {
            let same_subnet = Bridge { name: bridge(number).name, ..bridge(1) };
            let server = Container::start(&bridges, name, &same_subnet, 2);
            assert_eq!(first_word(request_tcp(server.web())), name);
            bridges.disconnect_in_background(name, server.endpoint.address);
            bridges.remove(&same_subnet.name).expect("remove");
        }
        let links =
            || sh("ip -o link").lines().filter(|it| it.contains(": corten-b") || it.contains(": corten-e")).count();
        until("only the client's link and bridge are left", || links() == 2).await;
    });
}

#[test]
fn traffic_passes_a_firewall_and_damage_is_repaired() {
    let Some(machine) = Machine::new() else { return };
    install_firewalls(&machine);
    let outside = machine.outside.clone();
    machine.run(move || async move {
        sh("for chain in INPUT FORWARD OUTPUT; do iptables -P $chain DROP; done; iptables -A OUTPUT -o lo -j ACCEPT");
        outside.run(|| serve_tcp("outside", 9000));
        let cluster = Cluster::start().await;
        let bridges = cluster.network.bridges();
        let [a, b] = [("a", 2), ("b", 3)].map(|(name, host)| Container::start(&bridges, name, &bridge(0), host));
        bridges.publish("a", &a.endpoint, &[port(None, Tcp, 8000)]).expect("publish");
        let check = || {
            assert_eq!(requests(&b.namespace, [a.web(), (OUTSIDE, 9000)]), ["a 10.208.0.3", "outside 192.168.77.1"]);
            assert_eq!(requests(&outside, [(NODE, 8000)]), ["a 192.168.77.2"]);
            assert_eq!(first_word(request_tcp((Ipv4Addr::LOCALHOST, 8000))), "a");
        };
        check();
        let list = || sh("nft list table ip corten-docker 2>&1 || true");
        let table = list();
        for damage in ["flush ruleset", "flush map ip corten-docker ports", "flush table ip corten-docker"] {
            sh(&format!("nft {damage}"));
            until(damage, || list() == table).await;
            check();
        }
        sh(&format!("ip link delete {}", bridge(0).name));
        until("the bridge is back", || sh("bridge link").matches("state forwarding").count() == 2).await;
        until("traffic flows", || request_tcp((Ipv4Addr::LOCALHOST, 8000)).is_ok()).await;
        check();
    });
}
