//! Follows the inventories, the nodes and the workloads, and keeps the assignments and the name records current.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_admin_api::images::{Assignment, Inventory};
use corten_api::api::core::v1::Node;
use corten_client::Informer;
use corten_store::cluster_version::{self, IMAGE_COPIES};
use corten_store::{Compare, Entry, Event, Op, Snapshot, Store, Txn};
use tokio::sync::{Notify, watch};

use super::plan::{self, Candidate, InRegistry};
use super::records::{self, IMAGES, IMPORTS, NAMES, NODES};
use crate::config::SERVER_RECORDS;
use crate::image_users;
use crate::node::peers::{has_condition, has_image_store};
use crate::records::{below, wait_for_version};
use crate::registry::Names;

/// The minimum time between two plans.
const THROTTLE: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// An external etcd accepts 128 operations in a transaction.
const MAX_WRITES: usize = 100;

/// The assignments by node; `None` while the cluster has no use for inventories.
pub(super) type Assignments = Option<BTreeMap<String, Assignment>>;

pub(super) struct Planner {
    pub(super) store: Store,
    pub(super) nodes: Informer<Node>,
    pub(super) registry: Arc<Names>,
    pub(super) copies: usize,
    pub(super) assignments: watch::Sender<Assignments>,
}

/// For each image key, the number of objects that name it.
#[derive(Default)]
struct Named(HashMap<String, usize>);

/// The parsed inventories by node, each with the revision of its record.
type Inventories = BTreeMap<String, (u64, Inventory)>;

impl Planner {
    pub(super) async fn run(self) {
        let nodes_changed = Arc::new(Notify::new());
        let notify = Arc::clone(&nodes_changed);
        self.nodes.on_change(move |before, after| {
            if before.and_then(state) != after.and_then(state) {
                notify.notify_one();
            }
        });
        self.nodes.synced().await;
        self.wait_until_needed(&nodes_changed).await;
        loop {
            self.follow(&nodes_changed).await;
            tokio::time::sleep(THROTTLE).await;
        }
    }

    /// A cluster that has only ever had one node keeps no records.
    async fn wait_until_needed(&self, nodes_changed: &Notify) {
        wait_for_version(&self.store, IMAGE_COPIES).await;
        while self.nodes.find(has_image_store).len() < 2 && !has_records(&self.store.snapshot(), IMPORTS) {
            nodes_changed.notified().await;
        }
    }

    /// Plans after each change, until the watch fails or must be replaced.
    async fn follow(&self, nodes_changed: &Notify) {
        let snapshot = self.store.snapshot();
        let mut inventories = Inventories::new();
        refresh(&mut inventories, &snapshot);
        // Without images, the workloads are of no interest.
        let has_images = self.has_images(&inventories, &snapshot);
        let prefix = if has_images { image_users::PREFIX } else { IMAGES };
        let Ok(mut watch) = self.store.watch(prefix.into(), snapshot.revision()) else { return };
        let scan = move || if has_images { Named::of(&snapshot) } else { Named::default() };
        let Ok(mut named) = corten_base::blocking(scan).await else { return };
        loop {
            let snapshot = self.store.snapshot();
            refresh(&mut inventories, &snapshot);
            if self.has_images(&inventories, &snapshot) != has_images {
                return;
            }
            self.assignments.send_replace(Some(self.assign(&snapshot, &inventories, &named)));
            let txn = bookkeeping(&snapshot, &inventories, &named);
            drop(snapshot);
            let must_retry = !txn.then.is_empty() && self.store.transact(txn).await.is_err();
            tokio::time::sleep(THROTTLE).await;
            let retry = tokio::time::sleep(RETRY_DELAY);
            tokio::pin!(retry);
            let mut is_changed = false;
            // Takes all the events that are waiting, so that one plan serves them.
            loop {
                tokio::select! {
                    biased;
                    events = watch.next() => {
                        let Ok(events) = events else { return };
                        for event in events.iter() {
                            is_changed |= [IMAGES, SERVER_RECORDS].iter().any(|prefix| event.key.starts_with(prefix.as_bytes()))
                                || named.apply(event);
                        }
                    }
                    () = nodes_changed.notified() => break,
                    () = &mut retry, if must_retry => break,
                    () = std::future::ready(()), if is_changed => break,
                }
            }
        }
    }

    fn has_images(&self, inventories: &Inventories, snapshot: &Snapshot) -> bool {
        inventories.values().any(|(_, inventory)| !inventory.images.is_empty())
            || has_records(snapshot, NAMES)
            || (corten_registry::is_recorded(snapshot) && self.registry.members(snapshot).len() < self.copies)
    }

