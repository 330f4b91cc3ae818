//! Maintains the desired contents of the table incrementally. Pure.
//!
//! Services, pods and the DNS server claim frontends. An update resolves only the frontends whose claims or listeners
//! changed, so its cost does not depend on the number of Services.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use corten_client::Key;

use super::claim::{Claim, Kind};
use super::local::LocalPort;
use super::tables::{Element, Frontend, SetId, Tables, Target};
use crate::service_cache::Ports;
use crate::{IpFamily, Protocol};

/// The source of a claim.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owner {
    Dns,
    Service(Key),
    /// By UID.
    Pod(String),
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dns => f.write_str("cluster DNS"),
            Self::Service(key) => write!(f, "service {key}"),
            Self::Pod(uid) => write!(f, "pod {uid}"),
        }
    }
}

/// The effect of an update: the affected part of the table, before and after. A map that also has unaffected elements
/// is present in both, if only as an empty one, so the two can be compared like whole tables.
#[derive(Debug, Default)]
pub(super) struct Update {
    pub(super) old: Tables,
    pub(super) new: Tables,
}

/// The claims of one family, and the table contents that result from them.
#[derive(Default)]
pub(super) struct Planner {
    /// The node's primary address.
    address: Option<IpAddr>,
    /// The addresses of its interfaces.
    addresses: BTreeSet<IpAddr>,
    claimed: BTreeMap<Arc<Owner>, Vec<Frontend>>,
    claims: BTreeMap<Frontend, Rivals>,
    /// The claimed addresses of this node, by port.
    local_claims: BTreeMap<(Protocol, u16), BTreeSet<IpAddr>>,
    /// Frontends whose claim has newly yielded to another user of the port.
    displaced: Vec<Frontend>,
    /// The ports whose host listeners matter, and those listeners.
    ports: Ports,
    listeners: BTreeSet<Frontend>,
    /// Frontends whose claims changed since the last update.
    dirty: BTreeSet<Frontend>,
    entries: BTreeMap<Frontend, Entry>,
    /// The number of elements of each map.
    sizes: BTreeMap<SetId, usize>,
    hairpin: Counts,
    loopback: Counts,
}

/// The claims for one frontend.
type Rivals = Vec<(Arc<Owner>, Arc<Claim>)>;

/// The resolved state of a frontend.
#[derive(Default, PartialEq)]
struct Entry {
    claim: Option<Arc<Claim>>,
    is_excluded: bool,
    is_displaced: bool,
}

impl Planner {
    pub(super) fn new(address: Option<IpAddr>) -> Self {
        Self { address, ..Self::default() }
    }

    /// Replaces the addresses of the node's interfaces.
    pub(super) fn set_addresses(&mut self, addresses: BTreeSet<IpAddr>) {
        for address in addresses.symmetric_difference(&self.addresses) {
            self.dirty.extend(self.claims.keys().filter(|frontend| frontend.address == *address));
        }
        self.addresses = addresses;
    }

    /// Replaces the claims of one owner. They take effect with the next update.
    pub(super) fn set_claims(&mut self, owner: Owner, claims: Vec<(Frontend, Claim)>) {
        let owner = Arc::new(owner);
        for frontend in self.claimed.remove(&owner).into_iter().flatten() {
            let rivals = self.claims.entry(frontend).or_default();
            rivals.retain(|(other, _)| *other != owner);
            if rivals.is_empty() {
                self.claims.remove(&frontend);
            }
            self.dirty.insert(frontend);
        }
        if !claims.is_empty() {
            self.claimed.insert(Arc::clone(&owner), claims.iter().map(|(frontend, _)| *frontend).collect());
        }
        for (frontend, claim) in claims {
            let rivals = self.claims.entry(frontend).or_insert_with(|| Vec::with_capacity(1));
            rivals.push((Arc::clone(&owner), Arc::new(claim)));
            self.dirty.insert(frontend);
        }
    }

