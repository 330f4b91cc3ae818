//! Tracks the spec generations that a controller may still be acting on.
//!
//! Until `observedGeneration` catches up with a spec change, both the old and the new spec are valid.

use std::collections::{BTreeMap, HashMap};

use serde_json::Value;

use crate::world::{Change, Object};

/// Replica bounds of a Deployment or ReplicaSet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReplicaBounds {
    pub(super) replicas: i64,
    /// Extra pods allowed during a rollout.
    pub(super) surge: i64,
    /// Pods that may be unavailable during a rollout.
    pub(super) unavailable: i64,
}

impl ReplicaBounds {
    fn from_object(object: &Object) -> Self {
        let (replicas, strategy) = (object.spec.replicas, &object.spec.strategy);
        match &*strategy.kind {
            "RollingUpdate" => {
                let surge = resolve_int_or_percent(&strategy.rolling_update.max_surge, replicas, 99);
                let unavailable = resolve_int_or_percent(&strategy.rolling_update.max_unavailable, replicas, 0);
                // As in upstream's `ResolveFenceposts`: if both are 0, the rollout could not progress.
                Self { replicas, surge, unavailable: unavailable.max(i64::from(surge == 0)) }
            }
            _ => Self { replicas, surge: 0, unavailable: replicas },
        }
    }
}

/// Resolves a number or a percentage of `total`. `rounding` is 99 to round up and 0 to round down.
fn resolve_int_or_percent(value: &Value, total: i64, rounding: i64) -> i64 {
    let percent = value.as_str().and_then(|text| text.strip_suffix('%')?.parse::<i64>().ok());
    percent.map_or(value.as_i64().unwrap_or(0), |percent| (total * percent + rounding) / 100)
}

/// The generations of all objects of a kind, by UID.
#[derive(Default)]
pub(super) struct Generations(HashMap<String, BTreeMap<i64, ReplicaBounds>>);

impl Generations {
    /// Records a change.
    pub(super) fn record(&mut self, change: &Change) {
        let uid = &change.object().metadata.uid;
        match &change.after {
            None => drop(self.0.remove(uid)),
            Some(after) => {
                let by_generation = self.0.entry(uid.clone()).or_default();
                by_generation.insert(after.metadata.generation, ReplicaBounds::from_object(after));
                // Generations before the observed one no longer apply.
                *by_generation = by_generation.split_off(&after.status.observed_generation);
            }
        }
    }

    /// Returns the bounds of every generation that the object's controller may be acting on.
    pub(super) fn bounds(&self, object: &Object) -> impl Iterator<Item = ReplicaBounds> {
        self.0.get(&object.metadata.uid).into_iter().flat_map(|by_generation| by_generation.values().copied())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn percentages_are_rounded_as_upstream_does() {
        for (value, whole, up, down) in [(json!("25%"), 3, 1, 0), (json!("50%"), 4, 2, 2), (json!(2), 9, 2, 2)] {
            assert_eq!(
                (resolve_int_or_percent(&value, whole, 99), resolve_int_or_percent(&value, whole, 0)),
                (up, down),
                "{value} of {whole}"
            );
        }
    }
}
