//! Claims, volumes, storage classes, and per-node CSI volume limits and capacity.

use std::collections::{BTreeMap, BTreeSet, HashMap as StdHashMap};
use std::hash::{BuildHasher, Hash};
use std::sync::Arc;

use corten_api::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use corten_api::api::storage::v1::{CSIStorageCapacity, StorageClass};
use corten_api::k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use corten_api::quantity::Quantity;
use corten_api::well_known::SELECTED_NODE_ANNOTATION;
use corten_api::{local_volume, replication};
use corten_client::Key;
use kube::ResourceExt;

use crate::model::{HashMap, Labels, NodeAttributes, NodeSelector, PodInfo, Selector, hashed};

const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
const ZONES: [&str; 4] = [
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
];

/// A PersistentVolumeClaim.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ClaimInfo {
    pub(crate) uid: String,
    pub(crate) owner: String,
    pub(crate) deleting: bool,
    pub(crate) lost: bool,
    /// Whether binding has completed.
    pub(crate) bound: bool,
    pub(crate) volume: String,
    pub(crate) class: String,
    pub(crate) selected_node: Option<String>,
    pub(crate) modes: Vec<String>,
    pub(crate) mode: String,
    pub(crate) size: i64,
    pub(crate) selector: Option<Selector>,
    /// Whether it starts as a copy of a claim or a snapshot.
    pub(crate) has_source: bool,
}

/// A PersistentVolume.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct VolumeInfo {
    pub(crate) name: String,
    pub(crate) nodes: Option<NodeSelector>,
    /// Zone labels and the values that they allow.
    pub(crate) zones: Vec<(u64, Vec<u64>)>,
    pub(crate) claim: Option<(Key, String)>,
    pub(crate) deleting: bool,
    pub(crate) class: String,
    pub(crate) modes: Vec<String>,
    pub(crate) mode: String,
    pub(crate) size: i64,
    pub(crate) labels: Labels,
    /// Driver and handle.
    pub(crate) csi: Option<(String, String)>,
}

/// A storage class.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ClassInfo {
    /// Whether the binding mode is `WaitForFirstConsumer`.
    pub(crate) waits_for_consumer: bool,
    /// Empty if nothing is provisioned.
    pub(crate) provisioner: String,
    /// `allowedTopologies`: a node must match one of the terms. Empty allows all nodes.
    pub(crate) nodes: Vec<Vec<(u64, Vec<u64>)>>,
    /// Set if its volumes are images of the built-in provisioner.
    pub(crate) reserve_percent: Option<u64>,
    /// Whether those images have two copies.
    pub(crate) is_replicated: bool,
}

/// A CSIStorageCapacity: the largest volume that a class can provision in a topology segment.
#[derive(Clone, Debug)]
pub(crate) struct CapacityInfo {
    class: String,
    /// `None` if the driver does not report it.
    max_size: Option<i64>,
    /// Selects the nodes that can access this storage.
    nodes: Selector,
}

#[derive(Default)]
pub(crate) struct Storage {
    claims: StdHashMap<Key, Arc<ClaimInfo>>,
    volumes: BTreeMap<String, Arc<VolumeInfo>>,
    classes: StdHashMap<String, ClassInfo>,
    /// Volume limit of each driver, by the hash of the node's name.
    limits: HashMap<u64, Vec<(String, i64)>>,
    /// Drivers that publish storage capacity.
    capacity_drivers: BTreeSet<String>,
    capacities: StdHashMap<Key, Arc<CapacityInfo>>,
    /// `capacities` indexed by a node label, because there may be one per node and every node is checked.
    capacities_by_label: HashMap<Option<(u64, u64)>, Vec<Arc<CapacityInfo>>>,
    /// Names of the assigned pods that use each claim.
    users: StdHashMap<Key, Vec<String>>,
    /// Volumes assumed for claims, whose binding has not been observed yet.
    assumed: StdHashMap<String, Key>,
}

