//! Services and EndpointSlices, reduced to the fields that the service rules and DNS need. Pure.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use corten_api::api::core::v1::{Service as ApiService, ServicePort as ApiPort};
use corten_api::api::discovery::v1::{Endpoint as ApiEndpoint, EndpointSlice};
use corten_api::networks::{self, Members};
use corten_api::node_network::{is_link_local, is_unicast};
use corten_api::well_known::{
    ALL_PORTS_ANNOTATION, COMPOSE_PROJECT_LABEL, POOL_ADDRESS_CONDITION as POOL_ADDRESS, REPLACED_PODS_ANNOTATION,
};
use serde::{Deserialize, Serialize};

use crate::family::{in_any, parse_range};
use crate::{IpFamily, Range};

/// Label that assigns a Service to another service proxy.
const PROXY_NAME: &str = "service.kubernetes.io/service-proxy-name";
/// Label that excludes an EndpointSlice from proxying, even if its Service has a cluster IP.
const HEADLESS: &str = "service.kubernetes.io/headless";
/// Annotation of a Service that applies if it has no `loadBalancerSourceRanges`.
const SOURCE_RANGES: &str = "service.beta.kubernetes.io/load-balancer-source-ranges";
/// Default timeout of `ClientIP` session affinity.
const DEFAULT_AFFINITY_SECONDS: i32 = 10_800;

/// A service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Service {
    /// Creation time, in seconds since the epoch.
    pub(crate) created: i64,
    /// One for each of its families.
    pub(crate) cluster_ips: Vec<IpAddr>,
    /// Target of an ExternalName Service.
    pub(crate) external_name: Option<String>,
    pub(crate) external_ips: Vec<IpAddr>,
    /// Load balancer ingress IPs that traffic is delivered to unchanged (`ipMode: VIP`).
    pub(crate) balancer_ips: Vec<IpAddr>,
    /// The one of `balancer_ips` that is from the built-in controller's pool, and that a node must announce.
    pub(crate) pool_address: Option<Ipv4Addr>,
    /// The source ranges of its load balancer; `None` if there are none.
    clients: Option<Vec<Range>>,
    pub(crate) ports: Vec<Port>,
    /// The cluster IP forwards all other ports too.
    #[serde(default)]
    pub(crate) all_ports: bool,
    /// Session affinity timeout in seconds.
    pub(crate) affinity: Option<u32>,
    /// `internalTrafficPolicy: Local`.
    pub(crate) internal_local: bool,
    /// `externalTrafficPolicy: Local`.
    pub(crate) external_local: bool,
    /// `healthCheckNodePort`.
    pub(crate) health_port: Option<u16>,
    /// `publishNotReadyAddresses`: DNS records include endpoints that are not ready.
    pub(crate) publish_not_ready: bool,
    /// Labelled as handled by another service proxy.
    pub(crate) foreign: bool,
    /// Its names and addresses on networks.
    pub(crate) networks: Members,
    /// Those of the networks that its namespace shares with others.
    pub(crate) shared: Vec<String>,
    /// The pods that are about to stop, and whose successors get the new connections.
    pub(crate) replaced_pods: Vec<String>,
}

/// Ports, with their protocols.
pub(crate) type Ports = BTreeSet<(Protocol, u16)>;

/// Transport protocol of a port. Each discriminant is the IP protocol number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum Protocol {
    /// TCP.
    Tcp = 6,
    /// UDP.
    Udp = 17,
    /// SCTP.
    Sctp = 132,
}

impl Protocol {
    /// Parses `TCP`, `UDP` or `SCTP`. Defaults to TCP.
    #[must_use]
    pub fn parse(text: Option<&str>) -> Option<Self> {
        match text.unwrap_or("TCP") {
            "TCP" => Some(Self::Tcp),
            "UDP" => Some(Self::Udp),
            "SCTP" => Some(Self::Sctp),
            _ => None,
        }
    }

    /// Returns the lowercase name, as used in SRV record names.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }
}

/// A port of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Port {
    pub(crate) name: String,
    pub(crate) protocol: Protocol,
    pub(crate) port: u16,
    pub(crate) node_port: Option<u16>,
}

/// An endpoint slice.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Slice {
    pub(crate) ports: Vec<Port>,
    pub(crate) endpoints: Vec<Endpoint>,
    /// Whether only DNS uses it.
    pub(crate) is_headless: bool,
}

