//! Bridge networks for Docker containers.

mod dns;
mod lifecycle;
mod ports;

use std::net::Ipv4Addr;

use corten_network::{Bridge, Bridges, Endpoint, PortRequest, Protocol, bridge_name};

use crate::common::cluster::Cluster;
use crate::common::echo::{request_tcp, serve_tcp, serve_udp};
use crate::common::shell::sh;
use crate::common::{Machine, NODE, Namespace, OUTSIDE, config};

/// The network 10.208.`number`.0/24.
fn bridge(number: u8) -> Bridge {
    Bridge {
        name: bridge_name(&format!("{number:07x}")),
        subnet: (Ipv4Addr::new(10, 208, number, 0), 24),
        gateway: Ipv4Addr::new(10, 208, number, 1),
        ipv6_gateway: None,
        internal: false,
        masquerade: true,
        isolated: false,
        mtu: None,
    }
}

fn endpoint(id: &str, bridge: &Bridge, host: u8, interface: &str) -> Endpoint {
    let [a, b, c, _] = bridge.gateway.octets();
    let (address, mac) = (Ipv4Addr::new(a, b, c, host), [2, 0, id.as_bytes()[0], b, c, host]);
    Endpoint {
        id: id.to_owned(),
        bridge: bridge.clone(),
        interface: interface.to_owned(),
        address,
        ipv6_address: None,
        link_local: Vec::new(),
        mac,
    }
}

/// A namespace whose servers on port 80 respond with its name.
struct Container {
    namespace: Namespace,
    endpoint: Endpoint,
}

impl Container {
    fn start(bridges: &Bridges, name: &'static str, bridge: &Bridge, host: u8) -> Self {
        let (namespace, endpoint) = (Namespace::new().expect("a namespace"), endpoint(name, bridge, host, "eth0"));
        // Internal networks get a default route too: a container could add one.
        let start = std::time::Instant::now();
        bridges.connect(&endpoint, namespace.path(), true).expect("connect");
        println!("connected {name} in {:?}", start.elapsed());
        namespace.run(move || {
            serve_tcp(name, 80);
            serve_udp(name, 80);
        });
        Self { namespace, endpoint }
    }

    fn web(&self) -> (Ipv4Addr, u16) {
        (self.endpoint.address, 80)
    }
}

/// Requests all targets concurrently, since blocked ones take a timeout. A failure is "-".
fn requests<const N: usize>(from: &Namespace, targets: [(Ipv4Addr, u16); N]) -> [String; N] {
    from.run(move || {
        let attempts = targets.map(|target| std::thread::spawn(move || request_tcp(target)));
        attempts.map(|attempt| attempt.join().expect("a result").unwrap_or_else(|_| "-".to_owned()))
    })
}

fn port(address: Option<&str>, protocol: Protocol, port: u16) -> PortRequest {
    PortRequest { address: address.map(|it| it.parse().expect("an address")), protocol, ports: port..=port, target: 80 }
}

#[test]
fn networks_are_isolated_and_reach_the_outside() {
    let Some(machine) = Machine::new() else { return };
    let outside = machine.outside.clone();
    machine.run(move || async move {
        let cluster = Cluster::with_web(config(), &outside).await;
        let (bridges, pod) = (cluster.network.bridges(), &cluster.pods[0]);
        let (internal, isolated) = (Bridge { internal: true, ..bridge(2) }, Bridge { isolated: true, ..bridge(3) });
        let [a, b] = [("a", 2), ("b", 3)].map(|(name, host)| Container::start(&bridges, name, &bridge(0), host));
        let other = Container::start(&bridges, "other", &bridge(1), 2);
        let [c, d] = [("c", 2), ("d", 3)].map(|(name, host)| Container::start(&bridges, name, &internal, host));
        let [e, f] = [("e", 2), ("f", 3)].map(|(name, host)| Container::start(&bridges, name, &isolated, host));
        outside.run(|| sh(&format!("ip route add 10.208.0.0/12 via {NODE}")));
        cluster.network.retain(|uid| uid.len() == 1).await.expect("retain");

        let (world, host) = ((OUTSIDE, 9000), (NODE, 9000));
        assert_eq!(
            requests(&a.namespace, [b.web(), world, host, other.web(), c.web(), (pod.address, 8080)]),
            ["b 10.208.0.2", "outside 192.168.77.1", "node 10.208.0.2", "-", "-", "-"]
        );
        assert_eq!(requests(&c.namespace, [d.web(), world, a.web(), (NODE, 30080)]), ["d 10.208.2.2", "-", "-", "-"]);
        assert_eq!(requests(&e.namespace, [f.web(), world]), ["-", "outside 192.168.77.1"]);
        assert_eq!(requests(&outside, [a.web(), c.web()]), ["-", "-"]);
        assert_eq!(requests(&pod.namespace, [a.web(), c.web()]), ["-", "-"]);
        assert_eq!([a.web(), c.web()].map(|to| request_tcp(to).expect("a response")), ["a 10.208.0.1", "c 10.208.2.1"]);

        let second = endpoint("a2", &internal, 9, "eth1");
        bridges.connect(&second, a.namespace.path(), false).expect("connect");
        assert_eq!(requests(&a.namespace, [c.web(), world]), ["c 10.208.2.9", "outside 192.168.77.1"]);
        bridges.disconnect("a2").expect("disconnect");
        assert!(!a.namespace.run(|| sh("ip link")).contains("eth1"));
        cluster.check_paths(&outside);
    });
}