/// Sets an entry, or removes it if there is no value. Returns whether the map changed.
fn update<K: Eq + Hash, V: PartialEq>(map: &mut StdHashMap<K, V, impl BuildHasher>, key: K, value: Option<V>) -> bool {
    let changed = map.get(&key) != value.as_ref();
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    };
    changed
}

fn size(texts: Option<&BTreeMap<String, ApiQuantity>>) -> i64 {
    let text = texts.and_then(|texts| texts.get("storage"));
    text.and_then(|text| Quantity::from_api(text).ok()).map_or(0, Quantity::units)
}

impl ClaimInfo {
    pub(crate) fn from_api(claim: &PersistentVolumeClaim) -> Self {
        let spec = claim.spec.clone().unwrap_or_default();
        let volume = spec.volume_name.unwrap_or_default();
        let old_class = claim.annotations().get("volume.beta.kubernetes.io/storage-class").cloned();
        let owner = claim.owner_references().iter().find(|owner| owner.controller == Some(true));
        Self {
            uid: claim.uid().unwrap_or_default(),
            owner: owner.map(|owner| owner.uid.clone()).unwrap_or_default(),
            deleting: claim.metadata.deletion_timestamp.is_some(),
            lost: claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Lost"),
            bound: !volume.is_empty() && claim.annotations().contains_key(BIND_COMPLETED),
            volume,
            class: old_class.or(spec.storage_class_name).unwrap_or_default(),
            selected_node: claim.annotations().get(SELECTED_NODE_ANNOTATION).cloned(),
            modes: spec.access_modes.unwrap_or_default(),
            mode: spec.volume_mode.unwrap_or_else(|| "Filesystem".to_owned()),
            size: size(spec.resources.as_ref().and_then(|resources| resources.requests.as_ref())),
            selector: spec.selector.as_ref().map(|selector| Selector::from_api(Some(selector))),
            has_source: spec.data_source.is_some() || spec.data_source_ref.is_some(),
        }
    }

    /// Whether the access mode is `ReadWriteOncePod`.
    pub(crate) fn is_read_write_once_pod(&self) -> bool {
        self.modes.iter().any(|mode| mode == "ReadWriteOncePod")
    }
}

impl VolumeInfo {
    pub(crate) fn from_api(volume: &PersistentVolume) -> Self {
        let spec = volume.spec.clone().unwrap_or_default();
        let required = spec.node_affinity.as_ref().and_then(|affinity| affinity.required.as_ref());
        let zone = |key: &&str| {
            let value = volume.labels().get(*key)?;
            Some((hashed(key), value.split("__").map(hashed).collect()))
        };
        Self {
            name: volume.name_any(),
            nodes: required.map(NodeSelector::from_api),
            zones: ZONES.iter().filter_map(zone).collect(),
            claim: spec.claim_ref.map(|claim| {
                let key = Key::new(claim.namespace.unwrap_or_default(), claim.name.unwrap_or_default());
                (key, claim.uid.unwrap_or_default())
            }),
            deleting: volume.metadata.deletion_timestamp.is_some(),
            class: spec.storage_class_name.unwrap_or_default(),
            modes: spec.access_modes.unwrap_or_default(),
            mode: spec.volume_mode.unwrap_or_else(|| "Filesystem".to_owned()),
            size: size(spec.capacity.as_ref()),
            labels: Labels::from_api(volume.metadata.labels.as_ref()),
            csi: spec.csi.map(|csi| (csi.driver, csi.volume_handle)),
        }
    }

    /// Whether the volume's node affinity admits the node.
    pub(crate) fn is_accessible_from(&self, node: &NodeAttributes) -> bool {
        self.nodes.as_ref().is_none_or(|nodes| nodes.matches(node))
    }