    /// Resolves the changed frontends. Calls `find_listeners` only if a port is new or `refresh_listeners` is set.
    pub(super) fn update(
        &mut self,
        refresh_listeners: bool,
        find_listeners: impl FnOnce(&Ports) -> BTreeSet<Frontend>,
    ) -> Update {
        self.update_local_ports(refresh_listeners, find_listeners);
        let mut update = Update::default();
        for frontend in std::mem::take(&mut self.dirty) {
            let (old, new) = (self.entries.remove(&frontend).unwrap_or_default(), self.resolve(frontend));
            if old != new {
                self.displaced.extend(new.is_displaced.then_some(frontend));
                old.write(frontend, &mut update.old);
                new.write(frontend, &mut update.new);
                self.count(frontend, &old, -1);
                self.count(frontend, &new, 1);
            }
            if new != Entry::default() {
                self.entries.insert(frontend, new);
            }
        }
        for (address, is_used) in self.hairpin.take_changes() {
            let tables = if is_used { &mut update.new } else { &mut update.old };
            tables.add(SetId::Hairpin, Element::Pair(address), None);
        }
        self.add_unaffected_maps(&mut update);
        update
    }

    /// The whole table, as of the last update.
    pub(super) fn tables(&self) -> Tables {
        let mut tables = Tables::default();
        self.entries.iter().for_each(|(frontend, entry)| entry.write(*frontend, &mut tables));
        self.hairpin.counts.keys().for_each(|address| tables.add(SetId::Hairpin, Element::Pair(*address), None));
        tables
    }

    /// The endpoints of a frontend: empty if it is excluded, `None` if no element redirects or excludes it.
    pub(super) fn targets(&self, frontend: Frontend) -> Option<BTreeSet<Target>> {
        let entry = self.entries.get(&frontend)?;
        let targets: BTreeSet<Target> = entry.claim.iter().flat_map(|claim| claim.all_targets()).copied().collect();
        (entry.is_excluded || !targets.is_empty()).then_some(targets)
    }

    /// The ports of the primary address that lead to a load balancer with the `Local` policy.
    pub(super) fn local_balancer_ports(&self) -> impl Iterator<Item = (Protocol, u16)> {
        self.ports.iter().copied().filter(|&(protocol, port)| {
            let entry = self.address.and_then(|address| self.entries.get(&Frontend { address, protocol, port }));
            let claim = entry.and_then(|entry| entry.claim.as_ref());
            claim.is_some_and(|claim| claim.kind == Kind::LoadBalancer && claim.local.is_some())
        })
    }

    /// Whether the table depends on the host's listeners.
    pub(super) fn needs_listeners(&self) -> bool {
        !self.ports.is_empty()
    }

    /// The endpoints that became reachable (true) or unreachable through a loopback address since the last call.
    pub(super) fn take_loopback_changes(&mut self) -> Vec<(IpAddr, bool)> {
        self.loopback.take_changes()
    }

    /// The claims that have yielded since the last call.
    pub(super) fn take_displaced(&mut self) -> Vec<(Frontend, &Owner)> {
        let frontends = std::mem::take(&mut self.displaced).into_iter();
        frontends.filter_map(|frontend| Some((frontend, &*self.best_rival(frontend)?.0))).collect()
    }

    fn is_local(&self, address: IpAddr) -> bool {
        address.is_unspecified()
            || address.is_loopback()
            || Some(address) == self.address
            || self.addresses.contains(&address)
    }

    /// Tracks the listeners of ports on the node's own addresses. The frontends of such a port depend on each other, so
    /// a change of one marks all as dirty.
    fn update_local_ports(&mut self, mut refresh: bool, find_listeners: impl FnOnce(&Ports) -> BTreeSet<Frontend>) {
        let mut changed = BTreeSet::new();
        for frontend in &self.dirty {
            let port = (frontend.protocol, frontend.port);
            if self.is_local(frontend.address) && self.claims.contains_key(frontend) {
                self.local_claims.entry(port).or_default().insert(frontend.address);
                refresh |= self.ports.insert(port);
                changed.insert(frontend.on_any_address());
            } else if let Some(addresses) = self.local_claims.get_mut(&port)
                && addresses.remove(&frontend.address)
            {
                if addresses.is_empty() {
                    self.local_claims.remove(&port);
                    self.ports.remove(&port);
                }
                changed.insert(frontend.on_any_address());
            }
        }
        if !refresh && changed.is_empty() {
            return;
        }
        let mut listeners = if refresh { find_listeners(&self.ports) } else { self.listeners.clone() };
        listeners.retain(|listener| self.ports.contains(&(listener.protocol, listener.port)));
        changed.extend(listeners.symmetric_difference(&self.listeners).map(|listener| listener.on_any_address()));
        let affected = listeners.union(&self.listeners).filter(|listener| changed.contains(&listener.on_any_address()));
        self.dirty.extend(affected);
        for frontend in changed {
            let claimed = self.local_claims.get(&(frontend.protocol, frontend.port)).into_iter().flatten().copied();
            let addresses =
                claimed.chain([frontend.address, IpFamily::of(frontend.address).localhost()]).chain(self.address);
            self.dirty.extend(addresses.map(|address| Frontend { address, ..frontend }));
        }
        self.listeners = listeners;
    }

