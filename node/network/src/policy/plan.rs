//! Computes the changes to the nftables table from one snapshot of the cluster to the next. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::cache::{Origin, Peer, View};
use super::profile::{Grant, Profile, Selection, SelectionKey, Shape};
use super::spec::{Direction, Policy};
use crate::Protocol;

/// The chain of a profile.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Chain {
    pub(super) direction: Direction,
    pub(super) number: u64,
}

/// An element of a set or map. Those of one set are adjacent in the sort order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Element {
    Grant(Chain, Grant),
    /// Sends the connections of a local pod to its profile.
    Dispatch(Chain, IpAddr),
    /// A local pod that has a profile.
    Isolated(Direction, IpAddr),
    /// An isolated pod, which may always reach itself through a Service.
    Hairpin(IpAddr),
    /// A pod that is isolated for egress and may query the DNS server.
    Dns(IpAddr, Protocol),
}

/// The contents of one transaction.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Changes {
    /// Chains to create, with their sets.
    pub(super) created: Vec<(Chain, BTreeSet<Shape>)>,
    pub(super) removed: Vec<Element>,
    pub(super) added: Vec<Element>,
    /// Chains to delete, with their sets.
    pub(super) deleted: Vec<(Chain, BTreeSet<Shape>)>,
}

/// The desired contents of the table. Grants, which are numerous, are recomputed instead of stored.
#[derive(Default)]
pub(super) struct Plan {
    view: View,
    /// The policies that select each local pod.
    selecting: BTreeMap<IpAddr, Vec<Arc<Policy>>>,
    profiles: BTreeMap<SelectionKey, (Chain, Profile)>,
    /// All elements other than grants.
    bindings: BTreeSet<Element>,
    /// The local pods whose profile is too large.
    too_large: BTreeSet<IpAddr>,
    last_chain: u64,
    /// Addresses whose pod is gone, and whose connections must not pass to the next one. The caller clears it.
    pub(super) vacated: BTreeSet<IpAddr>,
}

impl Plan {
    /// Moves to a new snapshot. Only new profiles and changed pods are matched against rules.
    pub(super) fn update(&mut self, view: View) -> Changes {
        let old = std::mem::replace(&mut self.view, view);
        let (mut changes, last_old_chain) = (Changes::default(), self.last_chain);
        let new = &self.view;
        self.vacated.extend(old.local.iter().filter(|(at, uid)| new.local.get(at) != Some(uid)).map(|(at, _)| *at));
        let gone = old.peers.keys().filter(|address| !new.peers.contains_key(address));
        let modified = new.peers.iter().filter(|(address, peer)| old.peers.get(address) != Some(peer));
        let changed: Vec<IpAddr> = gone.chain(modified.map(|(address, _)| address)).copied().collect();
        let has_local_change = old.local != new.local || changed.iter().any(|address| new.local.contains_key(address));
        let has_same_policies = old.policies == new.policies;
        self.selecting
            .retain(|at, _| has_same_policies && new.local.contains_key(at) && old.peers.get(at) == new.peers.get(at));
        let retired = if has_local_change || !has_same_policies || old.dns != new.dns {
            self.select(&mut changes)
        } else {
            Vec::new()
        };
        for address in changed {
            let peers = [&old, &self.view].map(|view| view.peers.get(&address));
            let grants = |profile: &Profile, index: usize| {
                peers[index].map(|peer| profile.pod_grants(address, peer)).unwrap_or_default()
            };
            let mut had_grants = retired.iter().any(|profile| !grants(profile, 0).is_empty());
            for (chain, profile) in self.profiles.values().filter(|(chain, _)| chain.number <= last_old_chain) {
                let (before, after) = (grants(profile, 0), grants(profile, 1));
                changes.removed.extend(before.difference(&after).map(|grant| Element::Grant(*chain, *grant)));
                changes.added.extend(after.difference(&before).map(|grant| Element::Grant(*chain, *grant)));
                had_grants |= !before.is_empty();
            }
            let [before, after] = peers.map(|peer| peer.map(|peer| &peer.pod.uid));
            // A node's address outlasts its proxy, and has other connections.
            if had_grants && before != after && !peers[0].is_some_and(|peer| peer.pod.is_ingress_proxy()) {
                self.vacated.insert(address);
            }
        }
        changes.removed.sort_unstable();
        changes.added.sort_unstable();
        changes
    }

