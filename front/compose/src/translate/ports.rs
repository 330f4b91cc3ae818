//! Published ports: LoadBalancer Services, or a NodePort Service where any free port will do.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use corten_api::compose;
use serde_json::{Value, json};

use super::{Service, Translator, names};
use crate::load::{MAP_BYTES, MAX_RANGE, Node, port_range};
use crate::object::Kind;

#[derive(Default)]
pub(super) struct Ports {
    /// The published ports of the container. Services refer to them by name, so that during an update each pod gets
    /// requests on its own version's port.
    pub(super) container: Vec<Value>,
    pub(super) services: Vec<Value>,
    /// Number and protocol of the container ports in `ports` and `expose`.
    pub(super) declared: Vec<(u16, String)>,
    /// The same ports, for lookup.
    index: BTreeSet<(u16, String)>,
    /// The names of the container ports that are published at one address only.
    pub(super) addresses: BTreeMap<IpAddr, BTreeSet<String>>,
}

/// Where a port is published. Each has its own Service.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Binding {
    All,
    Loopback,
    Address(IpAddr),
    AnyPort,
}

impl Translator<'_> {
    pub(super) fn ports(&mut self, service: &Service<'_>) -> anyhow::Result<Ports> {
        let mut ports = Ports::default();
        let mut entries = service.node.items("ports");
        if self.uses_host_network(service) && !entries.is_empty() {
            self.warn(service, "ports", "ignored with `network_mode: host`");
            entries = &[];
        }
        let mut bindings = BTreeMap::<Binding, Vec<Value>>::new();
        for entry in entries {
            if let Some((binding, port)) = self.publish(service, entry, &mut ports)? {
                bindings.entry(binding).or_default().push(port);
            }
        }
        for (binding, list) in bindings {
            let (suffix, mut spec) = match binding {
                Binding::All => ("published".to_owned(), json!({})),
                Binding::Loopback => ("localhost".to_owned(), json!({"loadBalancerSourceRanges": ["127.0.0.0/8"]})),
                Binding::Address(address) => (address.to_string(), json!({"loadBalancerIP": address})),
                Binding::AnyPort => ("node-ports".to_owned(), json!({})),
            };
            spec["type"] = json!(if binding == Binding::AnyPort { "NodePort" } else { "LoadBalancer" });
            spec["allocateLoadBalancerNodePorts"] = json!((binding != Binding::AnyPort).then_some(false));
            spec["selector"] = service.selector();
            spec["ports"] = json!(list);
            let name = names::dns_label(&format!("{}-{suffix}", service.id));
            self.reserve(format!("Service {name}"), &format!("the ports of {}", service.name), service.node)?;
            ports.services.push(self.object(
                Kind::Service,
                &name,
                Some(service),
                BTreeMap::new(),
                json!({"spec": spec}),
            ));
        }
        for entry in service.node.items("expose") {
            let text = entry.text("").unwrap_or_default();
            let (numbers, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
            let range = port_range(numbers).filter(|range| range.len() <= MAX_RANGE);
            let range = range.ok_or_else(|| {
                entry.error(format!("invalid port `{text}`: expected up to {MAX_RANGE} numbers from 1 to 65535"))
            })?;
            entry.location.charge(range.len() * (MAP_BYTES + protocol.len()))?;
            range.for_each(|port| ports.declare(port, &protocol.to_ascii_uppercase()));
        }
        Ok(ports)
    }

    /// Returns the Service port for an entry of `ports`, unless an earlier entry covers it.
    fn publish(
        &mut self,
        service: &Service<'_>,
        entry: &Node,
        ports: &mut Ports,
    ) -> anyhow::Result<Option<(Binding, Value)>> {
        let parse = |text: &str| {
            let range = port_range(text)
                .ok_or_else(|| entry.error(format!("invalid port `{text}`: expected a number from 1 to 65535")));
            range.map(|range| *range.start())
        };
        let (target, protocol) = (parse(entry.require("target")?)?, entry.require("protocol")?);
        let published = entry.text("published").filter(|text| !matches!(*text, "" | "0")).map(parse).transpose()?;
        let address = entry.text("host_ip").unwrap_or("0.0.0.0");
        let address: IpAddr = address.parse().map_err(|_| entry.error(format!("`{address}` is not an IP address")))?;
        let binding = match published {
            _ if address.is_ipv6() => {
                self.warn(service, "ports", &format!("{address} is ignored: ports are published on IPv4 only"));
                return Ok(None);
            }
            None if address.is_unspecified() => Binding::AnyPort,
            None => return Err(entry.error("a port with a host address needs a published number")),
            Some(_) if address.is_unspecified() => Binding::All,
            Some(_) if address.is_loopback() => Binding::Loopback,
            Some(_) => Binding::Address(address),
        };
        let name = compose::port_name(protocol, published, target);
        if let Some(port) = published {
            let owner = format!("port {target} of {} at {address}", service.name);
            self.reserve(format!("host port {port}/{protocol}"), &owner, entry)?;
        }
        let protocol = protocol.to_ascii_uppercase();
        let candidates = if ports.index.contains(&(target, protocol.clone())) { &ports.container[..] } else { &[] };
        let existing = candidates.iter().find(|port| port["containerPort"] == target && port["protocol"] == protocol);
        let target_name = existing.map_or_else(|| json!(name), |port| port["name"].clone());
        if existing.is_none() {
            ports.container.push(json!({"name": name, "containerPort": target, "protocol": protocol}));
            if !address.is_unspecified() {
                ports.addresses.entry(address).or_default().insert(name.clone());
            }
        }
        ports.declare(target, &protocol);
        let port = json!({
            "name": name,
            "port": published.unwrap_or(target),
            "protocol": protocol,
            "targetPort": target_name,
            "appProtocol": entry.text("app_protocol"),
        });
        Ok(Some((binding, port)))
    }
}

impl Ports {
    pub(super) fn declare(&mut self, port: u16, protocol: &str) {
        let port = (port, protocol.to_owned());
        if self.index.insert(port.clone()) {
            self.declared.push(port);
        }
    }
}
