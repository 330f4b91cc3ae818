//! The rules of pods' `hostPort` mappings.
//!
//! They behave like node ports with one endpoint each, so they share the same maps. The source address of external
//! clients is preserved.

use std::net::IpAddr;

use super::claim::{Claim, Kind};
use super::tables::{Frontend, Target};
use crate::{HostPort, IpFamily};

/// Returns the claims of a pod in the family of one address. A node port or load balancer on the same port takes precedence.
pub(super) fn claims(pod: IpAddr, ports: &[HostPort]) -> Vec<(Frontend, Claim)> {
    let family = IpFamily::of(pod);
    let claim = |port: &HostPort| {
        let targets = vec![Target { address: pod, port: port.target }];
        let address = port.address.unwrap_or(family.unspecified());
        let frontend = Frontend { address, protocol: port.protocol, port: port.port };
        (frontend, Claim { local: Some(targets.clone()), ..Claim::new(Kind::HostPort, targets) })
    };
    ports.iter().filter(|port| port.address.is_none_or(|address| family.contains(address))).map(claim).collect()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use expect_test::expect;

    use super::super::planner::{Owner, Planner};
    use super::*;
    use crate::Protocol;

    #[test]
    fn one_port_on_different_addresses_maps_to_different_pods() {
        let port = |address: Option<&str>, protocol| HostPort {
            address: address.map(|text| text.parse().expect("an address")),
            protocol,
            port: 8080,
            target: 80,
        };
        let mut planner = Planner::default();
        for (pod, port) in [
            (2, port(Some("127.0.0.1"), Protocol::Tcp)),
            (3, port(Some("192.0.2.1"), Protocol::Tcp)),
            (4, port(None, Protocol::Udp)),
        ] {
            planner.set_claims(Owner::Pod(pod.to_string()), claims(Ipv4Addr::new(10, 42, 0, pod).into(), &[port]));
        }
        let tables = planner.update(false, |_| [].into()).new;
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
        let frontend = Frontend { address: Ipv4Addr::UNSPECIFIED.into(), protocol: Protocol::Tcp, port: 30080 };
        let mut planner = Planner::default();
        let target = Target { address: Ipv4Addr::new(10, 42, 0, 8).into(), port: 80 };
        let service = Owner::Service(corten_client::Key::new("a", "web"));
        planner.set_claims(service, vec![(frontend, Claim::new(Kind::NodePort, vec![target]))]);
        let before = planner.update(false, |_| [].into()).new;
        let port = HostPort { address: None, protocol: Protocol::Tcp, port: 30080, target: 80 };
        planner.set_claims(Owner::Pod("a".to_owned()), claims(Ipv4Addr::new(10, 42, 0, 2).into(), &[port]));
        planner.update(false, |_| [].into());
        assert_eq!(planner.tables(), before);
    }
}
