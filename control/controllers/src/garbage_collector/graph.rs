//! The dependency graph, and the kinds that its objects have.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

use corten_api::meta::{ObjectMeta, OwnerReference};
use corten_client::shrink_if_sparse;

use super::FOREGROUND;
use super::limiter::Limiter;
use super::plan::Dependents;
use crate::discovery::Resource;

/// Capacity of the absent owner cache.
const MAX_ABSENT_OWNERS: usize = 500;

/// A discovered kind.
#[derive(Debug)]
pub(super) struct Kind {
    pub(super) resource: Resource,
    /// Shared by the kinds of a group.
    pub(super) limiter: Arc<Limiter>,
}

impl Kind {
    /// Whether its objects eventually appear in the graph. Events do not: they are numerous, and neither owners nor
    /// dependents.
    pub(super) fn is_watched(&self) -> bool {
        ["list", "watch", "delete"].iter().all(|verb| self.resource.supports(verb)) && !self.resource.is_event()
    }

    /// Whether both have the same objects, possibly in different versions.
    pub(super) fn is_same_resource(&self, other: &Self) -> bool {
        let (own, other) = (&self.resource.names, &other.resource.names);
        own.plural == other.plural && own.group == other.group
    }
}

/// An object in the dependency graph.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) kind: Arc<Kind>,
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) owners: Vec<OwnerReference>,
    pub(super) finalizers: Vec<String>,
    pub(super) deleting: bool,
}

impl Node {
    pub(super) fn new(kind: &Arc<Kind>, meta: ObjectMeta) -> Self {
        Self {
            kind: Arc::clone(kind),
            namespace: meta.namespace.unwrap_or_default(),
            name: meta.name.unwrap_or_default(),
            owners: meta.owner_references.map(shrunk).unwrap_or_default(),
            finalizers: meta.finalizers.map(shrunk).unwrap_or_default(),
            deleting: meta.deletion_timestamp.is_some(),
        }
    }

    pub(super) fn has_finalizer(&self, name: &str) -> bool {
        self.finalizers.iter().any(|finalizer| finalizer == name)
    }

    pub(super) fn waits_for_dependents(&self) -> bool {
        self.deleting && self.has_finalizer(FOREGROUND)
    }

    /// Whether this object blocks the foreground deletion of `owner`.
    pub(super) fn blocks(&self, owner: &str) -> bool {
        self.owners.iter().any(|reference| reference.uid == owner && reference.block_owner_deletion == Some(true))
    }

    /// An owner is cluster-scoped or in its dependent's namespace.
    pub(super) fn can_own(&self, dependent: &Self) -> bool {
        !self.kind.resource.namespaced || self.namespace == dependent.namespace
    }

    /// Whether the fields relevant to garbage collection are equal.
    fn is_equivalent(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.kind, &other.kind)
            && self.owners == other.owners
            && self.finalizers == other.finalizers
            && self.deleting == other.deleting
    }
}

fn shrunk<T>(mut items: Vec<T>) -> Vec<T> {
    items.shrink_to_fit();
    items
}

/// An owner that was not found: its namespace (empty if cluster-scoped) and reference. The UID alone is not a
/// sufficient key, because an invalid reference can carry the UID of an existing object.
pub(super) type AbsentOwner = (String, OwnerReference);

/// Methods that change the graph return the UIDs to reconcile.
#[derive(Debug, Default)]
pub(super) struct Graph {
    /// Served kinds by group.
    kinds: HashMap<String, Vec<Arc<Kind>>>,
    nodes: HashMap<String, Arc<Node>>,
    /// UIDs of the dependents, by owner UID.
    dependents: HashMap<String, HashSet<String>>,
    /// Owners whose deletion was observed, while they have dependents. They cannot be looked up once their
    /// CustomResourceDefinition is deleted.
    deleted_owners: HashMap<String, Arc<Node>>,
    /// Owners recently confirmed absent. UIDs are never reused.
    absent_owners: VecDeque<AbsentOwner>,
    /// Objects with an owner whose kind is not served.
    unresolved: HashSet<String>,
}

impl Graph {
    pub(super) fn get(&self, uid: &str) -> Option<Arc<Node>> {
        self.nodes.get(uid).cloned()
    }

    pub(super) fn kinds_of(&self, group: &str) -> Vec<Arc<Kind>> {
        self.kinds.get(group).cloned().unwrap_or_default()
    }

    /// Replaces the kinds of a group.
    pub(super) fn set_kinds(&mut self, group: &str, kinds: Vec<Arc<Kind>>) -> Vec<String> {
        if kinds.is_empty() {
            self.kinds.remove(group);
            return Vec::new();
        }
        self.kinds.insert(group.to_owned(), kinds);
        let names_group = |uid: &String| {
            let mut owners = self.nodes.get(uid).into_iter().flat_map(|node| &node.owners);
            owners.any(|owner| split_api_version(owner).0 == group)
        };
        self.unresolved.extract_if(names_group).collect()
    }

