//! Follows the inventories, the nodes and the workloads, and keeps the assignments and the name records current.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use corten_admin_api::images::{Assignment, Inventory};
use corten_api::api::core::v1::Node;
use corten_api::node_state::{has_condition, has_image_store};
use corten_jobs::{Job, Next, async_trait};
use corten_server::SERVERS;
use corten_store::cluster_version::{self, IMAGE_COPIES};
use corten_store::{Changes, Compare, Entry, Event, Op, Snapshot, Txn, Watch};
use tokio::sync::Notify;

use super::Copies;
use super::plan::{self, Candidate, InRegistry};
use super::records::{self, IMAGES, IMPORTS, INVENTORIES, NAMES};
use crate::workloads;

/// The minimum time between two plans.
const THROTTLE: Duration = Duration::from_millis(100);
/// An external etcd accepts 128 operations in a transaction.
const MAX_WRITES: usize = 100;

/// The assignments by node; `None` while the cluster has no use for inventories.
pub(super) type Assignments = Option<BTreeMap<String, Assignment>>;

pub(super) struct Planner {
    copies: Arc<Copies>,
    nodes_changed: Arc<Notify>,
    version: Changes,
    inventories: Inventories,
    /// `None` until there is something to plan, and after its watch has failed.
    following: Option<Following>,
}

struct Following {
    /// Without images, the workloads are of no interest, and are not watched.
    has_images: bool,
    watch: Watch,
    named: Named,
}

/// For each image key, the number of objects that name it.
#[derive(Default)]
struct Named(HashMap<String, usize>);

/// The parsed inventories by node, each with the revision of its record.
type Inventories = BTreeMap<String, (u64, Inventory)>;

#[async_trait]
impl Job for Planner {
    async fn pass(&mut self) -> anyhow::Result<Next> {
        let cx = Arc::clone(&self.copies.cx);
        cx.nodes.synced().await;
        if !self.is_needed() {
            return Ok(Next::OnChange);
        }
        let snapshot = cx.store.snapshot();
        refresh(&mut self.inventories, &snapshot);
        let has_images = self.has_images(&self.inventories, &snapshot);
        let Some(Following { named, .. }) = self.following.as_ref().filter(|it| it.has_images == has_images) else {
            self.following = None;
            let prefix = if has_images { workloads::PREFIX } else { IMAGES };
            let watch = cx.store.watch(prefix.into(), snapshot.revision())?;
            let scan = move || if has_images { Named::of(&snapshot) } else { Named::default() };
            self.following = Some(Following { has_images, watch, named: corten_base::blocking(scan).await? });
            return Ok(Next::After(Duration::ZERO));
        };
        self.copies.assignments.send_replace(Some(self.assign(&snapshot, &self.inventories, named)));
        let txn = bookkeeping(&snapshot, &self.inventories, named);
        drop(snapshot);
        if !txn.then.is_empty() {
            cx.store.transact(txn).await?;
        }
        Ok(Next::OnChange)
    }

    async fn changed(&mut self) {
        let Some(Following { watch, named, .. }) = &mut self.following else {
            return tokio::select! {
                () = self.version.next() => {}
                () = self.nodes_changed.notified() => {}
            };
        };
        tokio::time::sleep(THROTTLE).await;
        let mut is_changed = false;
        // Takes all the events that are waiting, so that one plan serves them.
        loop {
            tokio::select! {
                biased;
                events = watch.next() => {
                    let Ok(events) = events else { return self.following = None };
                    for event in events.iter() {
                        is_changed |= [IMAGES, SERVERS.key()].iter().any(|prefix| event.key.starts_with(prefix.as_bytes()))
                            || named.apply(event);
                    }
                }
                () = self.nodes_changed.notified() => return,
                () = std::future::ready(()), if is_changed => return,
            }
        }
    }
}

impl Planner {
    pub(super) fn new(copies: Arc<Copies>) -> Self {
        let nodes_changed = Arc::new(Notify::new());
        let notify = Arc::clone(&nodes_changed);
        copies.cx.nodes.on_change(move |before, after| {
            if before.and_then(state) != after.and_then(state) {
                notify.notify_one();
            }
        });
        let version = Changes::of(&copies.cx.store, &[cluster_version::KEY]);
        Self { copies, nodes_changed, version, inventories: Inventories::new(), following: None }
    }