/// An endpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Endpoint {
    pub(crate) address: IpAddr,
    pub(crate) hostname: Option<String>,
    /// The name of its pod, in a compose project.
    pub(crate) pod: Option<Box<str>>,
    pub(crate) node: Option<String>,
    pub(crate) ready: bool,
    /// Terminating but still serving. Used only if no endpoint is ready.
    pub(crate) last_resort: bool,
    /// Its node does not respond. Used only if no other endpoint is usable.
    pub(crate) is_unreachable: bool,
    /// Topology hints: the nodes and zones that should prefer this endpoint.
    pub(crate) for_nodes: Vec<String>,
    pub(crate) for_zones: Vec<String>,
}

/// The ingress address that the built-in controller took from its pool. Only the status can name it, because users who
/// may edit a Service may not edit that.
fn pool_address(service: &ApiService, ingress: &[IpAddr]) -> Option<Ipv4Addr> {
    let spec = service.spec.as_ref()?;
    let is_ours = spec.type_.as_deref() == Some("LoadBalancer") && spec.load_balancer_class.is_none();
    let mut conditions = service.status.as_ref()?.conditions.iter().flatten();
    let condition = conditions.find(|condition| condition.type_ == POOL_ADDRESS && condition.status == "True")?;
    condition.message.parse().ok().filter(|address| is_ours && ingress.contains(&IpAddr::V4(*address)))
}

/// Parses external IPs. Skips unspecified, loopback, link-local and multicast addresses, whose rules would capture the
/// node's own traffic.
fn parse_external_ips<'a>(ips: impl Iterator<Item = &'a String>) -> Vec<IpAddr> {
    ips.filter_map(|ip| ip.parse().ok()).filter(|ip: &IpAddr| is_unicast(*ip) && !is_link_local(*ip)).collect()
}

/// Parses the source ranges, dropping those contained in another. `None` if there are none.
fn parse_source_ranges(field: &[String], annotation: &str) -> Option<Vec<Range>> {
    let mut ranges = Vec::from_iter(field.iter().map(String::as_str));
    if ranges.is_empty() && !annotation.trim().is_empty() {
        ranges.extend(annotation.split(','));
    }
    let mut all: Vec<Range> = ranges.iter().filter_map(|range| parse_range(range.trim())).collect();
    all.sort_by_key(|(_, length)| *length);
    let mut widest: Vec<Range> = Vec::new();
    for range in all {
        if !in_any(&widest, range.0) {
            widest.push(range);
        }
    }
    (!ranges.is_empty()).then_some(widest)
}

impl Service {
    pub(super) fn from_api(service: &ApiService) -> Self {
        let Some(spec) = &service.spec else { return Self::default() };
        let is_external_name = spec.type_.as_deref() == Some("ExternalName");
        let ingress = service.status.iter().filter_map(|s| s.load_balancer.as_ref()?.ingress.as_ref()).flatten();
        // With `ipMode: Proxy` the load balancer sends to node ports or pods, and must not be bypassed.
        let balancer = ingress.filter(|ingress| ingress.ip_mode.as_deref() != Some("Proxy"));
        let affinity = (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| {
            let client_ip = spec.session_affinity_config.as_ref().and_then(|config| config.client_ip.as_ref());
            client_ip.and_then(|client_ip| client_ip.timeout_seconds).unwrap_or(DEFAULT_AFFINITY_SECONDS)
        });
        let annotation = |key: &str| service.metadata.annotations.as_ref()?.get(key).map(String::as_str);
        let external_name = spec.external_name.clone().filter(|_| is_external_name);
        let balancer_ips = parse_external_ips(balancer.filter_map(|ingress| ingress.ip.as_ref()));
        let cluster_ips = spec.cluster_ips.as_deref().unwrap_or(spec.cluster_ip.as_slice());
        Self {
            created: service.metadata.creation_timestamp.as_ref().map_or(0, |time| time.0.as_second()),
            cluster_ips: cluster_ips.iter().filter(|_| !is_external_name).filter_map(|ip| ip.parse().ok()).collect(),
            external_name: external_name.map(|name| name.trim_end_matches('.').to_ascii_lowercase()),
            external_ips: parse_external_ips(spec.external_ips.iter().flatten()),
            pool_address: pool_address(service, &balancer_ips),
            balancer_ips,
            clients: parse_source_ranges(
                spec.load_balancer_source_ranges.as_deref().unwrap_or_default(),
                annotation(SOURCE_RANGES).unwrap_or_default(),
            ),
            ports: spec.ports.iter().flatten().filter_map(Port::from_api).collect(),
            all_ports: annotation(ALL_PORTS_ANNOTATION) == Some("true"),
            affinity: affinity.and_then(|seconds| u32::try_from(seconds).ok()),
            internal_local: spec.internal_traffic_policy.as_deref() == Some("Local"),
            external_local: spec.external_traffic_policy.as_deref() == Some("Local"),
            health_port: spec.health_check_node_port.and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0),
            publish_not_ready: spec.publish_not_ready_addresses == Some(true),
            foreign: service.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(PROXY_NAME)),
            networks: annotation(networks::ANNOTATION).and_then(|text| networks::parse(text).ok()).unwrap_or_default(),
            shared: Vec::new(),
            replaced_pods: annotation(REPLACED_PODS_ANNOTATION)
                .unwrap_or_default()
                .split_terminator(',')
                .map(str::to_owned)
                .collect(),
        }
    }

    /// Whether the Service has no cluster IP, so that its name resolves to its endpoints.
    pub(crate) fn is_headless(&self) -> bool {
        self.cluster_ips.is_empty() && self.external_name.is_none()
    }

    pub(crate) fn cluster_ip(&self, family: IpFamily) -> Option<IpAddr> {
        family.find(self.cluster_ips.iter().copied())
    }

    /// The source ranges of a family that may reach its load balancer; `None` if all may. A list that has only ranges
    /// of the other family allows no client.
    pub(crate) fn clients(&self, family: IpFamily) -> Option<Vec<Range>> {
        let ranges = Vec::from_iter(self.clients.as_ref()?.iter().copied().filter(|range| family.contains(range.0)));
        ranges.iter().all(|(_, prefix)| *prefix > 0).then_some(ranges)
    }
}

