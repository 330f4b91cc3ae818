//! Decides which nodes may listen on a port, and finds the addresses at which it is served.

use std::collections::HashMap;
use std::net::IpAddr;

use corten_api::ip_family::IpFamily;
use corten_client::Key;

use super::{NodePlan, Plan, Problem, problem};
use crate::NAMESPACE;
use crate::inputs::{Cluster, NODE_LABEL, Node, Service};

/// The LoadBalancer Service through which the proxies get an address from the pool.
pub(crate) const POOL_SERVICE: &str = "corten-ingress";

pub(super) struct Exposure<'a> {
    cluster: &'a Cluster,
    has_pool: bool,
    /// The nodes that should run the proxy.
    nodes: Vec<(&'a String, &'a Node)>,
    /// The Services that are reachable from outside.
    services: Vec<(&'a Key, &'a Service)>,
    known: HashMap<Vec<u16>, Served>,
}

#[derive(Default)]
pub(super) struct Served {
    pub(super) addresses: Vec<IpAddr>,
    /// Why a node does not listen.
    pub(super) problem: Option<Problem>,
}

fn api_service() -> Key {
    Key::new("default", "kubernetes")
}

impl<'a> Exposure<'a> {
    pub(super) fn new(cluster: &'a Cluster, has_pool: bool) -> Self {
        let slices = cluster.slices.get(&api_service()).into_iter().flat_map(|slices| slices.values());
        let servers: Vec<_> = slices.flat_map(|slice| &slice.endpoints).map(|it| it.address).collect();
        let is_server = |node: &Node| node.addresses.first().is_some_and(|address| servers.contains(address));
        let runs_proxy = |node: &Node| !node.is_excluded && (node.is_labelled || is_server(node));
        let nodes = cluster.nodes.iter().filter(|(_, node)| runs_proxy(node)).collect();
        let own = Key::new(NAMESPACE, POOL_SERVICE);
        let mut services: Vec<_> =
            cluster.services.iter().filter(|(key, it)| it.is_exposed() && **key != own).collect();
        services.sort_by_key(|(key, _)| *key);
        Self { cluster, has_pool, nodes, services, known: HashMap::new() }
    }

    /// Names a Service or a pod that uses or requests a port anywhere. It may be another ingress controller.
    pub(super) fn any_user(&self, port: u16) -> Option<String> {
        self.user(port, |_| true, |_| true)
    }

    /// Names what has precedence for a port of a node. Nothing has if the proxy was there first.
    fn holder(&self, name: &str, node: &Node, port: u16) -> Option<String> {
        if node.listening.contains(&port) {
            return None;
        }
        let competes = |service: &Service| {
            node.addresses.iter().chain(&node.external_address).any(|address| service.addresses.contains(address))
                || (service.is_balanced && !self.has_pool)
        };
        self.user(port, competes, |pods_node| pods_node == name)
    }

    fn user(
        &self,
        port: u16,
        competes: impl Fn(&Service) -> bool,
        is_on_node: impl Fn(&str) -> bool,
    ) -> Option<String> {
        let service =
            self.services.iter().find(|(_, it)| it.ports.iter().any(|its| its.number == port) && competes(it));
        let pod =
            || self.cluster.host_ports.iter().find(|(_, (node, ports))| ports.contains(&port) && is_on_node(node));
        service.map(|(key, _)| format!("Service {key}")).or_else(|| pod().map(|(key, _)| format!("pod {key}")))
    }

    /// Returns where all of these ports are served.
    pub(super) fn of(&mut self, ports: &[u16]) -> &Served {
        if !self.known.contains_key(ports) {
            let listening = self.listening(ports);
            let mut addresses = Vec::new();
            for (_, node) in &listening {
                let address = node.external_address.or_else(|| node.address(IpFamily::V4));
                // Nodes behind one NAT share their external address.
                addresses.extend(address.filter(|address| !addresses.contains(address)));
            }
            let pooled = self.cluster.services.get(&Key::new(NAMESPACE, POOL_SERVICE)).map(|it| &it.addresses);
            if let Some(pooled) = pooled.filter(|it| self.has_pool && !it.is_empty() && !addresses.is_empty()) {
                addresses.clone_from(pooled);
            }
            addresses.extend(listening.iter().filter_map(|(_, node)| node.address(IpFamily::V6)));
            let problem = self.obstacle(ports).map(|message| problem("PortUnavailable", message));
            self.known.insert(ports.to_vec(), Served { addresses, problem });
        }
        &self.known[ports]
    }

    /// Nodes that are not Ready count only if no other does: their proxies may well be serving.
    fn listening(&self, ports: &[u16]) -> Vec<(&'a String, &'a Node)> {
        let listens =
            |node: &Node| !node.listening.is_empty() && ports.iter().all(|port| node.listening.contains(port));
        let all = self.nodes.iter().filter(|(_, node)| listens(node));
        let needs_ready = all.clone().any(|(_, node)| node.is_ready);
        let usable = all.filter(|(_, node)| node.is_ready || !needs_ready);
        usable.copied().collect()
    }

    fn obstacle(&self, ports: &[u16]) -> Option<String> {
        if self.nodes.is_empty() {
            return Some(format!("no node runs the proxy; give one the label {NODE_LABEL}"));
        }
        self.nodes.iter().find_map(|(name, node)| {
            ports.iter().find_map(|port| match self.holder(name, node, *port) {
                Some(holder) => Some(format!("node {name}: port {port} belongs to {holder}; give that another port")),
                None if node.listening.contains(port) => None,
                None => node.error.as_ref().map(|error| format!("node {name}: {error}")),
            })
        })
    }

    pub(super) fn finish(self, plan: &mut Plan) {
        let ports = &plan.table.settings.ports;
        for (name, node) in self.cluster.nodes.iter().filter(|(_, node)| !node.is_excluded) {
            let withheld = ports.keys().copied().filter(|port| self.holder(name, node, *port).is_some()).collect();
            plan.nodes.insert(name.clone(), NodePlan { is_labelled: node.is_labelled, withheld });
        }
        let endpoint = |(name, node): (&String, &Node)| Some((name.clone(), node.address(IpFamily::V4)?));
        plan.pool_endpoints = self.has_pool.then(|| self.listening(&[]).into_iter().filter_map(endpoint).collect());
        plan.lacks_pool_service = !self.cluster.services.contains_key(&Key::new(NAMESPACE, POOL_SERVICE));
        plan.used_services.insert(api_service());
    }
}
