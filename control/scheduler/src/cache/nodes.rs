//! Nodes in numbered slots.

use std::collections::HashMap as StdHashMap;
use std::sync::Arc;

use crate::model::{HashMap, NodeAttributes, NodeInfo, hashed};

#[derive(Default)]
pub(crate) struct Nodes {
    all: Vec<NodeInfo>,
    slots: HashMap<u64, u32>,
    free: Vec<u32>,
    order: Vec<u32>,
    stale: bool,
}

impl Nodes {
    pub(super) fn at(&self, slot: u32) -> &NodeInfo {
        &self.all[slot as usize]
    }

    pub(super) fn at_mut(&mut self, slot: u32) -> &mut NodeInfo {
        &mut self.all[slot as usize]
    }

    pub(super) fn all(&self) -> &[NodeInfo] {
        &self.all
    }

    pub(crate) fn slot(&self, name: &str) -> Option<u32> {
        self.slot_of(hashed(name))
    }

    /// Returns the slot of a node by the hash of its name.
    pub(crate) fn slot_of(&self, name: u64) -> Option<u32> {
        self.slots.get(&name).copied()
    }

    /// Returns the slots of all nodes, interleaved by zone.
    pub(crate) fn order(&self) -> &[u32] {
        &self.order
    }

    /// Returns a node's slot, allocating one if needed: a pod may be observed before its node.
    pub(super) fn get_or_allocate(&mut self, name: &str) -> u32 {
        let hash = hashed(name);
        if let Some(slot) = self.slots.get(&hash) {
            return *slot;
        }
        let attrs = Arc::new(NodeAttributes { name: name.into(), hash, ..NodeAttributes::default() });
        let slot = self.free.pop().unwrap_or_else(|| {
            self.all.push(NodeInfo::default());
            u32::try_from(self.all.len() - 1).unwrap_or(u32::MAX)
        });
        self.all[slot as usize] = NodeInfo { slot, attrs, ..NodeInfo::default() };
        self.slots.insert(hash, slot);
        slot
    }

    /// Frees a slot if it holds neither a node nor pods.
    pub(super) fn release(&mut self, slot: u32) {
        let node = &self.all[slot as usize];
        if !node.exists && node.pods.is_empty() && self.slots.remove(&node.attrs.hash).is_some() {
            self.all[slot as usize] = NodeInfo { slot, ..NodeInfo::default() };
            self.free.push(slot);
        }
    }

    pub(super) fn invalidate_order(&mut self) {
        self.stale = true;
    }

    /// Orders nodes by name, round-robin across zones, so that consecutive nodes are in different zones.
    /// Call it before each scheduling cycle.
    pub(crate) fn refresh_order(&mut self) {
        if !std::mem::take(&mut self.stale) {
            return;
        }
        let mut names: Vec<&NodeInfo> = self.all.iter().filter(|node| node.exists).collect();
        names.sort_unstable_by(|left, right| left.attrs.name.cmp(&right.attrs.name));
        let mut zones: Vec<Vec<u32>> = Vec::new();
        let mut zone_indexes: StdHashMap<u64, usize> = StdHashMap::new();
        for node in names {
            let zone = *zone_indexes.entry(node.attrs.zone).or_insert_with(|| {
                zones.push(Vec::new());
                zones.len() - 1
            });
            zones[zone].push(node.slot);
        }
        let rounds = zones.iter().map(Vec::len).max().unwrap_or(0);
        self.order =
            (0..rounds).flat_map(|round| zones.iter().filter_map(move |zone| zone.get(round))).copied().collect();
    }
}