    /// Returns the kind of an owner. If it is not served, `dependent` is reconciled when that changes.
    pub(super) fn resolve_kind(&mut self, dependent: &str, owner: &OwnerReference) -> Option<Arc<Kind>> {
        let (group, version) = split_api_version(owner);
        let kind = self.kinds.get(group).into_iter().flatten().find(|kind| {
            let Resource { names, versions, .. } = &kind.resource;
            names.kind == owner.kind && versions.iter().any(|served| served == version) && kind.resource.supports("get")
        });
        if kind.is_none() && self.nodes.contains_key(dependent) {
            self.unresolved.insert(dependent.to_owned());
        }
        kind.cloned()
    }

    /// Adds or updates an object.
    pub(super) fn apply(&mut self, uid: String, node: Node) -> Vec<String> {
        let before = self.get(&uid);
        if before.as_ref().is_some_and(|before| before.is_equivalent(&node)) {
            return Vec::new();
        }
        // A removed owner may have been waiting only for this object.
        let owners = before.iter().flat_map(|before| &before.owners);
        let removed: Vec<&OwnerReference> = owners.filter(|owner| !node.owners.contains(owner)).collect();
        let mut work: Vec<String> = removed.iter().map(|owner| owner.uid.clone()).collect();
        for owner in removed.iter().filter(|owner| node.owners.iter().all(|kept| kept.uid != owner.uid)) {
            self.unlink(&uid, &owner.uid);
        }
        if node.waits_for_dependents() && !before.as_ref().is_some_and(|before| before.waits_for_dependents()) {
            work.extend(self.dependents_of(&uid).map(|(dependent, _)| dependent.clone()));
        }
        if !node.owners.is_empty() || node.deleting {
            work.push(uid.clone());
        }
        for owner in &node.owners {
            self.dependents.entry(owner.uid.clone()).or_default().insert(uid.clone());
        }
        self.nodes.insert(uid, Arc::new(node));
        work
    }

    /// Removes an object that was deleted.
    pub(super) fn delete(&mut self, uid: &str) -> Vec<String> {
        let node = self.get(uid);
        let work = self.forget(uid);
        if let Some(node) = node.filter(|_| self.dependents.contains_key(uid)) {
            self.deleted_owners.insert(uid.to_owned(), node);
        }
        work
    }

    /// Removes an object that may still exist, although it is no longer served.
    pub(super) fn forget(&mut self, uid: &str) -> Vec<String> {
        let mut work: Vec<String> = self.dependents.get(uid).into_iter().flatten().cloned().collect();
        self.unresolved.remove(uid);
        [&mut self.nodes, &mut self.deleted_owners].into_iter().for_each(shrink_if_sparse);
        shrink_if_sparse(&mut self.dependents);
        // Its owners may be waiting for it.
        for owner in self.nodes.remove(uid).iter().flat_map(|node| &node.owners) {
            self.unlink(uid, &owner.uid);
            work.push(owner.uid.clone());
        }
        work
    }

    fn unlink(&mut self, dependent: &str, owner: &str) {
        let Some(dependents) = self.dependents.get_mut(owner) else { return };
        dependents.remove(dependent);
        if dependents.is_empty() {
            self.dependents.remove(owner);
            self.deleted_owners.remove(owner);
        }
    }

    /// Returns the UIDs of the objects whose kind matches.
    pub(super) fn uids_where(&self, matches: impl Fn(&Arc<Kind>) -> bool) -> Vec<String> {
        self.nodes.iter().filter(|(_, node)| matches(&node.kind)).map(|(uid, _)| uid.clone()).collect()
    }

    /// Whether the deletion of this owner was observed.
    pub(super) fn was_deleted(&self, owner: &OwnerReference, dependent: &Node) -> bool {
        self.deleted_owners.get(&owner.uid).is_some_and(|deleted| {
            let names = &deleted.kind.resource.names;
            (names.group.as_str(), &names.kind, &deleted.name) == (split_api_version(owner).0, &owner.kind, &owner.name)
                && deleted.can_own(dependent)
        })
    }

    pub(super) fn is_absent(&self, owner: &AbsentOwner) -> bool {
        self.absent_owners.contains(owner)
    }

    /// Caches an absent owner, because its other dependents will look it up next.
    pub(super) fn cache_absent_owner(&mut self, absent: AbsentOwner) {
        if self.absent_owners.len() == MAX_ABSENT_OWNERS {
            self.absent_owners.pop_front();
        }
        self.absent_owners.push_back(absent);
    }

    pub(super) fn state_of_dependents(&self, uid: &str) -> Dependents {
        let state = |node: &Node| if node.waits_for_dependents() { Dependents::Waiting } else { Dependents::Living };
        self.dependents_of(uid).map(|(_, node)| state(node)).max().unwrap_or(Dependents::None)
    }

    /// Iterates by reference, because there may be tens of thousands.
    pub(super) fn dependents_of(&self, uid: &str) -> impl Iterator<Item = (&String, &Arc<Node>)> {
        let uids = self.dependents.get(uid).into_iter().flatten();
        uids.filter_map(|uid| Some((uid, self.nodes.get(uid)?)))
    }
}

/// Returns the group and version of an owner.
fn split_api_version(owner: &OwnerReference) -> (&str, &str) {
    owner.api_version.split_once('/').unwrap_or(("", &owner.api_version))
}
