//! DNS names as Services, and networks as NetworkPolicies.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use corten_api::networks;
use corten_api::well_known::{ALL_PORTS_ANNOTATION, OWN_NAMES_ANNOTATION};
use serde_json::{Value, json};

use super::ports::Ports;
use super::resolver::address;
use super::{Service, Translator, names};
use crate::json::items;
use crate::load::{MAP_BYTES, Node};
use crate::object::{Kind, Object};

/// For a service without declared ports, because a Service with a cluster IP must list one.
const PLACEHOLDER_PORT: u16 = 1;
/// Mappings in a Service without ports.
const SERVICE_MAPPINGS: usize = 6;

/// Returns the networks of a service.
pub(super) fn networks(service: &Node) -> Vec<&str> {
    service.entries("networks").into_iter().map(|(name, _)| name).collect()
}

impl<'p> Translator<'p> {
    pub(super) fn network_label(&self, network: &str) -> String {
        format!("{}{}", names::NETWORK, self.scope.name(network))
    }

    fn member_selector(&self, network: &str) -> Value {
        json!({"matchLabels": {self.network_label(network): "true"}})
    }

    /// Adds a policy for each network, which admits connections among its members.
    pub(super) fn network_policies(&mut self) -> anyhow::Result<()> {
        for (network, definition) in self.project.root.entries("networks") {
            let name = self.scope.name(&names::network_policy(network));
            let shared = self.network(network);
            if shared.is_external && matches!(&*shared.id, "host" | "bridge" | "none") {
                return Err(definition.error(format!("use `network_mode: {}` in place of this network", shared.id)));
            }
            if shared.is_named && !self.target.has_extensions {
                let message =
                    format!("networks.{network}: not portable: the manifests do not share it with other projects");
                self.manifests.warnings.push(definition.location.describe(message));
            }
            self.manifests.networks.push(shared);
            self.reserve(format!("NetworkPolicy {name}"), &format!("network {network}"), definition)?;
            let ingress = json!([{"from": self.peers(network)}]);
            let spec =
                json!({"podSelector": self.member_selector(network), "policyTypes": ["Ingress"], "ingress": ingress});
            let policy = self.object(Kind::Policy, &name, None, definition.pairs("labels"), json!({"spec": spec}));
            self.manifests.shared.push(Object::new(policy)?);
        }
        Ok(())
    }

    /// Returns the members of a network, in this project and in those that share it.
    fn peers(&self, network: &str) -> Vec<Value> {
        let shared = json!({"matchLabels": {networks::label(&self.network(network).id): "true"}});
        let others = self.target.has_extensions.then(|| json!({"namespaceSelector": shared, "podSelector": shared}));
        // Projects in one namespace need no label on it.
        let is_named = self.target.has_extensions && self.network(network).is_named;
        let neighbours = is_named.then(|| json!({"podSelector": shared}));
        [json!({"podSelector": self.member_selector(network)})].into_iter().chain(others).chain(neighbours).collect()
    }

    /// Whether a service has networks, and all of them are internal.
    pub(super) fn is_internal(&self, service: &Service<'_>) -> bool {
        let is_internal = |name: &&str| self.project.resource("networks", name).is_some_and(|it| it.flag("internal"));
        let networks = networks(service.node);
        !networks.is_empty() && networks.iter().all(is_internal)
    }