    /// The changes that fill an empty table.
    pub(super) fn everything(&self) -> Changes {
        let mut changes = Changes { added: self.bindings.iter().copied().collect(), ..Changes::default() };
        self.profiles.values().for_each(|(chain, profile)| create(&mut changes, *chain, profile, &self.view));
        changes.added.sort_unstable();
        changes
    }

    /// The shapes of each profile.
    pub(super) fn shapes(&self) -> impl Iterator<Item = BTreeSet<Shape>> {
        self.profiles.values().map(|(_, profile)| profile.shapes())
    }

    /// The address and namespace of a local pod whose rules exceed the size limit.
    pub(super) fn too_large(&self) -> Option<(IpAddr, &str)> {
        self.too_large.iter().find_map(|address| Some((*address, &*self.view.peers.get(address)?.pod.namespace)))
    }

    /// Assigns profiles to the local pods, and returns those that are no longer used.
    fn select(&mut self, changes: &mut Changes) -> Vec<Profile> {
        let (mut unused, mut bindings) = (std::mem::take(&mut self.profiles), BTreeSet::new());
        self.too_large.clear();
        let view = &self.view;
        for address in view.local.keys() {
            let matching = |peer: &Peer| view.policies.selecting(&peer.pod).cloned().collect();
            self.selecting.entry(*address).or_insert_with(|| view.peers.get(address).map(matching).unwrap_or_default());
        }
        let by_pod = self.selecting.iter();
        for (address, selection) in by_pod.flat_map(|(at, all)| selections(view, *at, all).map(|found| (*at, found))) {
            let (chain, profile) = self.profiles.entry(selection.key()).or_insert_with_key(|key| {
                unused.remove(key).unwrap_or_else(|| {
                    self.last_chain += 1;
                    let chain = Chain { direction: selection.direction, number: self.last_chain };
                    let profile = Profile::new(view.family, selection, &view.peers);
                    create(changes, chain, &profile, view);
                    (chain, profile)
                })
            });
            let isolated = Element::Isolated(chain.direction, address);
            bindings.extend([Element::Dispatch(*chain, address), isolated, Element::Hairpin(address)]);
            if let (Direction::Egress, Some((at, server))) = (chain.direction, &view.dns) {
                let allowed =
                    [Protocol::Udp, Protocol::Tcp].into_iter().filter(|p| profile.allows_dns(*at, server, *p));
                bindings.extend(allowed.map(|protocol| Element::Dns(address, protocol)));
            }
            self.too_large.extend(profile.is_too_large.then_some(address));
        }
        changes.removed.extend(self.bindings.difference(&bindings));
        changes.added.extend(bindings.difference(&self.bindings));
        changes.deleted.extend(unused.values().map(|(chain, profile)| (*chain, profile.shapes())));
        self.bindings = bindings;
        unused.into_values().map(|(_, profile)| profile).collect()
    }
}

/// The policies of a local pod, for each direction in which it is isolated.
fn selections(view: &View, address: IpAddr, selecting: &[Arc<Policy>]) -> impl Iterator<Item = Selection> {
    Direction::BOTH.into_iter().filter_map(move |direction| match view.peers.get(&address) {
        Some(peer) => {
            let policies = selecting.iter().filter(|policy| policy.rules(direction).is_some());
            let selection = Selection::new(direction, policies.cloned().collect(), &peer.pod.ports);
            (!selection.policies.is_empty()).then_some(selection)
        }
        // Any policy might select a pod that the API has yet to send, or that was deleted while corten was stopped.
        None => (Origin::of(&view.local[&address]) == Origin::Api).then(|| Selection::new(direction, Vec::new(), &[])),
    })
}

fn create(changes: &mut Changes, chain: Chain, profile: &Profile, view: &View) {
    let shapes = profile.shapes();
    let mut add = |grants: BTreeSet<Grant>| changes.added.extend(grants.into_iter().map(|g| Element::Grant(chain, g)));
    add(profile.network_grants());
    if shapes.iter().any(|shape| shape.network.is_none()) {
        view.peers.iter().for_each(|(address, peer)| add(profile.pod_grants(*address, peer)));
    }
    changes.created.push((chain, shapes));
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
