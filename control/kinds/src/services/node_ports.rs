//! Node port allocation.
//!
//! Behaviour: pkg/registry/core/service/storage of Kubernetes v1.36.

use std::collections::HashSet;
use std::ops::RangeInclusive;

use corten_api::api::core::v1::{ServicePort, ServiceSpec};

use super::rules::needs_health_check;
use crate::{Claims, net};

/// The node port range.
pub(super) const NODE_PORTS: RangeInclusive<i32> = 30_000..=32_767;

/// Allocates a node port for each service port that needs one. Returns `None` if the range is exhausted.
pub(super) fn allocate(spec: &mut ServiceSpec, before: Option<&ServiceSpec>, claims: &dyn Claims) -> Option<()> {
    let kind = spec.type_.as_deref().unwrap_or_default();
    if kind != "NodePort" && (kind != "LoadBalancer" || spec.allocate_load_balancer_node_ports == Some(false)) {
        return Some(());
    }
    let requested: HashSet<i32> = spec.ports.iter().flatten().filter_map(node_port).collect();
    let ports = spec.ports.as_deref_mut().unwrap_or_default();
    let old_ports = before.and_then(|before| before.ports.as_deref()).unwrap_or_default();
    // A client that resubmits its manifest omits the allocated ports. A port is recognized by its name, and one that
    // was renamed by its number.
    let mut taken = requested.clone();
    for port in ports.iter_mut().filter(|port| node_port(port).is_none()) {
        let previous = old_ports.iter().find(|old| old.name == port.name).and_then(node_port);
        port.node_port = previous.filter(|number| !requested.contains(number));
        taken.extend(port.node_port);
    }
    for index in 0..ports.len() {
        let port = &ports[index];
        if node_port(port).is_some() {
            continue;
        }
        let renamed = old_ports.iter().find(|old| old.port == port.port && old.protocol == port.protocol);
        let previous = renamed.and_then(node_port).filter(|number| !taken.contains(number));
        // In a new Service, the protocols of one port share a node port.
        let shared = ports.iter().filter(|other| before.is_none() && other.port == port.port).find_map(node_port);
        let number = previous.or(shared).or_else(|| free_port(&taken, claims))?;
        taken.insert(number);
        ports[index].node_port = Some(number);
    }
    Some(())
}

/// Allocates `healthCheckNodePort`, on which a load balancer with the `Local` traffic policy probes each node for local
/// endpoints. Returns `None` if the range is exhausted.
pub(super) fn allocate_health_check(spec: &mut ServiceSpec, claims: &dyn Claims) -> Option<()> {
    if needs_health_check(spec) && spec.health_check_node_port.is_none_or(|number| number == 0) {
        let taken = spec.ports.iter().flatten().filter_map(node_port).collect();
        spec.health_check_node_port = Some(free_port(&taken, claims)?);
    }
    Some(())
}

fn node_port(port: &ServicePort) -> Option<i32> {
    port.node_port.filter(|number| *number != 0)
}

/// Returns a port that is free in every protocol.
fn free_port(taken: &HashSet<i32>, claims: &dyn Claims) -> Option<i32> {
    let count = NODE_PORTS.end() - NODE_PORTS.start() + 1;
    let start = i32::try_from(claims.random(usize::try_from(count).ok()?)).ok()?;
    let is_free =
        |number| net::PROTOCOLS.iter().all(|protocol| claims.is_free(&format!("nodeport/{protocol}/{number}")));
    (0..count)
        .map(|step| NODE_PORTS.start() + (start + step) % count)
        .find(|number| !taken.contains(number) && is_free(*number))
}