    /// A cluster that has only ever had one node keeps no records.
    fn is_needed(&self) -> bool {
        let (cx, snapshot) = (&self.copies.cx, self.copies.cx.store.snapshot());
        self.copies.assignments.borrow().is_some()
            || cluster_version::of(&snapshot) >= IMAGE_COPIES
                && (cx.nodes.find(has_image_store).len() > 1 || has_records(&snapshot, IMPORTS))
    }

    /// Returns the number of copies that an image should have.
    fn wanted(&self) -> usize {
        self.copies.cx.started().options.image_copies.into()
    }

    fn has_images(&self, inventories: &Inventories, snapshot: &Snapshot) -> bool {
        inventories.values().any(|(_, inventory)| !inventory.images.is_empty())
            || has_records(snapshot, NAMES.key())
            || (corten_registry::is_recorded(snapshot) && self.copies.registry.members(snapshot).len() < self.wanted())
    }

    fn assign(&self, snapshot: &Snapshot, inventories: &Inventories, named: &Named) -> BTreeMap<String, Assignment> {
        let servers = self.copies.registry.members(snapshot);
        let mut candidates = Vec::new();
        for (name, (_, inventory)) in inventories {
            if let Some((true, has_disk_pressure)) = self.copies.cx.nodes.get("", name).and_then(|node| state(&node)) {
                candidates.push(Candidate {
                    name,
                    inventory,
                    has_disk_pressure,
                    is_server: servers.contains_key(name),
                });
            }
        }
        let pushed = self.copies.registry.find_all(snapshot, &named.0.keys().map(String::as_str).collect());
        let is_lost: HashMap<&str, bool> =
            pushed.values().map(|image| (image.digest.as_str(), image.holders.is_empty())).collect();
        // Pods run the pushed image of a name. If the servers have lost it, the nodes' copies count as imports.
        let is_import = |key: &str| named.0.contains_key(key) && !self.copies.registry.has_tag(key);
        let is_wanted = |key: &str| is_lost.get(key).copied().unwrap_or_else(|| is_import(key));
        let names = pushed.iter().filter(|(_, image)| !image.holders.is_empty()).map(|(name, _)| name.clone());
        let in_registry = InRegistry { names: names.collect(), servers: servers.len() };
        let mut copies = plan::copies(&candidates, is_wanted, &in_registry, self.wanted());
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
    for (node, entry) in snapshot.below(INVENTORIES.key()) {
        let unchanged = known.remove(node).filter(|(revision, _)| *revision == entry.mod_revision);
        inventories.insert(
            node.to_owned(),
            unchanged.unwrap_or_else(|| (entry.mod_revision, INVENTORIES.decode(entry).unwrap_or_default())),
        );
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
    times.retain(|key, time| records::time(snapshot, key).is_none_or(|recorded| recorded < *time));
    let puts = times.into_iter().map(|(key, time)| NAMES.named(key).put(&time));
    let unused = NAMES.names(snapshot).filter(|key| !named.0.contains_key(*key)).map(|key| NAMES.named(key).delete());
    let deleted = inventories.keys().filter(|node| !records::node_exists(snapshot, node));
    let removed = unused.chain(deleted.map(|node| INVENTORIES.named(node).delete()));
    let then: Vec<Op> = puts.chain(removed).take(MAX_WRITES).collect();
    let unchanged =
        |key: &bytes::Bytes| Compare::ModRevision(key.clone(), snapshot.get(key).map_or(0, |entry| entry.mod_revision));
    Txn { compare: then.iter().map(Op::key).map(unchanged).collect(), then }
}

impl Named {
    fn of(snapshot: &Snapshot) -> Self {
        let mut named = Self::default();
        for (path, entry) in snapshot.prefix(workloads::PREFIX.as_bytes()) {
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
    entry.into_iter().flat_map(|entry| workloads::keys_of(path, &entry.value)).collect()
}
