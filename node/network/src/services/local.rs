//! Serves ports on all of the node's addresses, including loopback, without hiding the host's own listeners. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use super::listeners::Ports;
use super::tables::{Element, Frontend, SetId, Tables};
use crate::service_cache::ServiceCache;

/// The load balancer frontends on the node's primary address.
pub(super) fn balancers(cache: &ServiceCache, address: Ipv4Addr) -> BTreeSet<Frontend> {
    let services = cache.services().filter(|(_, service)| !service.foreign && service.balancer_ips.contains(&address));
    let ports = services.flat_map(|(_, service)| &service.ports);
    ports.map(|port| Frontend { address, protocol: port.protocol, port: port.port }).collect()
}

/// The ports whose listeners [`add`] needs to know.
pub(super) fn ports(tables: &Tables, balancers: &BTreeSet<Frontend>) -> Ports {
    let frontends = tables.slots().map(|(frontend, _)| frontend);
    let local = frontends.filter(|frontend| frontend.address.is_unspecified() || balancers.contains(frontend));
    local.map(|frontend| (frontend.protocol, frontend.port)).collect()
}

/// Extends load balancers to the node's other addresses, and excludes the addresses that host programs serve.
pub(super) fn add(tables: &mut Tables, balancers: &BTreeSet<Frontend>, listeners: &BTreeSet<Frontend>) {
    let extended: BTreeMap<Frontend, Frontend> = balancers
        .iter()
        .map(|balancer| (balancer.on_any_address(), *balancer))
        .filter(|(any, _)| !tables.handles(*any) && !listeners.contains(any))
        .collect();
    for listener in listeners {
        if listener.address.is_unspecified() {
            let localhost = Frontend { address: Ipv4Addr::LOCALHOST, ..*listener };
            tables.add(SetId::Excluded, Element::Frontend(localhost), None);
        } else if listener.address.is_loopback() || extended.contains_key(&listener.on_any_address()) {
            tables.add(SetId::Excluded, Element::Frontend(*listener), None);
        }
    }
    if extended.is_empty() {
        return;
    }
    // Without endpoints the kernel refuses connections by itself.
    for (_, elements) in tables.0.iter_mut().filter(|(id, _)| !matches!(id, SetId::Refused | SetId::Excluded)) {
        let copies = elements.iter().filter_map(|(element, target)| {
            let mut copy = *element;
            let frontend =
                copy.frontend_mut().filter(|frontend| extended.get(&frontend.on_any_address()) == Some(frontend))?;
            *frontend = frontend.on_any_address();
            Some((copy, *target))
        });
        elements.extend(copies.collect::<Vec<_>>());
    }
    // The primary address has its own entry; a packet that passed it is meant for a host program.
    extended.into_values().for_each(|balancer| tables.add(SetId::Excluded, Element::Frontend(balancer), None));
}

/// The endpoints that are reachable through a loopback address.
pub(super) fn loopback_targets(tables: &Tables) -> BTreeSet<Ipv4Addr> {
    let slots =
        tables.slots().filter(|(frontend, _)| frontend.address.is_unspecified() || frontend.address.is_loopback());
    slots.map(|(_, target)| target.address).collect()
}
