//! Policies, pods and namespaces, reduced to the fields that enforcement needs. Pure.
//!
//! Each setter returns whether one of those fields changed.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use corten_api::api::core::v1::{Namespace, Node, Pod as ApiPod};
use corten_api::api::networking::v1::NetworkPolicy;
use corten_api::selector::Labels;
use corten_api::well_known::ingress_ports;
use corten_client::Key;

use super::spec::Policy;
use crate::ipam::pod_range;
use crate::{IpFamily, Protocol, dns, ipam};

/// Annotation of a mirror pod with the UID of its static pod.
const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";
/// The value of the label `k8s-app` that the ingress proxies have in `kube-system`, and the prefix of their UIDs.
const INGRESS_PROXY: &str = "corten-ingress";

/// The source of a local pod, which its UID shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Api,
    /// A manifest on the node. The API knows it through a mirror pod, which may be missing.
    Static,
    /// A CRI client. The API does not know it.
    Cri,
}

impl Origin {
    pub(crate) fn of(uid: &str) -> Self {
        if uid.starts_with("cri-") {
            Self::Cri
        } else if uid.len() == 32 && uid.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            Self::Static
        } else {
            Self::Api
        }
    }
}

/// Labels, sorted by key. Several times smaller than a map.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LabelSet(Box<[(Box<str>, Box<str>)]>);

impl LabelSet {
    fn new(labels: Option<&BTreeMap<String, String>>) -> Self {
        Self(labels.into_iter().flatten().map(|(key, value)| (key.as_str().into(), value.as_str().into())).collect())
    }

    pub(super) fn match_by(&self, selector: &Labels) -> bool {
        selector.matches_by(|key| self.0.iter().find(|label| *label.0 == *key).map(|label| &*label.1))
    }
}

/// A container port that has a name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NamedPort {
    pub(super) name: Box<str>,
    pub(super) protocol: Protocol,
    pub(super) port: u16,
}

/// A pod on the pod network.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Pod {
    /// For a mirror pod on this node, the UID of the static pod.
    pub(super) uid: Box<str>,
    pub(super) namespace: Box<str>,
    pub(super) labels: LabelSet,
    pub(super) ports: Box<[NamedPort]>,
    location: Location,
}

impl Pod {
    /// Whether it stands for the ingress proxy of another node, and so has that node's gateway address.
    pub(super) fn is_ingress_proxy(&self) -> bool {
        self.uid.starts_with(INGRESS_PROXY)
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Location {
    /// On this node, whose allocator has the address before the pod's status does.
    Local,
    Remote {
        addresses: Box<[IpAddr]>,
        is_terminating: bool,
    },
}

/// A pod and the labels of its namespace, if that is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Peer {
    pub(super) pod: Arc<Pod>,
    pub(super) namespace: Option<Arc<LabelSet>>,
}

/// The policies of the cluster. Clones are cheap, and a policy keeps its allocation until its spec changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Policies(Arc<BTreeMap<Key, Arc<Policy>>>);

impl Policies {
    pub(super) fn set(&mut self, before: Option<&NetworkPolicy>, after: Option<&NetworkPolicy>) -> bool {
        let Some(key) = after.or(before).map(Key::from_object) else { return false };
        let policy = after.map(Policy::parse);
        if self.0.get(&key).map(|known| &**known) == policy.as_ref() {
            return false;
        }
        match policy {
            Some(policy) => Arc::make_mut(&mut self.0).insert(key, Arc::new(policy)),
            None => Arc::make_mut(&mut self.0).remove(&key),
        };
        true
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The policies that select a pod.
    pub(super) fn selecting<'a>(&'a self, pod: &'a Pod) -> impl Iterator<Item = &'a Arc<Policy>> {
        let namespace = self.0.range(Key::new(&*pod.namespace, "")..);
        let policies = namespace.take_while(|(key, _)| key.namespace == *pod.namespace).map(|(_, policy)| policy);
        policies.filter(|policy| pod.labels.match_by(&policy.selector))
    }
}

/// The pods and namespaces of the cluster.
pub(super) struct Cache {
    node: String,
    dns: (IpAddr, Arc<Pod>),
    /// By UID.
    pods: HashMap<Box<str>, Arc<Pod>>,
    /// Local pods that were deleted from the API. Their policies apply for as long as they have an address.
    deleted: HashMap<Box<str>, Arc<Pod>>,
    namespaces: HashMap<String, Arc<LabelSet>>,
}

/// A snapshot of everything that the rules of one family depend on.
#[derive(Default)]
pub(super) struct View {
    pub(super) family: IpFamily,
    pub(super) policies: Policies,
    /// The UIDs of this node's pods.
    pub(super) local: BTreeMap<IpAddr, String>,
    /// The known pods of all nodes.
    pub(super) peers: HashMap<IpAddr, Peer>,
    /// The DNS server, as the pod that it is on other clusters.
    pub(super) dns: Option<(IpAddr, Peer)>,
}

/// The local pods that cannot be matched against the policies yet, by UID, with the reason.
pub(super) type UnknownPods = HashMap<String, String>;

impl Cache {
    pub(super) fn new(node: &str, dns_address: IpAddr) -> Self {
        let port = |name: &str, protocol| NamedPort { name: name.into(), protocol, port: dns::PORT };
        let dns = Pod {
            uid: Box::default(),
            namespace: "kube-system".into(),
            labels: LabelSet([("k8s-app".into(), "kube-dns".into())].into()),
            ports: [port("dns", Protocol::Udp), port("dns-tcp", Protocol::Tcp)].into(),
            location: Location::Local,
        };
        let (pods, deleted, namespaces) = Default::default();
        Self { node: node.to_owned(), dns: (dns_address, Arc::new(dns)), pods, deleted, namespaces }
    }

