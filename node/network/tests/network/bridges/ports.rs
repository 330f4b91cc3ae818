//! Published ports.

use std::io::Read;
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use corten_network::Protocol::{Tcp, Udp};
use corten_network::{HostPort, Network, PortRequest};

use super::{Container, bridge, port, requests};
use crate::common::cluster::{Cluster, first_word};
use crate::common::echo::{request_tcp, request_udp};
use crate::common::shell::sh;
use crate::common::{Machine, NODE, config};

const LOCALHOST: Ipv4Addr = Ipv4Addr::LOCALHOST;

#[test]
fn published_ports_are_reachable_from_everywhere() {
    let Some(machine) = Machine::new() else { return };
    let outside = machine.outside.clone();
    machine.run(move || async move {
        let cluster = Cluster::start().await;
        let bridges = cluster.network.bridges();
        let [a, b] = [("a", 2), ("b", 3)].map(|(name, host)| Container::start(&bridges, name, &bridge(0), host));
        let other = Container::start(&bridges, "other", &bridge(1), 2);
        let wanted =
            [port(None, Tcp, 8000), port(Some("127.0.0.1"), Tcp, 8001), port(None, Tcp, 0), port(None, Udp, 8000)];
        let any = bridges.publish("a", &a.endpoint, &wanted).expect("publish")[2].port;
        let client = "a 192.168.77.2";
        assert_eq!(requests(&outside, [(NODE, 8000), (NODE, any), (NODE, 8001)]), [client, client, "-"]);
        for to in [(NODE, 8000), (LOCALHOST, 8000), (LOCALHOST, 8001), (bridge(0).gateway, any)] {
            assert_eq!(first_word(request_tcp(to)), "a", "{to:?}");
        }
        for filters_bridges in [1, 0] {
            sh(&format!("f=/proc/sys/net/bridge/bridge-nf-call-iptables; ! [ -e $f ] || echo {filters_bridges} >$f"));
            for from in [&a.namespace, &b.namespace, &other.namespace, &cluster.pods[0].namespace] {
                assert_eq!(requests(from, [(NODE, 8000)]), ["a 10.208.0.1"]);
            }
        }

        let mut response = String::new();
        TcpStream::connect((Ipv6Addr::LOCALHOST, 8000)).expect("IPv6").read_to_string(&mut response).expect("read");
        assert_eq!(response, "a 10.208.0.1");
        let (socket, mut buffer) = (UdpSocket::bind("[::1]:0").expect("bind"), [0; 64]);
        socket.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
        socket.send_to(b"?", "[::1]:8000").expect("send");
        let length = socket.recv(&mut buffer).expect("a response");
        assert_eq!(&buffer[..length], b"a 10.208.0.1");

        // `route_localnet` does not expose the host's loopback listeners.
        crate::common::echo::serve_tcp_on("private", (LOCALHOST, 9001));
        a.namespace.run(|| {
            sh("ip address flush dev lo; echo 1 >/proc/sys/net/ipv4/conf/eth0/route_localnet");
        });
        assert_eq!(requests(&a.namespace, [(LOCALHOST, 9001)]), ["-"]);

        // One client socket throughout: its conntrack entry must follow the port.
        let socket = outside.run(|| UdpSocket::bind("0.0.0.0:0").expect("bind"));
        assert_eq!(request_udp(&socket, (NODE, 8000)).expect("a response"), client);
        bridges.unpublish("a").expect("unpublish");
        assert!(request_udp(&socket, (NODE, 8000)).is_err());
        assert_eq!(requests(&outside, [(NODE, 8000)]), ["-"]);
        bridges.publish("b", &b.endpoint, &wanted).expect("the ports are free at once");
        assert_eq!(first_word(request_udp(&socket, (NODE, 8000))), "b");
    });
}

#[test]
fn a_taken_port_is_an_error_and_leaves_nothing() {
    let Some(machine) = Machine::new() else { return };
    let outside = machine.outside.clone();
    machine.run(move || async move {
        let cluster = Cluster::with_web(config(), &outside).await;
        let network: &Network = &cluster.network;
        network.expose("a", &[HostPort { address: None, protocol: Tcp, port: 7000, target: 8080 }]).expect("expose");
        let bridges = network.bridges();
        let [a, b] = [("a", 2), ("b", 3)].map(|(name, host)| Container::start(&bridges, name, &bridge(0), host));
        bridges.publish("a", &a.endpoint, &[port(Some("127.0.0.1"), Tcp, 8000)]).expect("publish");
        assert!(TcpListener::bind("0.0.0.0:8000").is_err(), "the port is reserved");
        let table = sh("nft list table ip corten-docker");
        assert!(table.contains("127.0.0.1 . tcp . 8000 : 10.208.0.2 . 80"), "{table}");
        for (address, number, expected) in [
            (None, 8000, "Bind for 0.0.0.0:8000 failed: port is already allocated"),
            (None, 8100, "Bind for 0.0.0.0:8100 failed: port is already allocated"),
            (None, 9000, "failed to bind host port for 0.0.0.0:9000:10.208.0.3:80/tcp: address already in use"),
            (Some("192.0.2.1"), 1, "for 192.0.2.1:1:10.208.0.3:80/tcp: cannot assign requested address"),
            (None, 30080, "port is already allocated to Service"),
            (Some("127.0.0.1"), 80, "port is already allocated to Service"),
            (None, 7000, "port is already allocated to pod a"),
        ] {
            let wanted = [port(None, Tcp, 8100), port(address, Tcp, number)];
            let error = bridges.publish("b", &b.endpoint, &wanted).expect_err("taken").message;
            assert!(error.contains(expected), "{error}");
            TcpListener::bind("0.0.0.0:8100").expect("the first port is free again");
            assert_eq!(sh("nft list table ip corten-docker"), table);
        }
        let range = PortRequest { ports: 8000..=8005, ..port(None, Tcp, 0) };
        let wanted = [range.clone(), range, port(Some("192.168.77.1"), Tcp, 8000)];
        let published = bridges.publish("b", &b.endpoint, &wanted).expect("publish");
        assert_eq!(Vec::from_iter(published.iter().map(|port| port.port)), [8001, 8002, 8000]);
        assert_eq!([(LOCALHOST, 8000), (NODE, 8000)].map(request_tcp).map(first_word), ["a", "b"]);
    });
}
