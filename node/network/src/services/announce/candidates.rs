//! Selects and ranks the nodes that may announce each pool address. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use corten_client::Key;
use tokio::sync::watch;

use crate::service_cache::{Endpoint, ServiceCache};

/// The priority of a node that most others do not respond to. It keeps an address only until another node takes it.
pub(super) const CUT_OFF: u32 = 0;

/// This node's place among the candidates for an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::services) struct Candidacy {
    /// Depends only on the node's name and the address, so nodes agree on it even if their caches differ. Or [`CUT_OFF`].
    pub(super) priority: u32,
    /// The number of candidates with a higher priority.
    pub(super) position: u32,
    /// Whether no other node can take over.
    pub(super) is_alone: bool,
}

/// The addresses that this node is a candidate for.
pub(super) type Addresses = BTreeMap<Ipv4Addr, Candidacy>;

/// Tracks this node's candidacies and publishes their changes.
pub(in crate::services) struct Candidacies {
    by_service: BTreeMap<Key, (Ipv4Addr, Candidacy)>,
    /// `None` before the first update.
    addresses: watch::Sender<Option<Addresses>>,
}

impl Candidacies {
    pub(in crate::services) fn new() -> (Self, watch::Receiver<Option<Addresses>>) {
        let (addresses, receiver) = watch::channel(None);
        (Self { by_service: BTreeMap::new(), addresses }, receiver)
    }

    /// Plans the `changed` Services again.
    pub(in crate::services) fn update(&mut self, cache: &ServiceCache, changed: &BTreeSet<Key>, node: &str) {
        let mut is_changed = self.addresses.borrow().is_none();
        for key in changed {
            let planned = plan(cache, key, node);
            is_changed |= self.by_service.remove(key) != planned;
            self.by_service.extend(planned.map(|planned| (key.clone(), planned)));
        }
        if is_changed {
            self.addresses.send_replace(Some(self.by_service.values().copied().collect()));
        }
    }
}

fn plan(cache: &ServiceCache, key: &Key, node: &str) -> Option<(Ipv4Addr, Candidacy)> {
    let service = cache.get(key).filter(|service| !service.foreign)?;
    let (address, nodes) = (service.pool_address?, cache.balancer_nodes());
    let with_endpoint = |has_state: fn(&Endpoint) -> bool| -> BTreeSet<&String> {
        let endpoints =
            cache.proxied_slices(key).flat_map(|slice| &slice.endpoints).filter(|endpoint| has_state(endpoint));
        endpoints.filter_map(|endpoint| endpoint.node.as_ref()).filter(|name| nodes.contains_key(*name)).collect()
    };
    let mut candidates = if service.external_local { with_endpoint(|e| e.ready) } else { nodes.keys().collect() };
    if candidates.is_empty() {
        candidates = with_endpoint(|endpoint| endpoint.last_resort);
    }
    // If none is Ready, for example after a power outage, one of them may still work.
    if candidates.iter().any(|name| nodes[*name]) {
        candidates.retain(|name| nodes[*name]);
    }
    candidates.iter().find(|name| **name == node)?;
    let own = priority(node, address);
    let position = candidates.iter().filter(|name| priority(name, address) > own).count() as u32;
    let priority = if cache.is_in_minority() { CUT_OFF } else { own.max(CUT_OFF + 1) };
    Some((address, Candidacy { priority, position, is_alone: candidates.len() == 1 }))
}