impl Port {
    fn from_api(port: &ApiPort) -> Option<Self> {
        Some(Self {
            name: port.name.clone().unwrap_or_default(),
            protocol: Protocol::parse(port.protocol.as_deref())?,
            port: u16::try_from(port.port).ok()?,
            node_port: port.node_port.and_then(|port| u16::try_from(port).ok()).filter(|port| *port > 0),
        })
    }
}

impl Slice {
    /// Returns whether an endpoint changed.
    pub(super) fn mark_unreachable(&mut self, ranges: &[Range]) -> bool {
        let mut is_changed = false;
        for endpoint in &mut self.endpoints {
            let is_unreachable = in_any(ranges, endpoint.address);
            is_changed |= std::mem::replace(&mut endpoint.is_unreachable, is_unreachable) != is_unreachable;
        }
        is_changed
    }

    pub(super) fn from_api(slice: &EndpointSlice) -> Self {
        let ports = slice.ports.iter().flatten().filter_map(|port| {
            Some(Port {
                name: port.name.clone().unwrap_or_default(),
                protocol: Protocol::parse(port.protocol.as_deref())?,
                port: u16::try_from(port.port?).ok()?,
                node_port: None,
            })
        });
        let has_label = |key: &str| slice.metadata.labels.as_ref().is_some_and(|labels| labels.contains_key(key));
        let names_pods = has_label(COMPOSE_PROJECT_LABEL);
        let endpoints =
            slice.endpoints.iter().flatten().filter_map(|endpoint| Endpoint::from_api(endpoint, names_pods));
        Self { ports: ports.collect(), endpoints: endpoints.collect(), is_headless: has_label(HEADLESS) }
    }
}

impl Endpoint {
    fn from_api(endpoint: &ApiEndpoint, names_pod: bool) -> Option<Self> {
        let is = |state: fn(&corten_api::api::discovery::v1::EndpointConditions) -> Option<bool>| {
            endpoint.conditions.as_ref().and_then(state)
        };
        let ready = is(|conditions| conditions.ready).unwrap_or(true);
        let hints = endpoint.hints.as_ref();
        let for_nodes = hints.and_then(|hints| hints.for_nodes.as_ref()).into_iter().flatten();
        let for_zones = hints.and_then(|hints| hints.for_zones.as_ref()).into_iter().flatten();
        Some(Self {
            address: endpoint.addresses.first()?.parse().ok()?,
            hostname: endpoint.hostname.clone().filter(|name| !name.is_empty()),
            pod: endpoint.target_ref.as_ref().filter(|_| names_pod).and_then(|pod| Some(pod.name.as_deref()?.into())),
            node: endpoint.node_name.clone(),
            ready,
            last_resort: is(|c| c.serving).unwrap_or(true) && is(|c| c.terminating).unwrap_or(false),
            is_unreachable: false,
            for_nodes: for_nodes.map(|node| node.name.clone()).collect(),
            for_zones: for_zones.map(|zone| zone.name.clone()).collect(),
        })
    }
}