    /// Whether the volume is unclaimed or pre-bound to the claim, and satisfies it.
    fn satisfies(&self, key: &Key, claim: &ClaimInfo) -> bool {
        let free = match &self.claim {
            None => true,
            Some((claim_key, uid)) => claim_key == key && (uid.is_empty() || *uid == claim.uid),
        };
        free && !self.deleting
            && self.class == claim.class
            && self.mode == claim.mode
            && self.size >= claim.size
            && claim.modes.iter().all(|mode| self.modes.contains(mode))
            && claim.selector.as_ref().is_none_or(|selector| selector.matches(&self.labels))
    }
}

impl ClassInfo {
    pub(crate) fn from_api(class: &StorageClass) -> Self {
        let nodes = class.allowed_topologies.iter().flatten().map(|term| {
            let labels = term.match_label_expressions.iter().flatten();
            labels
                .map(|requirement| {
                    (hashed(&requirement.key), requirement.values.iter().map(|value| hashed(value)).collect())
                })
                .collect()
        });
        let provisioner = class.provisioner.clone();
        let parameter = |name| Some(class.parameters.as_ref()?.get(name)?.as_str());
        // The provisioner reports an invalid value.
        let reserve = local_volume::reserve_percent(parameter(local_volume::RESERVE_PARAMETER)).unwrap_or(0);
        Self {
            reserve_percent: (provisioner == local_volume::DRIVER).then_some(reserve),
            is_replicated: replication::is_requested(parameter(replication::REPLICAS_PARAMETER)) == Ok(true),
            waits_for_consumer: class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer"),
            provisioner: if provisioner == "kubernetes.io/no-provisioner" { String::new() } else { provisioner },
            nodes: nodes.collect(),
        }
    }

    /// Whether the allowed topologies include a node with these labels.
    pub(crate) fn allows_node(&self, labels: &Labels) -> bool {
        let all = |term: &Vec<(u64, Vec<u64>)>| {
            term.iter().all(|(key, values)| labels.get(*key).is_some_and(|value| values.contains(&value)))
        };
        self.nodes.is_empty() || self.nodes.iter().any(all)
    }
}

impl CapacityInfo {
    pub(crate) fn from_api(capacity: &CSIStorageCapacity) -> Self {
        // Prefer `maximumVolumeSize` if both are set.
        let max_size = capacity.maximum_volume_size.as_ref().or(capacity.capacity.as_ref());
        Self {
            class: capacity.storage_class_name.clone(),
            max_size: max_size.and_then(|text| Quantity::from_api(text).ok()).map(Quantity::units),
            nodes: Selector::from_api(capacity.node_topology.as_ref()),
        }
    }
}

impl Storage {
    pub(crate) fn claim(&self, namespace: &str, name: &str) -> Option<&Arc<ClaimInfo>> {
        self.claims.get(&Key::new(namespace, name))
    }

    pub(crate) fn volume(&self, name: &str) -> Option<&Arc<VolumeInfo>> {
        self.volumes.get(name)
    }

    pub(crate) fn class(&self, name: &str) -> Option<&ClassInfo> {
        self.classes.get(name)
    }

    /// Returns a node's volume limit for each driver.
    pub(crate) fn limits(&self, node: u64) -> &[(String, i64)] {
        self.limits.get(&node).map_or(&[], Vec::as_slice)
    }

    /// Whether the driver has capacity for the claim on a node with these labels. Always true for a driver that does
    /// not publish capacity.
    pub(crate) fn has_capacity(&self, driver: &str, claim: &ClaimInfo, labels: &Labels) -> bool {
        let fits = |capacity: &Arc<CapacityInfo>| {
            capacity.class == claim.class
                && capacity.max_size.is_some_and(|max_size| max_size >= claim.size)
                && capacity.nodes.matches(labels)
        };
        let candidates =
            labels.pairs().map(Some).chain([None]).filter_map(|label| self.capacities_by_label.get(&label));
        !self.capacity_drivers.contains(driver) || candidates.flatten().any(fits)
    }

    pub(crate) fn has_limits(&self) -> bool {
        !self.limits.is_empty()
    }

