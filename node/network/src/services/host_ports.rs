//! Pod `hostPort` mappings.
//!
//! They behave like node ports with one endpoint each, so they share the same maps. The source address of external
//! clients is preserved.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::plan::add_slots;
use super::tables::{Element, Frontend, SetId, Tables, Target, TrafficClass};
use crate::service_cache::Protocol;

/// A host port that is forwarded to a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// Host IP to bind to; `None` for all addresses.
    pub address: Option<Ipv4Addr>,
    /// Transport protocol.
    pub protocol: Protocol,
    /// Port on the node.
    pub port: u16,
    /// Port in the pod.
    pub target: u16,
}

/// Each pod's IP and host ports, by pod UID.
pub(crate) type HostPorts = BTreeMap<String, (Ipv4Addr, Vec<HostPort>)>;

/// Adds the host ports to the tables. A Service that uses the same port takes precedence.
pub(crate) fn add(tables: &mut Tables, pods: &HostPorts) {
    for (address, ports) in pods.values() {
        for port in ports {
            let target = Target { address: *address, port: port.target };
            let host_ip = port.address.unwrap_or(Ipv4Addr::UNSPECIFIED);
            let frontend = Frontend { address: host_ip, protocol: port.protocol, port: port.port };
            if tables.handles(frontend) {
                continue;
            }
            tables.add(SetId::Hairpin, Element::Pair(*address), None);
            for class in [TrafficClass::External, TrafficClass::ExternalLocal] {
                add_slots(tables, class, frontend, &BTreeSet::from([target]), None);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;

    #[test]
    fn one_port_on_different_addresses_maps_to_different_pods() {
        let port = |address: Option<&str>, protocol| HostPort {
            address: address.map(|text| text.parse().expect("an address")),
            protocol,
            port: 8080,
            target: 80,
        };
        let mut pods = HostPorts::new();
        pods.insert("a".to_owned(), (Ipv4Addr::new(10, 42, 0, 2), vec![port(Some("127.0.0.1"), Protocol::Tcp)]));
        pods.insert("b".to_owned(), (Ipv4Addr::new(10, 42, 0, 3), vec![port(Some("192.0.2.1"), Protocol::Tcp)]));
        pods.insert("c".to_owned(), (Ipv4Addr::new(10, 42, 0, 4), vec![port(None, Protocol::Udp)]));
        let mut tables = Tables::default();
        add(&mut tables, &pods);
        expect![[r#"
            external-1
              node udp 8080 #0 -> 10.42.0.4:80
              127.0.0.1 tcp 8080 #0 -> 10.42.0.2:80
              192.0.2.1 tcp 8080 #0 -> 10.42.0.3:80
            external-local-1
              node udp 8080 #0 -> 10.42.0.4:80
              127.0.0.1 tcp 8080 #0 -> 10.42.0.2:80
              192.0.2.1 tcp 8080 #0 -> 10.42.0.3:80
            hairpin
              10.42.0.2
              10.42.0.3
              10.42.0.4
        "#]]
        .assert_eq(&tables.to_string());
    }

    #[test]
    fn a_service_takes_precedence_over_a_host_port() {
        let frontend = Frontend { address: Ipv4Addr::UNSPECIFIED, protocol: Protocol::Tcp, port: 30080 };
        let mut tables = Tables::default();
        let target = |last| Target { address: Ipv4Addr::new(10, 42, 0, last), port: 80 };
        add_slots(&mut tables, TrafficClass::External, frontend, &BTreeSet::from([target(8), target(9)]), None);
        let before = tables.clone();
        let port = HostPort { address: None, protocol: Protocol::Tcp, port: 30080, target: 80 };
        add(&mut tables, &HostPorts::from([("a".to_owned(), (Ipv4Addr::new(10, 42, 0, 2), vec![port]))]));
        assert_eq!(tables.to_string().replace("  10.42.0.2\n", "").replace("hairpin\n", ""), before.to_string());
    }
}
