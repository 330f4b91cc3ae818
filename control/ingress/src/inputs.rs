//! The state that a plan depends on, reduced to the fields that it reads. Pure.
//!
//! Each setter takes a watch event, and returns whether a new plan is needed.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use corten_api::api::core::v1 as core;
use corten_api::api::discovery::v1::EndpointSlice;
use corten_api::ip_family::IpFamily;
use corten_api::well_known::{
    COMPOSE_PROJECT_LABEL, EXCLUDE_FROM_BALANCERS_LABEL, INGRESS_ERROR_ANNOTATION, REPLACED_PODS_ANNOTATION,
    ingress_ports,
};
use corten_base::Timestamp;
use corten_client::Key;
use kube::ResourceExt;

use crate::annotations::restricts_backend;
use crate::metadata::Kind;
use crate::object::{Object, Objects};
use crate::secret::Secret;

/// Makes a worker run the proxy. A node cannot give itself a label of this domain.
pub(crate) const NODE_LABEL: &str = "node-role.kubernetes.io/ingress";
/// On a Service: the other namespaces whose routes may use it for authentication, or `*`.
pub(crate) const AUTH_NAMESPACES_ANNOTATION: &str = "ingress.corten.dev/auth-namespaces";
/// The same for their backends, which name it in a Service of type ExternalName.
pub(crate) const BACKEND_NAMESPACES_ANNOTATION: &str = "ingress.corten.dev/backend-namespaces";
pub(crate) const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

#[derive(Default)]
pub(crate) struct Inputs {
    /// The kinds that are being watched.
    pub(crate) objects: BTreeMap<Kind, Objects>,
    pub(crate) cluster: Cluster,
    pub(crate) provider_errors: ProviderErrors,
    /// When this server's controller started.
    pub(crate) started: Timestamp,
}

/// The objects that routes refer to. They are watched only while a route exists.
#[derive(Default)]
pub(crate) struct Cluster {
    pub(crate) services: HashMap<Key, Service>,
    /// By Service and name.
    pub(crate) slices: HashMap<Key, BTreeMap<String, Slice>>,
    pub(crate) nodes: BTreeMap<String, Node>,
    /// The node and the TCP host ports of the pods that have any.
    pub(crate) host_ports: BTreeMap<Key, (String, Vec<u16>)>,
    pub(crate) namespace_labels: HashMap<String, BTreeMap<String, String>>,
    /// The Secrets and ConfigMaps that plans have asked for; `None` for those that do not exist.
    pub(crate) secrets: HashMap<Key, Option<Arc<Secret>>>,
    /// Secrets that are being read, and have not changed since that began.
    pub(crate) fetching: HashSet<Key>,
    /// The Services that the last plan looked up.
    pub(crate) used_services: HashSet<Key>,
}

#[derive(PartialEq)]
pub(crate) struct Service {
    pub(crate) cluster_ip: Option<IpAddr>,
    pub(crate) external_name: Option<String>,
    /// Its [`AUTH_NAMESPACES_ANNOTATION`] and [`BACKEND_NAMESPACES_ANNOTATION`], each with its value.
    consents: Vec<(&'static str, String)>,
    /// An annotation with which another ingress controller would restrict its clients, and its own creation time.
    pub(crate) restriction: Option<(String, Timestamp)>,
    /// Whether it needs the built-in load balancer.
    pub(crate) is_balanced: bool,
    /// Its load balancer addresses and external IPs.
    pub(crate) addresses: Vec<IpAddr>,
    /// Its TCP ports.
    pub(crate) ports: Vec<Port>,
    /// The names in its [`REPLACED_PODS_ANNOTATION`]; `None` unless it belongs to a compose project.
    pub(crate) replaced_pods: Option<Vec<String>>,
}

#[derive(PartialEq)]
pub(crate) struct Port {
    pub(crate) name: String,
    pub(crate) number: u16,
    pub(crate) app_protocol: String,
}

#[derive(PartialEq)]
pub(crate) struct Slice {
    pub(crate) ports: BTreeMap<String, u16>,
    /// The serving endpoints.
    pub(crate) endpoints: Vec<Endpoint>,
}

#[derive(PartialEq)]
pub(crate) struct Endpoint {
    pub(crate) address: IpAddr,
    /// Whether it is ready and not terminating.
    pub(crate) is_ready: bool,
    /// The name of its pod, if that belongs to a compose project.
    pub(crate) pod: Option<Box<str>>,
}

#[derive(PartialEq)]
pub(crate) struct Node {
    /// Its internal addresses.
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) external_address: Option<IpAddr>,
    pub(crate) is_ready: bool,
    pub(crate) is_labelled: bool,
    pub(crate) is_excluded: bool,
    /// The ports on which its proxy listens.
    pub(crate) listening: BTreeSet<u16>,
    pub(crate) error: Option<String>,
}

