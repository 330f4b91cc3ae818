//! Resource vectors.

use std::collections::BTreeMap;

use corten_api::k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use corten_api::quantity::Quantity;

use super::hashed;

/// A pre-parsed resource name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resource {
    Cpu,
    Memory,
    Storage,
    /// By the hash of its name.
    Other(u64),
}

impl Resource {
    pub(crate) fn from_name(name: &str) -> Self {
        match name {
            "cpu" => Self::Cpu,
            "memory" => Self::Memory,
            "ephemeral-storage" => Self::Storage,
            other => Self::Other(hashed(other)),
        }
    }
}

/// A resource vector: a node's allocatable, a pod's requests, or their sum.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Resources {
    /// Millicores.
    pub(crate) cpu: i64,
    /// Bytes.
    pub(crate) memory: i64,
    /// Ephemeral storage in bytes.
    pub(crate) storage: i64,
    /// All others, by the hash of their name.
    others: Vec<(u64, i64)>,
}

impl Resources {
    pub(crate) fn from_api(texts: Option<&BTreeMap<String, ApiQuantity>>) -> Self {
        let mut amounts = Self::default();
        for (name, text) in texts.into_iter().flatten() {
            if let Ok(quantity) = Quantity::from_api(text) {
                let amount = if name == "cpu" { quantity.millis() } else { quantity.units() };
                *amounts.slot(name) = amount;
            }
        }
        amounts
    }

    fn slot(&mut self, name: &str) -> &mut i64 {
        match Resource::from_name(name) {
            Resource::Cpu => &mut self.cpu,
            Resource::Memory => &mut self.memory,
            Resource::Storage => &mut self.storage,
            Resource::Other(name) => self.other(name),
        }
    }

    fn other(&mut self, name: u64) -> &mut i64 {
        let at = self.others.iter().position(|(key, _)| *key == name).unwrap_or_else(|| {
            self.others.push((name, 0));
            self.others.len() - 1
        });
        &mut self.others[at].1
    }

    /// Returns the amount of a resource that has no dedicated field.
    pub(crate) fn get_other(&self, name: u64) -> i64 {
        self.others.iter().find(|(key, _)| *key == name).map_or(0, |(_, amount)| *amount)
    }

    /// Returns all resources that have no dedicated field.
    pub(crate) fn others(&self) -> &[(u64, i64)] {
        &self.others
    }

    /// Returns the amount of the named resource.
    pub(crate) fn get(&self, name: &str) -> i64 {
        self.amount_of(Resource::from_name(name))
    }

    /// Returns the amount of a resource.
    pub(crate) fn amount_of(&self, resource: Resource) -> i64 {
        match resource {
            Resource::Cpu => self.cpu,
            Resource::Memory => self.memory,
            Resource::Storage => self.storage,
            Resource::Other(name) => self.get_other(name),
        }
    }

    pub(crate) fn set(&mut self, name: &str, amount: i64) {
        *self.slot(name) = amount;
    }

    pub(crate) fn add(&mut self, more: &Self) {
        self.merge(more, i64::saturating_add);
    }

    pub(crate) fn subtract(&mut self, less: &Self) {
        self.merge(less, i64::saturating_sub);
        self.others.retain(|(_, amount)| *amount != 0);
    }

    /// Whether any amount has saturated at `i64::MAX`, so that the true sum may be larger.
    pub(crate) fn is_saturated(&self) -> bool {
        [self.cpu, self.memory, self.storage].contains(&i64::MAX)
            || self.others.iter().any(|(_, amount)| *amount == i64::MAX)
    }

    /// Sets each amount to the maximum of the two.
    pub(crate) fn set_max(&mut self, other: &Self) {
        self.merge(other, i64::max);
    }

    fn merge(&mut self, other: &Self, join: fn(i64, i64) -> i64) {
        self.cpu = join(self.cpu, other.cpu);
        self.memory = join(self.memory, other.memory);
        self.storage = join(self.storage, other.storage);
        for (name, amount) in &other.others {
            let current = self.other(*name);
            *current = join(*current, *amount);
        }
    }

    /// Whether no amount exceeds that in `other`.
    pub(crate) fn fit_in(&self, other: &Self) -> bool {
        self.cpu <= other.cpu
            && self.memory <= other.memory
            && self.storage <= other.storage
            && self.others.iter().all(|(name, amount)| *amount <= other.get_other(*name))
    }

    /// Whether some resource is positive in both.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.cpu > 0 && other.cpu > 0
            || self.memory > 0 && other.memory > 0
            || self.storage > 0 && other.storage > 0
            || self.others.iter().any(|(name, amount)| *amount > 0 && other.get_other(*name) > 0)
    }
}