    /// Returns the policies that open a service's published ports, and that confine it to internal networks.
    pub(super) fn service_policies(&self, service: &Service<'_>, ports: &Ports) -> Vec<Value> {
        let policy = |suffix: &str, mut spec: Value| {
            spec["podSelector"] = json!({"matchLabels": service.selector()});
            let name = names::dns_label(&format!("{}-{suffix}", service.id));
            self.object(Kind::Policy, &name, Some(service), BTreeMap::new(), json!({"spec": spec}))
        };
        if service.node.text("network_mode") == Some("none") {
            return vec![policy("isolated", json!({"policyTypes": ["Ingress", "Egress"]}))];
        }
        let (mut policies, networks) = (Vec::new(), networks(service.node));
        if !ports.container.is_empty() {
            let open: Vec<Value> = ports
                .container
                .iter()
                .map(|port| json!({"port": port["name"], "protocol": port["protocol"]}))
                .collect();
            policies.push(policy("published", json!({"policyTypes": ["Ingress"], "ingress": [{"ports": open}]})));
        }
        if self.is_internal(service) {
            let peers: Vec<Value> = networks.iter().flat_map(|network| self.peers(network)).collect();
            let dns = json!({
                "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "kube-system"}},
                "podSelector": {"matchLabels": {"k8s-app": "kube-dns"}},
            });
            policies
                .push(policy("internal", json!({"policyTypes": ["Egress"], "egress": [{"to": peers}, {"to": [dns]}]})));
        }
        policies
    }

    /// Returns a Service for each name of a service, and adds the pod labels that they select.
    ///
    /// A name must work on every port. A cluster IP outlives an update, but forwards all ports only on Corten, so portable
    /// manifests have headless Services.
    pub(super) fn name_services(
        &mut self,
        service: &Service<'_>,
        ports: &Ports,
        replicas: u64,
        pod: &mut Value,
    ) -> anyhow::Result<Vec<Value>> {
        if !self.options.values.network_of.is_empty() {
            return Ok(Vec::new());
        }
        let mode = service.node.text("deploy.endpoint_mode");
        let has_address = service.node.entries("networks").iter().any(|(_, it)| matches!(address(it), Ok(Some(_))));
        let has_all_ports = self.target.has_extensions && (mode != Some("dnsrr") || has_address);
        let members = if self.target.has_extensions { self.members(service, replicas)? } else { None };
        let mut spec = json!({"clusterIP": "None"});
        if has_all_ports || mode == Some("vip") {
            let mut listed = ports.declared.clone();
            if listed.is_empty() && !has_all_ports {
                return Err(service.error("deploy.endpoint_mode", "vip needs the service's ports in `expose`"));
            } else if listed.is_empty() {
                listed.push((PLACEHOLDER_PORT, "TCP".to_owned()));
            }
            let port = |(port, protocol): &(u16, String)| json!({"name": format!("{}-{port}", protocol.to_ascii_lowercase()), "port": port, "protocol": protocol});
            spec = json!({"ports": listed.iter().map(port).collect::<Vec<_>>()});
        }
        if has_all_ports {
            // Servers such as Kafka listen on the address of their own name.
            pod["annotations"][OWN_NAMES_ANNOTATION] = json!(self.dns_names(service).join(","));
        }
        let (mut services, mut seen) = (Vec::new(), BTreeSet::new());
        for name in self.dns_names(service) {
            let label = self.scope.name(name);
            // The cluster's DNS server reads `_` as `-`.
            if members.is_none() && !label.eq_ignore_ascii_case(&name.replace('_', "-")) {
                let reason =
                    if self.scope.is_shared() { "the project shares its namespace" } else { "it is not a DNS label" };
                let message = format!("the name {name} does not resolve, because {reason}: connect to {label}");
                self.manifests.warnings.push(service.node.location.describe(message));
            }
            if !seen.insert(label.clone()) {
                continue;
            }
            spec["selector"] = service.selector();
            if label != service.id {
                let key = format!("{}{label}", names::ALIAS);
                pod["labels"][&key] = json!("true");
                spec["selector"] = json!({key: "true"});
                // Services may share an alias. The first one owns the object.
                if !self.reserve(format!("Service {label}"), &format!("the alias {label}"), service.node)? {
                    continue;
                }
            }
            let mappings = SERVICE_MAPPINGS + items(&spec["ports"]).len();
            service.node.location.charge(mappings * MAP_BYTES + spec.to_string().len())?;
            let mut object = self.object(Kind::Service, &label, Some(service), BTreeMap::new(), json!({"spec": spec}));
            if has_all_ports {
                object["metadata"]["annotations"][ALL_PORTS_ANNOTATION] = json!("true");
            }
            if let Some(members) = members.as_ref().filter(|_| label == service.id) {
                object["metadata"]["annotations"][networks::ANNOTATION] = json!(members);
            }
            services.push(object);
        }
        Ok(services)
    }

