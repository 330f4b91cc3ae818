//! Nodes and the pods assigned to them.

use std::collections::BTreeMap;
use std::sync::Arc;

use corten_api::api::core::v1::{Node, Taint};
use corten_api::local_volume::Support;
use kube::ResourceExt;

use super::{HostPort, Labels, PodInfo, Resources, hashed};

/// The attributes of a Node object that matter for scheduling.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct NodeAttributes {
    pub(crate) name: Arc<str>,
    pub(crate) hash: u64,
    pub(crate) labels: Labels,
    pub(crate) label_texts: BTreeMap<String, String>,
    pub(crate) taints: Vec<Taint>,
    pub(crate) unschedulable: bool,
    pub(crate) allocatable: Resources,
    pub(crate) max_pods: i64,
    /// Hash of region and zone, for interleaving nodes by zone.
    pub(crate) zone: u64,
    /// Images by the hash of their names, with their size.
    pub(crate) images: Vec<(u64, i64)>,
    /// Whether it can create volumes of the class `local-volume`.
    pub(crate) local_volumes: Option<Support>,
    /// Why it cannot have those of the class `replicated`.
    pub(crate) lacks_drbd: Option<Box<str>>,
}

impl NodeAttributes {
    pub(crate) fn from_api(node: &Node) -> Self {
        let spec = node.spec.as_ref();
        let status = node.status.as_ref();
        let allocatable = status.and_then(|status| status.allocatable.as_ref().or(status.capacity.as_ref()));
        let images = status.into_iter().flat_map(|status| status.images.iter().flatten());
        let images = images.flat_map(|image| {
            let size = image.size_bytes.unwrap_or(0);
            image.names.iter().flatten().map(move |name| (hashed(name), size))
        });
        let label = |key: &str| node.metadata.labels.as_ref().and_then(|labels| labels.get(key));
        let topology_label = |new: &str, old: &str| label(new).or(label(old)).map_or("", String::as_str);
        let region = topology_label("topology.kubernetes.io/region", "failure-domain.beta.kubernetes.io/region");
        let zone = topology_label("topology.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/zone");
        let allocatable_amounts = Resources::from_api(allocatable);
        let name = node.name_any();
        Self {
            hash: hashed(&name),
            name: name.into(),
            labels: Labels::from_api(node.metadata.labels.as_ref()),
            label_texts: node.metadata.labels.clone().unwrap_or_default(),
            taints: spec.and_then(|spec| spec.taints.clone()).unwrap_or_default(),
            unschedulable: spec.is_some_and(|spec| spec.unschedulable == Some(true)),
            max_pods: allocatable_amounts.get("pods"),
            allocatable: allocatable_amounts,
            zone: hashed(&format!("{region}\n{zone}")),
            images: images.collect(),
            local_volumes: Support::of(node),
            lacks_drbd: corten_api::replication::check_support(node).err().map(Into::into),
        }
    }

    /// Whether all attributes used in filtering are equal. Images affect only scoring.
    pub(crate) fn filters_same_as(&self, other: &Self) -> bool {
        self.labels == other.labels
            && self.taints == other.taints
            && self.unschedulable == other.unschedulable
            && self.allocatable == other.allocatable
            && self.local_volumes == other.local_volumes
            && self.lacks_drbd == other.lacks_drbd
    }
}

/// A node with its pods.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct NodeInfo {
    /// Its slot in the cache.
    pub(crate) slot: u32,
    pub(crate) attrs: Arc<NodeAttributes>,
    /// Whether the Node exists, as opposed to only being named by pods.
    pub(crate) exists: bool,
    pub(crate) pods: Vec<Arc<PodInfo>>,
    pub(crate) requested: Resources,
    /// CPU and memory requests with defaults applied, for scoring (upstream's `NonZeroRequested`).
    pub(crate) non_zero_cpu: i64,
    pub(crate) non_zero_memory: i64,
    /// Host ports in use.
    pub(crate) ports: Vec<HostPort>,
}

impl NodeInfo {
    pub(crate) fn add(&mut self, pod: Arc<PodInfo>) {
        self.count(&pod);
        self.ports.extend(pod.ports.iter().cloned());
        self.pods.push(pod);
    }

    /// Removes a pod, if present.
    pub(crate) fn remove(&mut self, pod: &PodInfo) {
        let Some(at) = self.pods.iter().position(|existing| existing.uid == pod.uid) else { return };
        // Preserve the order, so that decisions do not depend on the history of updates.
        let pod = self.pods.remove(at);
        if self.requested.is_saturated() || self.non_zero_cpu == i64::MAX || self.non_zero_memory == i64::MAX {
            // A saturated sum cannot be corrected by subtraction.
            self.recount();
        } else {
            self.requested.subtract(&pod.requests);
            self.non_zero_cpu = self.non_zero_cpu.saturating_sub(pod.non_zero_cpu);
            self.non_zero_memory = self.non_zero_memory.saturating_sub(pod.non_zero_memory);
        }
        for port in &pod.ports {
            if let Some(at) = self.ports.iter().position(|used| used == port) {
                self.ports.remove(at);
            }
        }
    }

    fn count(&mut self, pod: &PodInfo) {
        self.requested.add(&pod.requests);
        self.non_zero_cpu = self.non_zero_cpu.saturating_add(pod.non_zero_cpu);
        self.non_zero_memory = self.non_zero_memory.saturating_add(pod.non_zero_memory);
    }

    fn recount(&mut self) {
        self.requested = Resources::default();
        self.non_zero_cpu = 0;
        self.non_zero_memory = 0;
        let pods = std::mem::take(&mut self.pods);
        pods.iter().for_each(|pod| self.count(pod));
        self.pods = pods;
    }
}