    fn best_rival(&self, frontend: Frontend) -> Option<&(Arc<Owner>, Arc<Claim>)> {
        self.claims.get(&frontend)?.iter().min_by_key(|(owner, claim)| (claim.kind, claim.created, owner))
    }

    fn winner(&self, frontend: Frontend) -> Option<&Arc<Claim>> {
        self.best_rival(frontend).map(|(_, claim)| claim)
    }

    fn local_port(&self, frontend: Frontend) -> LocalPort<'_> {
        let primary = self.address.and_then(|address| Some((address, self.winner(Frontend { address, ..frontend })?)));
        LocalPort::new(self.winner(frontend.on_any_address()), primary)
    }

    fn resolve(&self, frontend: Frontend) -> Entry {
        let port = self.local_port(frontend);
        let claim = match frontend.address {
            address if address.is_unspecified() => port.on_any_address(frontend, &self.listeners),
            address if self.is_local(address) => {
                self.winner(frontend).filter(|claim| port.admits(frontend, claim, &self.listeners))
            }
            _ => self.winner(frontend),
        };
        let is_displaced = claim.is_none() && self.claims.contains_key(&frontend);
        Entry { claim: claim.cloned(), is_excluded: port.excludes(frontend, &self.listeners), is_displaced }
    }

    fn count(&mut self, frontend: Frontend, entry: &Entry, change: isize) {
        let Some(claim) = entry.claim.as_ref().filter(|claim| claim.kind != Kind::Dns) else { return };
        claim.all_targets().for_each(|target| self.hairpin.add(target.address, change));
        if frontend.address.is_ipv4() && (frontend.address.is_unspecified() || frontend.address.is_loopback()) {
            claim.loopback_targets().iter().for_each(|target| self.loopback.add(target.address, change));
        }
    }

    fn add_unaffected_maps(&mut self, Update { old, new }: &mut Update) {
        self.sizes.retain(|id, size| {
            *size -= old.0.get(id).map_or(0, BTreeMap::len);
            *size > 0
        });
        for id in self.sizes.keys() {
            old.0.entry(*id).or_default();
            new.0.entry(*id).or_default();
        }
        new.dispatch_sets().into_iter().for_each(|id| *self.sizes.entry(id).or_default() += new.0[&id].len());
    }
}

impl Entry {
    fn write(&self, frontend: Frontend, tables: &mut Tables) {
        self.claim.iter().for_each(|claim| claim.write(frontend, tables));
        if self.is_excluded {
            tables.add(SetId::Excluded, Element::Frontend(frontend), None);
        }
    }
}

/// Reference counts of addresses.
#[derive(Default)]
struct Counts {
    counts: BTreeMap<IpAddr, isize>,
    /// Whether each recently counted address was in use before.
    was_used: BTreeMap<IpAddr, bool>,
}

impl Counts {
    fn add(&mut self, address: IpAddr, change: isize) {
        let count = self.counts.entry(address).or_default();
        self.was_used.entry(address).or_insert(*count > 0);
        *count += change;
        if *count == 0 {
            self.counts.remove(&address);
        }
    }

    /// The addresses that came into use (true) or went out of use since the last call.
    fn take_changes(&mut self) -> Vec<(IpAddr, bool)> {
        let counted = std::mem::take(&mut self.was_used).into_iter();
        let changed = counted.filter(|(address, was_used)| self.counts.contains_key(address) != *was_used);
        changed.map(|(address, was_used)| (address, !was_used)).collect()
    }
}

#[cfg(test)]
#[path = "planner_tests.rs"]
mod tests;