    fn assign(&self, snapshot: &Snapshot, inventories: &Inventories, named: &Named) -> BTreeMap<String, Assignment> {
        let servers = self.registry.members(snapshot);
        let mut candidates = Vec::new();
        for (name, (_, inventory)) in inventories {
            if let Some((true, has_disk_pressure)) = self.nodes.get("", name).and_then(|node| state(&node)) {
                candidates.push(Candidate {
                    name,
                    inventory,
                    has_disk_pressure,
                    is_server: servers.contains_key(name),
                });
            }
        }
        let pushed = self.registry.find_all(snapshot, &named.0.keys().map(String::as_str).collect());
        let is_lost: HashMap<&str, bool> =
            pushed.values().map(|image| (image.digest.as_str(), image.holders.is_empty())).collect();
        // Pods run the pushed image of a name. If the servers have lost it, the nodes' copies count as imports.
        let is_import = |key: &str| named.0.contains_key(key) && !self.registry.has_tag(key);
        let is_wanted = |key: &str| is_lost.get(key).copied().unwrap_or_else(|| is_import(key));
        let names = pushed.iter().filter(|(_, image)| !image.holders.is_empty()).map(|(name, _)| name.clone());
        let in_registry = InRegistry { names: names.collect(), servers: servers.len() };
        let mut copies = plan::copies(&candidates, is_wanted, &in_registry, self.copies);
        let assignment = |(name, (revision, _)): (&String, &(u64, Inventory))| {
            (name.clone(), Assignment { revision: *revision, copies: copies.remove(name).unwrap_or_default() })
        };
        inventories.iter().map(assignment).collect()
    }
}

/// Returns whether a node is Ready and whether it has disk pressure; `None` if it has no image store.
fn state(node: &Node) -> Option<(bool, bool)> {
    has_image_store(node).then(|| (has_condition(node, "Ready"), has_condition(node, "DiskPressure")))
}

fn has_records(snapshot: &Snapshot, prefix: &str) -> bool {
    cluster_version::of(snapshot) >= IMAGE_COPIES && snapshot.prefix(prefix.as_bytes()).next().is_some()
}

/// Parses the records that have changed.
fn refresh(inventories: &mut Inventories, snapshot: &Snapshot) {
    let mut known = std::mem::take(inventories);
    for (node, entry) in below(snapshot, NODES) {
        let unchanged = known.remove(node).filter(|(revision, _)| *revision == entry.mod_revision);
        inventories
            .insert(node.to_owned(), unchanged.unwrap_or_else(|| (entry.mod_revision, records::inventory(entry))));
    }
}

/// Returns the writes that record the names in use, and remove the inventories of deleted Nodes. All servers derive
/// the same ones, and the first succeeds.
fn bookkeeping(snapshot: &Snapshot, inventories: &Inventories, named: &Named) -> Txn {
    let mut times: BTreeMap<&str, u64> = BTreeMap::new();
    for image in inventories.values().flat_map(|(_, inventory)| &inventory.images) {
        for key in image.keys().into_iter().filter(|key| named.0.contains_key(*key)) {
            let time = times.entry(key).or_default();
            *time = (*time).max(if key == image.name { image.time } else { 0 });
        }
    }
    let puts = times.into_iter().filter_map(|(key, time)| {
        let key = records::name_key(key);
        let is_news = snapshot.get(&key).is_none_or(|entry| records::time(entry) < time);
        is_news.then(|| Op::Put { key, value: time.to_string().into(), stamp: None, lease: 0 })
    });
    let unused = below(snapshot, NAMES).filter(|(key, _)| !named.0.contains_key(*key));
    let deleted = inventories.keys().filter(|node| !records::node_exists(snapshot, node));
    let removed = unused.map(|(key, _)| records::name_key(key)).chain(deleted.map(|node| records::node_key(node)));
    let then: Vec<Op> = puts.chain(removed.map(|key| Op::Delete { key })).take(MAX_WRITES).collect();
    let unchanged =
        |key: &Bytes| Compare::ModRevision(key.clone(), snapshot.get(key).map_or(0, |entry| entry.mod_revision));
    Txn { compare: then.iter().map(Op::key).map(unchanged).collect(), then }
}

impl Named {
    fn of(snapshot: &Snapshot) -> Self {
        let mut named = Self::default();
        for (path, entry) in snapshot.prefix(image_users::PREFIX.as_bytes()) {
            for key in keys(path, Some(entry)) {
                *named.0.entry(key).or_default() += 1;
            }
        }
        named
    }

    /// Returns whether a key has gained its first object, or lost its last.
    fn apply(&mut self, event: &Event) -> bool {
        let before = keys(&event.key, event.previous.as_ref());
        let after = keys(&event.key, event.entry.as_ref());
        let mut is_changed = false;
        for key in after.difference(&before) {
            let count = self.0.entry(key.clone()).or_default();
            is_changed |= *count == 0;
            *count += 1;
        }
        for key in before.difference(&after) {
            match self.0.get_mut(key) {
                Some(count @ 2..) => *count -= 1,
                _ => is_changed |= self.0.remove(key).is_some(),
            }
        }
        is_changed
    }
}

fn keys(path: &[u8], entry: Option<&Entry>) -> BTreeSet<String> {
    entry.into_iter().flat_map(|entry| image_users::keys_of(path, &entry.value)).collect()
}