impl Inputs {
    pub(crate) fn all(&self, kind: Kind) -> impl Iterator<Item = &Arc<Object>> {
        self.objects.get(&kind).into_iter().flat_map(Objects::values)
    }

    pub(crate) fn get(&self, kind: Kind, namespace: &str, name: &str) -> Option<&Arc<Object>> {
        self.objects.get(&kind)?.get(&Key::new(namespace, name))
    }

    pub(crate) fn in_namespace<'a>(&'a self, kind: Kind, namespace: &str) -> impl Iterator<Item = &'a Arc<Object>> {
        let objects = self.objects.get(&kind).into_iter().flat_map(move |all| all.range(Key::new(namespace, "")..));
        objects.take_while(move |(key, _)| key.namespace == namespace).map(|(_, object)| object)
    }

    /// Conflicts are decided in this order.
    pub(crate) fn oldest_first(&self, kind: Kind) -> Vec<&Arc<Object>> {
        let mut all: Vec<_> = self.all(kind).collect();
        all.sort_by_key(|object| object.metadata.creation_timestamp);
        all
    }
}

impl Service {
    /// Whether one of its annotations lets the routes of a namespace use it.
    pub(crate) fn admits(&self, annotation: &str, namespace: &str) -> bool {
        let values = self.consents.iter().filter(|(key, _)| *key == annotation);
        values.flat_map(|(_, value)| value.split(',')).any(|listed| ["*", namespace].contains(&listed.trim()))
    }

    /// Whether it can compete with the proxy for a port.
    pub(crate) fn is_exposed(&self) -> bool {
        self.is_balanced || !self.addresses.is_empty()
    }
}

impl Node {
    /// Returns its internal address of a family.
    pub(crate) fn address(&self, family: IpFamily) -> Option<IpAddr> {
        self.addresses.iter().copied().find(|address| family.contains(*address))
    }
}

impl Cluster {
    pub(crate) fn set_service(&mut self, old: Option<&core::Service>, new: Option<&core::Service>) -> bool {
        let key = key_of(old, new);
        let (old, new) = (self.services.remove(&key), new.and_then(service));
        let matters =
            old != new && (self.used_services.contains(&key) || old.iter().chain(&new).any(Service::is_exposed));
        self.services.extend(new.map(|new| (key, new)));
        matters
    }

    pub(crate) fn set_slice(&mut self, old: Option<&EndpointSlice>, new: Option<&EndpointSlice>) -> bool {
        let (name, [old, new]) = (key_of(old, new).name, [old, new].map(|object| object.and_then(slice)));
        let matters = old != new && old.iter().chain(&new).any(|(service, _)| self.used_services.contains(service));
        if let Some((service, mut slices)) = old.and_then(|(service, _)| self.slices.remove_entry(&service)) {
            slices.remove(&name);
            self.slices.extend((!slices.is_empty()).then_some((service, slices)));
        }
        if let Some((service, slice)) = new {
            self.slices.entry(service).or_default().insert(name, slice);
        }
        matters
    }

    pub(crate) fn set_node(&mut self, old: Option<&core::Node>, new: Option<&core::Node>) -> bool {
        replace(&mut self.nodes, key_of(old, new).name, new.map(node))
    }

    pub(crate) fn set_pod(&mut self, old: Option<&core::Pod>, new: Option<&core::Pod>) -> bool {
        replace(&mut self.host_ports, key_of(old, new), new.and_then(host_ports))
    }

    pub(crate) fn set_namespace(&mut self, old: Option<&core::Namespace>, new: Option<&core::Namespace>) -> bool {
        let known = self.namespace_labels.remove(&key_of(old, new).name);
        self.namespace_labels.extend(new.map(|new| (new.name_any(), new.labels().clone())));
        known.as_ref() != new.map(ResourceExt::labels)
    }
}

fn key_of<K: ResourceExt>(old: Option<&K>, new: Option<&K>) -> Key {
    new.or(old).map(Key::from_object).unwrap_or_default()
}

fn replace<K: Ord, V: PartialEq>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) -> bool {
    let differs = map.remove(&key) != value;
    map.extend(value.map(|value| (key, value)));
    differs
}

fn is_tcp(protocol: Option<&String>) -> bool {
    protocol.is_none_or(|protocol| protocol == "TCP")
}

