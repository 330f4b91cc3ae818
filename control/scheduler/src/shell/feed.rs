//! Feeds informer events into the core.

use std::sync::Arc;

use corten_api::api::apps::v1::{ReplicaSet, StatefulSet};
use corten_api::api::core::v1::{
    Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, ReplicationController, Service,
};
use corten_api::api::policy::v1::PodDisruptionBudget;
use corten_api::api::storage::v1::{CSIDriver, CSINode, CSIStorageCapacity, StorageClass};
use corten_base::Timestamp;
use corten_client::{Informer, Informers, Key};
use kube::ResourceExt;
use tokio::sync::watch;

use super::inbox::{Id, Inbox};
use crate::cache::{Budget, CapacityInfo, ClaimInfo, ClassInfo, VolumeInfo};
use crate::core::Core;
use crate::framework::ClusterEvent;
use crate::model::{Labels, NodeAttributes, PodInfo, Selector, hashed};

/// The scheduler's informers and the set of changed objects.
pub(super) struct Feed {
    pub(super) inbox: Arc<Inbox>,
    /// Signals every claim event.
    pub(super) claims_changed: watch::Receiver<()>,
    pub(super) pods: Informer<Pod>,
    pub(super) nodes: Informer<Node>,
    pub(super) claims: Informer<PersistentVolumeClaim>,
    pub(super) volumes: Informer<PersistentVolume>,
    namespaces: Informer<Namespace>,
    classes: Informer<StorageClass>,
    csi_nodes: Informer<CSINode>,
    drivers: Informer<CSIDriver>,
    capacities: Informer<CSIStorageCapacity>,
    budgets: Informer<PodDisruptionBudget>,
    services: Informer<Service>,
    replica_sets: Informer<ReplicaSet>,
    stateful_sets: Informer<StatefulSet>,
    controllers: Informer<ReplicationController>,
}

/// Registers an event handler that adds changed objects to the inbox.
fn listen<K: corten_client::Kind>(informer: &Informer<K>, inbox: &Arc<Inbox>, id: fn(Key) -> Id) {
    let inbox = Arc::clone(inbox);
    informer.on_change(move |old, new| {
        if let Some(object) = new.or(old) {
            inbox.add(id(Key::from_object(object)));
        }
    });
}

impl Feed {
    pub(super) fn new(informers: &Informers) -> Self {
        let (claim_events, claims_changed) = watch::channel(());
        let feed = Self {
            inbox: Arc::default(),
            claims_changed,
            pods: informers.get(),
            nodes: informers.get(),
            claims: informers.get(),
            volumes: informers.get(),
            namespaces: informers.get(),
            classes: informers.get(),
            csi_nodes: informers.get(),
            drivers: informers.get(),
            capacities: informers.get(),
            budgets: informers.get(),
            services: informers.get(),
            replica_sets: informers.get(),
            stateful_sets: informers.get(),
            controllers: informers.get(),
        };
        let inbox = &feed.inbox;
        listen(&feed.nodes, inbox, |key| Id::Node(key.name));
        listen(&feed.pods, inbox, Id::Pod);
        listen(&feed.claims, inbox, Id::Claim);
        listen(&feed.volumes, inbox, |key| Id::Volume(key.name));
        listen(&feed.namespaces, inbox, |key| Id::Namespace(key.name));
        listen(&feed.classes, inbox, |key| Id::Class(key.name));
        listen(&feed.csi_nodes, inbox, |key| Id::CsiNode(key.name));
        listen(&feed.drivers, inbox, |key| Id::Driver(key.name));
        listen(&feed.capacities, inbox, Id::Capacity);
        listen(&feed.budgets, inbox, Id::Budget);
        listen(&feed.services, inbox, Id::Service);
        listen(&feed.replica_sets, inbox, Id::ReplicaSet);
        listen(&feed.stateful_sets, inbox, Id::StatefulSet);
        listen(&feed.controllers, inbox, Id::ReplicationController);
        feed.claims.on_change(move |_, _| claim_events.send_replace(()));
        feed
    }

    /// Waits until all informers have synced.
    pub(super) async fn synced(&self) {
        tokio::join!(self.nodes.synced(), self.pods.synced(), self.claims.synced(), self.volumes.synced());
        tokio::join!(self.namespaces.synced(), self.classes.synced(), self.csi_nodes.synced(), self.budgets.synced());
        tokio::join!(self.drivers.synced(), self.capacities.synced());
        tokio::join!(self.services.synced(), self.replica_sets.synced());
        tokio::join!(self.stateful_sets.synced(), self.controllers.synced());
    }

    /// Returns a pod from the informer cache, unless it has terminated.
    pub(super) fn pod(&self, key: &Key) -> Option<PodInfo> {
        self.pods.by_key(key).filter(|pod| !is_terminal(pod)).map(|pod| PodInfo::from_api(&pod))
    }