    fn dns_names<'s>(&self, service: &Service<'s>) -> Vec<&'s str>
    where
        'p: 's,
    {
        let mut found = self.own_names(service);
        found.extend(service.node.entries("networks").into_iter().flat_map(|(_, network)| network.texts("aliases")));
        found.retain(|name| !name.is_empty());
        found
    }

    /// Returns the names that a service has on all of its networks.
    pub(super) fn own_names<'s>(&self, service: &Service<'s>) -> Vec<&'s str>
    where
        'p: 's,
    {
        let mut found = vec![service.name];
        found.extend(["container_name", "hostname"].iter().filter_map(|key| service.node.text(key)));
        let links = self
            .project
            .defined
            .values()
            .flat_map(|other| other.texts("links"))
            .filter_map(|link| link.split_once(':'));
        found.extend(links.filter(|(target, _)| *target == service.name).map(|(_, alias)| alias));
        found.retain(|name| !name.is_empty());
        found
    }

    /// Adds the network mode, host name, resolver settings and `extra_hosts` to a pod.
    pub(super) fn add_network_settings(&mut self, service: &Service<'_>, spec: &mut Value) -> anyhow::Result<()> {
        let node = service.node;
        let owner = self.network_owner(node).map(|(name, _)| name.to_owned());
        let mut servers = Vec::new();
        match (node.text("network_mode"), owner) {
            (Some(_), _) if !node.entries("networks").is_empty() => {
                return Err(service.error("network_mode", "cannot be combined with `networks`"));
            }
            _ if self.uses_host_network(service) => {
                servers = super::resolver::servers(service)?;
                spec["hostNetwork"] = json!(true);
                spec["dnsPolicy"] = json!(if servers.is_empty() { "ClusterFirstWithHostNet" } else { "None" });
            }
            (_, Some(owner)) => self.join_network(service, &owner, spec)?,
            (None | Some("none"), _) => self.add_resolver(service)?,
            (Some("bridge" | "default"), _) => {
                self.warn(service, "network_mode", "the service is on no network, so any pod can reach it");
                self.add_resolver(service)?;
            }
            (Some(other), _) => {
                let message = format!("`{other}` is not supported: use host, bridge, none or service:NAME");
                return Err(service.error("network_mode", &message));
            }
        }
        self.add_host_name(service, spec)?;
        let option = |option: &str| {
            let (name, value) = option.split_once(':').map_or((option, None), |(name, value)| (name, Some(value)));
            json!({"name": name, "value": value})
        };
        let options: Vec<Value> = node.texts("dns_opt").into_iter().map(option).collect();
        spec["dnsConfig"] = json!({"nameservers": servers, "searches": node.texts("dns_search"), "options": options});
        // The address is the key of `hostAliases`.
        let mut aliases = BTreeMap::<IpAddr, Vec<String>>::new();
        let inherited = self.network_owner(node).map_or(Vec::new(), |(_, owner)| owner.items("extra_hosts").to_vec());
        for entry in node.items("extra_hosts").iter().chain(&inherited) {
            let (host, address) = entry
                .text("")
                .and_then(|text| text.split_once('='))
                .ok_or_else(|| entry.error("expected HOST=ADDRESS"))?;
            let Some(address) =
                (if address == "host-gateway" { self.target.address.as_deref() } else { Some(address) })
            else {
                self.warn(
                    service,
                    "extra_hosts",
                    &format!("{host} is left out, because this machine's node address is unknown"),
                );
                continue;
            };
            let address = address.parse().map_err(|_| entry.error(format!("`{address}` is not an IP address")))?;
            aliases.entry(address).or_default().push(host.to_ascii_lowercase());
        }
        spec["hostAliases"] =
            aliases.into_iter().map(|(ip, hostnames)| json!({"ip": ip, "hostnames": hostnames})).collect();
        Ok(())
    }
}