fn service(service: &core::Service) -> Option<Service> {
    let spec = service.spec.as_ref()?;
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let addresses =
        balancer.into_iter().flatten().filter_map(|it| it.ip.as_ref()).chain(spec.external_ips.iter().flatten());
    let ports = spec.ports.iter().flatten().filter(|port| is_tcp(port.protocol.as_ref())).map(|port| Port {
        name: port.name.clone().unwrap_or_default(),
        number: port.port as u16,
        app_protocol: port.app_protocol.clone().unwrap_or_default(),
    });
    let restriction = service.annotations().iter().find(|(key, value)| restricts_backend(key, value));
    Some(Service {
        restriction: restriction
            .map(|(key, _)| (key.clone(), service.creation_timestamp().map_or(Timestamp::MAX, |it| it.0))),
        cluster_ip: spec.cluster_ip.as_ref().and_then(|address| address.parse().ok()),
        external_name: spec.external_name.clone().filter(|_| spec.type_.as_deref() == Some("ExternalName")),
        consents: [AUTH_NAMESPACES_ANNOTATION, BACKEND_NAMESPACES_ANNOTATION]
            .into_iter()
            .filter_map(|key| Some((key, service.annotations().get(key)?.clone())))
            .collect(),
        is_balanced: spec.type_.as_deref() == Some("LoadBalancer") && spec.load_balancer_class.is_none(),
        addresses: addresses.filter_map(|address| address.parse().ok()).collect(),
        ports: ports.collect(),
        replaced_pods: service.labels().contains_key(COMPOSE_PROJECT_LABEL).then(|| {
            let list = service.annotations().get(REPLACED_PODS_ANNOTATION);
            list.iter().flat_map(|list| list.split_terminator(',')).map(str::to_owned).collect()
        }),
    })
}

/// The API server has validated the addresses: none is a loopback or link-local one. It does not do so for names.
fn slice(slice: &EndpointSlice) -> Option<(Key, Slice)> {
    let service = slice.labels().get(SERVICE_NAME_LABEL).filter(|_| slice.address_type != "FQDN")?;
    let ports = slice.ports.iter().flatten().filter(|port| is_tcp(port.protocol.as_ref()));
    let ports = ports.filter_map(|port| Some((port.name.clone().unwrap_or_default(), port.port?.try_into().ok()?)));
    let is_compose = slice.labels().contains_key(COMPOSE_PROJECT_LABEL);
    let endpoints = slice.endpoints.iter().flatten().filter_map(|endpoint| {
        let state = endpoint.conditions.clone().unwrap_or_default();
        let is_ready = state.ready != Some(false);
        let is_serving = is_ready || (state.serving == Some(true) && state.terminating == Some(true));
        let pod = endpoint.target_ref.as_ref().filter(|_| is_compose).and_then(|pod| pod.name.as_deref());
        let address = endpoint.addresses.first()?.parse().ok()?;
        is_serving.then(|| Endpoint { address, is_ready, pod: pod.map(Into::into) })
    });
    Some((Key::new(slice.namespace()?, service), Slice { ports: ports.collect(), endpoints: endpoints.collect() }))
}

fn node(node: &core::Node) -> Node {
    Node {
        addresses: corten_api::node_network::internal_ips(node).collect(),
        external_address: corten_api::node_network::external_ip(node).map(IpAddr::V4),
        is_ready: corten_api::node_state::has_condition(node, "Ready"),
        is_labelled: node.labels().get(NODE_LABEL).is_some_and(|value| value != "false"),
        is_excluded: node.labels().contains_key(EXCLUDE_FROM_BALANCERS_LABEL),
        listening: ingress_ports(node).collect(),
        error: node.annotations().get(INGRESS_ERROR_ANNOTATION).map(|error| format!("{error:.300}")),
    }
}

pub(crate) fn host_ports(pod: &core::Pod) -> Option<(String, Vec<u16>)> {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    let spec = pod.spec.as_ref().filter(|_| !matches!(phase, Some("Succeeded" | "Failed")))?;
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let ports = containers.flat_map(|it| it.ports.iter().flatten()).filter(|port| is_tcp(port.protocol.as_ref()));
    let ports: Vec<u16> = ports.filter_map(|port| port.host_port?.try_into().ok()).collect();
    Some((spec.node_name.as_ref().filter(|_| !ports.is_empty())?.clone(), ports))
}

/// The error of each provider that has one, by its key in the table.
pub(crate) type ProviderErrors = BTreeMap<Arc<str>, String>;