    /// Updates the core with the latest state of one object.
    pub(super) fn apply(&self, core: &mut Core, id: &Id, now: Timestamp) {
        match id {
            Id::Pod(key) => core.set_pod(key, self.pod(key), now),
            Id::Node(name) => {
                let node = self.nodes.get("", name);
                core.set_node(name, node.map(|node| NodeAttributes::from_api(&node)), now);
            }
            Id::Namespace(name) => {
                let namespace = self.namespaces.get("", name);
                let labels = namespace.map(|namespace| Labels::from_api(namespace.metadata.labels.as_ref()));
                if core.cache.set_namespace(hashed(name), labels) {
                    core.notify(&ClusterEvent::Namespaces, now);
                }
            }
            Id::Budget(key) => core.cache.budgets.set(key.clone(), self.budgets.by_key(key).map(|pdb| budget(&pdb))),
            Id::Service(key) => {
                let spec = self.services.by_key(key).and_then(|service| service.spec.clone());
                let map = spec.and_then(|spec| spec.selector).filter(|map| !map.is_empty());
                core.cache.workloads.set_service(key, map.map(|map| Selector::from_map(&map)));
            }
            Id::ReplicaSet(key) => {
                let spec = self.replica_sets.by_key(key).and_then(|set| set.spec.clone());
                let selector = spec.map(|spec| Selector::from_api(Some(&spec.selector)));
                core.cache.workloads.set_owner("ReplicaSet", key.clone(), selector);
            }
            Id::StatefulSet(key) => {
                let spec = self.stateful_sets.by_key(key).and_then(|set| set.spec.clone());
                let selector = spec.map(|spec| Selector::from_api(Some(&spec.selector)));
                core.cache.workloads.set_owner("StatefulSet", key.clone(), selector);
            }
            Id::ReplicationController(key) => {
                let spec = self.controllers.by_key(key).and_then(|controller| controller.spec.clone());
                let selector = spec.and_then(|spec| spec.selector).map(|map| Selector::from_map(&map));
                core.cache.workloads.set_owner("ReplicationController", key.clone(), selector);
            }
            Id::Claim(_) | Id::Volume(_) | Id::Class(_) | Id::CsiNode(_) | Id::Driver(_) | Id::Capacity(_) => {
                self.apply_storage(core, id, now);
            }
        }
    }

    fn apply_storage(&self, core: &mut Core, id: &Id, now: Timestamp) {
        let storage = &mut core.cache.storage;
        let changed = match id {
            Id::Claim(key) => {
                if storage.set_claim(key.clone(), self.claims.by_key(key).map(|claim| ClaimInfo::from_api(&claim))) {
                    core.notify(&ClusterEvent::Claim(key), now);
                }
                return;
            }
            Id::Volume(name) => {
                storage.set_volume(name, self.volumes.get("", name).map(|volume| VolumeInfo::from_api(&volume)))
            }
            Id::Class(name) => {
                storage.set_class(name, self.classes.get("", name).map(|class| ClassInfo::from_api(&class)))
            }
            Id::CsiNode(name) => {
                let node = self.csi_nodes.get("", name);
                let drivers = node.into_iter().flat_map(|node| node.spec.drivers.clone());
                let limit = |driver: corten_api::api::storage::v1::CSINodeDriver| {
                    Some((driver.name, i64::from(driver.allocatable?.count?)))
                };
                storage.set_limits(name, drivers.filter_map(limit).collect())
            }
            Id::Driver(name) => {
                let driver = self.drivers.get("", name);
                storage.set_publishes_capacity(
                    name,
                    driver.is_some_and(|driver| driver.spec.storage_capacity == Some(true)),
                )
            }
            Id::Capacity(key) => {
                storage.set_capacity(key, self.capacities.by_key(key).map(|capacity| CapacityInfo::from_api(&capacity)))
            }
            _ => false,
        };
        if changed {
            core.notify(&ClusterEvent::Storage, now);
        }
    }
}

fn is_terminal(pod: &Pod) -> bool {
    matches!(pod.status.as_ref().and_then(|status| status.phase.as_deref()), Some("Succeeded" | "Failed"))
}

fn budget(budget: &PodDisruptionBudget) -> Budget {
    let status = budget.status.as_ref();
    Budget {
        namespace: hashed(&budget.namespace().unwrap_or_default()),
        selector: Selector::from_api(budget.spec.as_ref().and_then(|spec| spec.selector.as_ref())),
        allowed: status.and_then(|status| status.disruptions_allowed).unwrap_or(0),
        disrupted: status.and_then(|status| status.disrupted_pods.clone()).unwrap_or_default().into_keys().collect(),
    }
}