/// A rendezvous hash, which spreads the addresses over the nodes: FNV-1a, with a final mix.
fn priority(node: &str, address: Ipv4Addr) -> u32 {
    let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    let hash = address.octets().into_iter().chain(node.bytes()).fold(0xcbf2_9ce4_8422_2325, step);
    ((hash ^ hash >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::service_cache::cache_of;

    fn service(policy: &str) -> Value {
        let condition = json!({ "type": "corten.dev/LoadBalancerPoolAddress", "status": "True", "reason": "Assigned",
            "message": "192.0.2.240", "lastTransitionTime": "2026-01-01T00:00:00Z" });
        json!({ "kind": "Service", "metadata": { "namespace": "a", "name": "web" },
            "spec": { "type": "LoadBalancer", "externalTrafficPolicy": policy },
            "status": { "loadBalancer": { "ingress": [{ "ip": "192.0.2.240" }] }, "conditions": [condition] } })
    }

    /// Returns the candidates. Each node is written as its state and that of its endpoint.
    fn candidates(service: Value, nodes: &[&str]) -> String {
        let mut objects = vec![service];
        for (name, text) in nodes.iter().enumerate() {
            let (name, (state, endpoint)) = (name.to_string(), text.split_once(' ').expect("two states"));
            let label =
                if state == "excluded" { "node.kubernetes.io/exclude-from-external-load-balancers" } else { "a" };
            let ready = json!({ "type": "Ready", "status": if state == "down" { "Unknown" } else { "True" } });
            objects.push(json!({ "kind": "Node", "metadata": { "name": name, "labels": { label: "" } },
                "status": { "conditions": [ready] } }));
            let conditions =
                json!({ "ready": endpoint == "ready", "serving": true, "terminating": endpoint == "ending" });
            objects.push(json!({ "kind": "EndpointSlice", "addressType": "IPv4",
                "metadata": { "namespace": "a", "name": name, "labels": { "kubernetes.io/service-name": "web" } },
                "endpoints": [{ "addresses": ["10.42.0.2"], "nodeName": name, "conditions": conditions }] }));
        }
        let (cache, key) = (cache_of(&objects), Key::new("a", "web"));
        let names = (0..nodes.len()).map(|name| name.to_string());
        let found: Vec<_> = names.filter_map(|name| Some((plan(&cache, &key, &name)?.1, name))).collect();
        let positions: BTreeSet<u32> = found.iter().map(|(candidacy, _)| candidacy.position).collect();
        assert!(positions.into_iter().eq(0..found.len() as u32), "{found:?}");
        assert!(found.iter().all(|(candidacy, _)| candidacy.is_alone == (found.len() == 1)));
        found.into_iter().map(|(_, name)| name).collect()
    }

    #[test]
    fn candidates_are_ready_and_have_an_endpoint_if_the_policy_is_local() {
        for (policy, nodes, expected) in [
            ("Cluster", &["up -", "down ready", "excluded ready", "up ready"][..], "03"),
            ("Cluster", &["down -", "down -", "excluded -"], "01"),
            ("Local", &["up -", "up ready", "up ending", "down ready", "excluded ready"], "1"),
            ("Local", &["up -", "up ending"], "1"),
            ("Local", &["up -", "up -"], ""),
        ] {
            assert_eq!(candidates(service(policy), nodes), expected, "{policy} {nodes:?}");
        }
    }

    #[test]
    fn only_addresses_from_the_built_in_pool_are_announced() {
        for (path, value) in [
            ("/status/conditions", json!([])),
            ("/status/conditions/0/status", json!("False")),
            ("/status/loadBalancer/ingress/0/ip", json!("192.0.2.7")),
            ("/spec", json!({ "type": "ClusterIP", "externalIPs": ["192.0.2.240"] })),
            ("/spec", json!({ "type": "LoadBalancer", "loadBalancerClass": "a/b" })),
        ] {
            let mut service = service("Cluster");
            *service.pointer_mut(path).expect("a field") = value;
            assert_eq!(candidates(service, &["up ready"]), "", "{path}");
        }
    }

    #[test]
    fn addresses_spread_over_the_nodes() {
        let mut counts = BTreeMap::new();
        for address in (0..=255).map(|last| Ipv4Addr::new(192, 0, 2, last)) {
            let first = ["node-1", "node-2", "node-3", "node-4"].into_iter().max_by_key(|node| priority(node, address));
            *counts.entry(first).or_insert(0) += 1;
        }
        assert!(counts.len() == 4 && counts.values().all(|count| (40..90).contains(count)), "{counts:?}");
    }
}