    pub(super) fn set_pod(&mut self, before: Option<&ApiPod>, after: Option<&ApiPod>) -> bool {
        let [before, after] = [before, after].map(|pod| read_pod(pod?, &self.node));
        self.replace(before, after)
    }

    pub(super) fn set_node(&mut self, before: Option<&Node>, after: Option<&Node>) -> bool {
        let [before, after] = [before, after].map(|node| read_ingress_proxy(node?, &self.node));
        self.replace(before, after)
    }

    fn replace(&mut self, before: Option<Pod>, after: Option<Pod>) -> bool {
        if before == after {
            return false;
        }
        if let Some((uid, pod)) = before.and_then(|pod| self.pods.remove_entry(&pod.uid))
            && pod.location == Location::Local
        {
            self.deleted.insert(uid, pod);
        }
        if let Some(pod) = after {
            self.deleted.remove(&pod.uid);
            self.pods.insert(pod.uid.clone(), Arc::new(pod));
        }
        true
    }

    pub(super) fn set_namespace(&mut self, before: Option<&Namespace>, after: Option<&Namespace>) -> bool {
        let Some(name) = after.or(before).and_then(|namespace| namespace.metadata.name.clone()) else { return false };
        let labels = after.map(|namespace| Arc::new(LabelSet::new(namespace.metadata.labels.as_ref())));
        if self.namespaces.get(&name) == labels.as_ref() {
            return false;
        }
        match labels {
            Some(labels) => self.namespaces.insert(name, labels),
            None => self.namespaces.remove(&name),
        };
        true
    }

