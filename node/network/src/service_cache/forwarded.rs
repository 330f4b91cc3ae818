//! The annotation in which a node lists the ports of its address that lead to a load balancer with the `Local` policy.
//!
//! The other nodes redirect their pods' connections to those ports themselves, so that the pods keep their address.
//! Only the node knows whether a program of its own has taken a port.

use corten_api::api::core::v1::Node;
use corten_api::well_known::BALANCER_PORTS_ANNOTATION;

use super::{Ports, Protocol};

/// Bounds the size of the annotation.
const MAX_PORTS: usize = 1000;

pub(crate) fn encode(ports: impl Iterator<Item = (Protocol, u16)>) -> Option<String> {
    let ports = ports.take(MAX_PORTS).map(|(protocol, port)| format!("{port}/{}", protocol.name()));
    Some(Vec::from_iter(ports).join(",")).filter(|list| !list.is_empty())
}

pub(super) fn of(node: &Node) -> Ports {
    let list = node.metadata.annotations.as_ref().and_then(|all| all.get(BALANCER_PORTS_ANNOTATION));
    let parse = |text: &str| {
        let (port, protocol) = text.split_once('/')?;
        Some((Protocol::parse(Some(&protocol.to_ascii_uppercase()))?, port.parse().ok()?))
    };
    list.into_iter().flat_map(|list| list.split(',')).take(MAX_PORTS).filter_map(parse).collect()
}