    pub(crate) fn set_claim(&mut self, key: Key, claim: Option<ClaimInfo>) -> bool {
        update(&mut self.claims, key, claim.map(Arc::new))
    }

    pub(crate) fn set_volume(&mut self, name: &str, volume: Option<VolumeInfo>) -> bool {
        let changed = self.volumes.get(name).map(AsRef::as_ref) != volume.as_ref();
        match volume {
            Some(volume) => drop(self.volumes.insert(name.to_owned(), Arc::new(volume))),
            None => drop(self.volumes.remove(name)),
        }
        changed
    }

    pub(crate) fn set_class(&mut self, name: &str, class: Option<ClassInfo>) -> bool {
        update(&mut self.classes, name.to_owned(), class)
    }

    pub(crate) fn set_limits(&mut self, node: &str, limits: Vec<(String, i64)>) -> bool {
        update(&mut self.limits, hashed(node), Some(limits).filter(|limits| !limits.is_empty()))
    }

    /// Records whether a driver publishes storage capacity. Returns whether that changed.
    pub(crate) fn set_publishes_capacity(&mut self, driver: &str, publishes: bool) -> bool {
        if publishes { self.capacity_drivers.insert(driver.to_owned()) } else { self.capacity_drivers.remove(driver) }
    }

    /// Updates a capacity object. Returns whether the capacity increased.
    pub(crate) fn set_capacity(&mut self, key: &Key, capacity: Option<CapacityInfo>) -> bool {
        let max_size = capacity.as_ref().and_then(|info| info.max_size);
        let old = match capacity.map(Arc::new) {
            Some(capacity) => {
                self.capacities_by_label
                    .entry(capacity.nodes.required_label())
                    .or_default()
                    .push(Arc::clone(&capacity));
                self.capacities.insert(key.clone(), capacity)
            }
            None => self.capacities.remove(key),
        };
        let Some(old) = old else { return max_size.is_some() };
        let label = old.nodes.required_label();
        if let Some(indexed) = self.capacities_by_label.get_mut(&label) {
            indexed.retain(|info| !Arc::ptr_eq(info, &old));
            if indexed.is_empty() {
                self.capacities_by_label.remove(&label);
            }
        }
        max_size > old.max_size
    }

    pub(super) fn use_claims(&mut self, pod: &PodInfo, added: bool) {
        for claim in &pod.claims {
            let key = Key::new(pod.key.namespace.clone(), claim.name.clone());
            let users = self.users.entry(key.clone()).or_default();
            if added {
                users.push(pod.key.name.clone());
            } else if let Some(at) = users.iter().position(|user| *user == pod.key.name) {
                users.remove(at);
            }
            if users.is_empty() {
                self.users.remove(&key);
            }
        }
    }

    /// Returns the number of assigned pods that use a claim.
    pub(crate) fn users(&self, key: &Key) -> usize {
        self.users.get(key).map_or(0, Vec::len)
    }

    /// Returns the available volumes that satisfy the claim, on any node: pre-bound ones first, then by ascending size.
    pub(crate) fn available_volumes(&self, key: &Key, claim: &ClaimInfo) -> Vec<Arc<VolumeInfo>> {
        let is_free = |volume: &&Arc<VolumeInfo>| {
            volume.satisfies(key, claim) && self.assumed.get(&volume.name).is_none_or(|assumed_for| assumed_for == key)
        };
        let mut volumes: Vec<Arc<VolumeInfo>> = self.volumes.values().filter(is_free).cloned().collect();
        volumes.sort_by_key(|volume| (volume.claim.is_none(), volume.size));
        volumes
    }

    /// Assumes that the volume is bound to the claim.
    pub(crate) fn assume_volume(&mut self, volume: &str, claim: Key) {
        self.assumed.insert(volume.to_owned(), claim);
    }

    /// Drops the assumption once the binding has succeeded or failed.
    pub(crate) fn forget_volume(&mut self, volume: &str) {
        self.assumed.remove(volume);
    }
}
