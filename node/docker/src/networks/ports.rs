//! Exposed and published ports in the API's formats. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

use corten_network::{PortRequest, Protocol, PublishedPort};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::error::{Error, Result};

/// A port of a container, such as `80/tcp`.
pub(super) type Port = (u16, Protocol);

/// An element of `PortBindings`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct HostBinding {
    host_ip: String,
    host_port: String,
}

/// A request to publish a port.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Binding {
    port: Port,
    address: Option<IpAddr>,
    /// `0..=0` for any.
    host_ports: RangeInclusive<u16>,
}

impl Binding {
    pub(super) fn request(&self, default_address: Option<IpAddr>) -> PortRequest {
        let ((target, protocol), ports) = (self.port, self.host_ports.clone());
        PortRequest { address: self.address.or(default_address), protocol, ports, target }
    }
}

/// Returns the exposed ports and the bindings. Those with a fixed host port come first, so that a range cannot take it.
pub(super) fn parse(
    exposed: &[String],
    requested: &BTreeMap<String, Vec<HostBinding>>,
    publish_all: bool,
) -> Result<(BTreeSet<Port>, Vec<Binding>)> {
    let (mut ports, mut bindings) = (BTreeSet::new(), Vec::new());
    for (key, hosts) in requested {
        let (numbers, protocol) = parse_key(key)?;
        let port = (*numbers.start(), protocol);
        if numbers.len() > 1 || port.0 == 0 {
            return Err(Error::bad_request(format!("invalid port specification: {key:?}")));
        }
        if protocol == Protocol::Sctp {
            return Err(Error::unsupported(format_args!("publishing the SCTP port {key}")));
        }
        ports.insert(port);
        // An empty list means any host port.
        for host in hosts.iter().chain(hosts.is_empty().then_some(&HostBinding::default())) {
            let invalid = |what, text| Error::bad_request(format!("invalid {what}: {text:?}"));
            let address = Some(host.host_ip.trim_matches(['[', ']'])).filter(|text| !text.is_empty());
            let address = address.map(|text| text.parse::<IpAddr>().map(|address| address.to_canonical())).transpose();
            let address = address.map_err(|_| invalid("host IP address", &host.host_ip))?;
            let host_ports = if host.host_port.is_empty() { Some(0..=0) } else { parse_range(&host.host_port) };
            let host_ports = host_ports.ok_or_else(|| invalid("port specification", &host.host_port))?;
            bindings.push(Binding { port, address, host_ports });
        }
    }
    for key in exposed {
        let (numbers, protocol) = parse_key(key)?;
        for port in numbers.map(|number| (number, protocol)) {
            if ports.insert(port) && publish_all && protocol != Protocol::Sctp && port.0 != 0 {
                bindings.push(Binding { port, address: None, host_ports: 0..=0 });
            }
        }
    }
    bindings.sort_by_key(|binding| (*binding.host_ports.end() == 0, binding.host_ports.len(), binding.port));
    Ok((ports, bindings))
}

pub(super) fn parse_key(key: &str) -> Result<(RangeInclusive<u16>, Protocol)> {
    let (numbers, protocol) = key.split_once('/').unwrap_or((key, ""));
    let protocol = Protocol::parse(Some(protocol.to_uppercase().as_str()).filter(|name| !name.is_empty()));
    parse_range(numbers).zip(protocol).ok_or_else(|| Error::bad_request(format!("invalid port specification: {key:?}")))
}

fn parse_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?).filter(|range| !range.is_empty())
}

/// Returns `NetworkSettings.Ports`.
pub(super) fn to_map(exposed: &BTreeSet<Port>, published: &[PublishedPort]) -> Map<String, Value> {
    let entries = by_port(exposed, published).into_iter().map(|((number, protocol), hosts)| {
        let hosts = hosts.iter().map(|(address, port)| json!({"HostIp": address, "HostPort": port.to_string()}));
        (format!("{number}/{}", protocol.name()), json!(Some(Vec::from_iter(hosts)).filter(|hosts| !hosts.is_empty())))
    });
    entries.collect()
}

/// Returns `Ports` of the container list.
pub(super) fn to_list(exposed: &BTreeSet<Port>, published: &[PublishedPort]) -> Vec<Value> {
    let mut list = Vec::new();
    for ((number, protocol), hosts) in by_port(exposed, published) {
        let kind = protocol.name();
        list.extend(hosts.is_empty().then(|| json!({"PrivatePort": number, "Type": kind})));
        list.extend(
            hosts.iter().map(|(ip, port)| json!({"IP": ip, "PrivatePort": number, "PublicPort": port, "Type": kind})),
        );
    }
    list
}

/// The host addresses and ports of each exposed port.
fn by_port(exposed: &BTreeSet<Port>, published: &[PublishedPort]) -> BTreeMap<Port, Vec<(String, u16)>> {
    let mut all: BTreeMap<_, _> = exposed.iter().map(|port| (*port, Vec::new())).collect();
    for port in published {
        let addresses = port.address.map_or_else(|| vec!["0.0.0.0".into(), "::".into()], |it| vec![it.to_string()]);
        all.entry((port.target, port.protocol)).or_default().extend(addresses.into_iter().map(|it| (it, port.port)));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bindings_are_parsed() {
        for (requested, publish_all, expected) in [
            (json!({}), false, ""),
            (json!({}), true, "80/tcp None 0..=0, 90/udp None 0..=0, 91/udp None 0..=0"),
            (json!({"80": []}), false, "80/tcp None 0..=0"),
            (
                json!({"80/tcp": [{"HostPort": "1-5"}], "81/UDP": [{"HostIp": "::1", "HostPort": "1"}]}),
                false,
                "81/udp Some(::1) 1..=1, 80/tcp None 1..=5",
            ),
            (json!({"80/tcp": [{"HostPort": "70000"}]}), false, r#"invalid port specification: "70000""#),
            (json!({"80/tcp": [{"HostPort": "5-1"}]}), false, r#"invalid port specification: "5-1""#),
            (json!({"80/tcp": [{"HostIp": "x"}]}), false, r#"invalid host IP address: "x""#),
            (json!({"80/x": []}), false, r#"invalid port specification: "80/x""#),
            (json!({"80/sctp": []}), false, "publishing the SCTP port 80/sctp is not supported by Corten"),
        ] {
            let exposed = ["80/tcp".to_owned(), "90-91/udp".to_owned()];
            let show =
                |it: &Binding| format!("{}/{} {:?} {:?}", it.port.0, it.port.1.name(), it.address, it.host_ports);
            let found = match parse(&exposed, &serde_json::from_value(requested).unwrap(), publish_all) {
                Ok((_, bindings)) => Vec::from_iter(bindings.iter().map(show)).join(", "),
                Err(error) => error.message,
            };
            assert_eq!(found, expected);
        }
    }
}