    /// Takes a snapshot. Every local pod has IPv4, so that one also forgets the deleted pods that are not `local`.
    pub(super) fn view(&mut self, family: IpFamily, policies: Policies, local: BTreeMap<IpAddr, String>) -> View {
        self.deleted.retain(|uid, _| family != IpFamily::V4 || local.values().any(|local| *local == **uid));
        // A status can outlast its address. A pod that is not terminating takes precedence, and a tie has no winner.
        let mut claims = HashMap::with_capacity(self.pods.len());
        for pod in self.pods.values() {
            let Location::Remote { ref addresses, is_terminating } = pod.location else { continue };
            let Some(address) = family.find(addresses.iter().copied()) else { continue };
            let claim = claims.entry(address).and_modify(|(owner, owner_is_terminating): &mut (_, bool)| {
                if *owner_is_terminating == is_terminating {
                    *owner = None;
                } else if *owner_is_terminating {
                    (*owner, *owner_is_terminating) = (Some(pod), false);
                }
            });
            claim.or_insert((Some(pod), is_terminating));
        }
        for (address, uid) in &local {
            let pod = self.pods.get(uid.as_str()).or_else(|| self.deleted.get(uid.as_str()));
            claims.insert(*address, (pod.filter(|pod| pod.location == Location::Local), false));
        }
        let peer =
            |pod: &Arc<Pod>| Peer { pod: Arc::clone(pod), namespace: self.namespaces.get(&*pod.namespace).cloned() };
        let mut peers = HashMap::with_capacity(claims.len());
        peers.extend(claims.into_iter().filter_map(|(address, (pod, _))| Some((address, peer(pod?)))));
        let dns = family.contains(self.dns.0).then(|| (self.dns.0, peer(&self.dns.1)));
        View { family, policies, local, peers, dns }
    }
}

impl View {
    pub(super) fn unknown_pods(&self) -> UnknownPods {
        let reason = |address, uid: &str| match (self.peers.get(address), Origin::of(uid)) {
            (Some(Peer { namespace: Some(_), .. }), _) | (None, Origin::Cri) => None,
            (Some(peer), _) => Some(format!("the API server has not sent its namespace {} yet", peer.pod.namespace)),
            (None, Origin::Static) => Some("it has no mirror pod yet".to_owned()),
            (None, Origin::Api) => Some("the API server has not sent this pod yet".to_owned()),
        };
        self.local.iter().filter_map(|(address, uid)| Some((uid.clone(), reason(address, uid)?))).collect()
    }
}

/// Describes the ingress proxy of another node as a pod. This node's own always reaches its pods.
fn read_ingress_proxy(node: &Node, local_node: &str) -> Option<Pod> {
    let name = node.metadata.name.as_deref().filter(|name| *name != local_node && ingress_ports(node).count() > 0)?;
    let gateways = IpFamily::ALL.iter().filter_map(|family| ipam::gateway(pod_range(node, *family)?));
    Some(Pod {
        uid: format!("{INGRESS_PROXY}/{name}").into(),
        namespace: "kube-system".into(),
        labels: LabelSet([("k8s-app".into(), INGRESS_PROXY.into())].into()),
        ports: Box::default(),
        location: Location::Remote { addresses: gateways.collect(), is_terminating: false },
    })
}

/// Returns `None` for a pod that uses the host network, and for a pod of another node that has no current address.
fn read_pod(pod: &ApiPod, node: &str) -> Option<Pod> {
    let (metadata, spec) = (&pod.metadata, pod.spec.as_ref().filter(|spec| spec.host_network != Some(true))?);
    let mut uid = metadata.uid.as_deref()?;
    let location = if spec.node_name.as_deref() == Some(node) {
        let mirrored = metadata.annotations.as_ref().and_then(|annotations| annotations.get(MIRROR_ANNOTATION));
        uid = mirrored.map(String::as_str).filter(|uid| Origin::of(uid) == Origin::Static).unwrap_or(uid);
        Location::Local
    } else {
        let status =
            pod.status.as_ref().filter(|status| !matches!(status.phase.as_deref(), Some("Succeeded" | "Failed")))?;
        let listed = status.pod_ip.iter().chain(status.pod_ips.iter().flatten().map(|entry| &entry.ip));
        let listed = listed.filter_map(|text| text.parse().ok());
        let addresses: Box<[IpAddr]> = IpFamily::ALL.iter().filter_map(|family| family.find(listed.clone())).collect();
        addresses.first()?;
        Location::Remote { addresses, is_terminating: metadata.deletion_timestamp.is_some() }
    };
    let sidecars =
        spec.init_containers.iter().flatten().filter(|init| init.restart_policy.as_deref() == Some("Always"));
    let ports = spec.containers.iter().chain(sidecars).flat_map(|container| container.ports.iter().flatten());
    let ports = ports.filter_map(|port| {
        let (name, protocol) = (port.name.as_deref()?.into(), Protocol::parse(port.protocol.as_deref())?);
        Some(NamedPort { name, protocol, port: port.container_port.try_into().ok()? })
    });
    Some(Pod {
        uid: uid.into(),
        namespace: metadata.namespace.as_deref()?.into(),
        labels: LabelSet::new(metadata.labels.as_ref()),
        ports: ports.collect(),
        location,
    })
}
