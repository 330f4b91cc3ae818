//! Decides when each part of the cluster is diagnosed. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_why::Subject;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The time between two diagnoses of a scope that keeps changing: twenty times their duration, within these bounds.
const MIN_INTERVAL: Duration = Duration::from_secs(5);
const MAX_INTERVAL: Duration = Duration::from_secs(20);
/// Rules allow an object some time, so a change is examined once more.
const FOLLOW_UP: Duration = Duration::from_secs(35);
/// Diagnoses at a time, besides that of the machines.
const CONCURRENCY: usize = 2;
/// The resources whose changes decide no finding, or show in other objects.
const IGNORED: [&str; 6] = ["leases", "configmaps", "secrets", "endpointslices", "dashboard", "claims"];

/// A part of the cluster that is diagnosed on its own.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum Scope {
    /// The nodes and the cluster itself.
    Machines,
    /// The other objects without a namespace.
    Global,
    /// One namespace.
    Namespace(String),
}

impl Scope {
    /// Returns the scope that a change of this key of the store concerns.
    pub fn of_key(key: &str, is_namespace: impl Fn(&str) -> bool) -> Option<Self> {
        let (resource, rest) = key.strip_prefix("/registry/")?.split_once('/')?;
        match resource {
            "minions" | "masterleases" | "corten" | "corten-alerts" => Some(Self::Machines),
            "namespaces" => Some(Self::Namespace(rest.to_owned())),
            _ if IGNORED.contains(&resource) || resource.starts_with("corten-") => None,
            _ => Some(match rest.rsplit('/').nth(1).filter(|name| is_namespace(name)) {
                Some(name) => Self::Namespace(name.to_owned()),
                None => Self::Global,
            }),
        }
    }

    /// Returns what to diagnose.
    #[must_use]
    pub fn subject(&self) -> Subject {
        match self {
            Self::Machines => Subject::Machines,
            Self::Global => Subject::Global,
            Self::Namespace(name) => Subject::All { namespace: Some(name.clone()) },
        }
    }
}

/// The next diagnosis of each scope.
#[derive(Default)]
pub struct Schedule(BTreeMap<Scope, Slot>);

struct Slot {
    earliest: Instant,
    /// When it is due without a change.
    latest: Instant,
    has_changed: bool,
    /// The start of the running diagnosis, and whether a change caused it.
    running: Option<(Instant, bool)>,
}

impl Slot {
    fn due(&self) -> Instant {
        if self.has_changed { self.earliest } else { self.latest.max(self.earliest) }
    }
}

impl Schedule {
    /// Records a change.
    pub fn touch(&mut self, scope: Scope, now: Instant) {
        let slot = Slot { earliest: now, latest: now, has_changed: true, running: None };
        self.0.entry(scope).or_insert(slot).has_changed = true;
    }

    /// Returns the scope that has waited longest, if one may start. Busy namespaces never delay the machines.
    pub fn start(&mut self, now: Instant) -> Option<Scope> {
        let running =
            self.0.iter().filter(|(scope, slot)| **scope != Scope::Machines && slot.running.is_some()).count();
        let due = self.0.iter_mut().filter(|(scope, slot)| {
            slot.running.is_none() && slot.due() <= now && (running < CONCURRENCY || **scope == Scope::Machines)
        });
        let (scope, slot) = due.min_by_key(|(_, slot)| slot.due())?;
        slot.running = Some((now, std::mem::take(&mut slot.has_changed)));
        Some(scope.clone())
    }

    /// Records the end of a diagnosis. The next one is due after `interval`; `None` forgets a deleted namespace.
    pub fn finish(&mut self, scope: &Scope, interval: Option<Duration>, now: Instant) {
        let Some(slot) = self.0.get_mut(scope) else { return };
        let Some((start, had_changed)) = slot.running.take() else { return };
        // The diagnosis of the machines is slow when it waits for a dead one, which costs nothing.
        let cost = if *scope == Scope::Machines { Duration::ZERO } else { now - start };
        slot.earliest = start + (cost * 20).clamp(MIN_INTERVAL, MAX_INTERVAL);
        match interval {
            Some(interval) => slot.latest = now + if had_changed { interval.min(FOLLOW_UP) } else { interval },
            None if slot.has_changed => {}
            None => drop(self.0.remove(scope)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shop() -> Scope {
        Scope::Namespace("shop".to_owned())
    }

    #[test]
    fn a_change_concerns_only_its_scope() {
        for (key, expected) in [
            ("pods/shop/web", Some(shop())),
            ("services/specs/shop/web", Some(shop())),
            ("example.com/widgets/shop/a", Some(shop())),
            ("namespaces/shop", Some(shop())),
            ("example.com/issuers/shop", Some(Scope::Global)),
            ("minions/shop", Some(Scope::Machines)),
            ("leases/shop/operator", None),
        ] {
            assert_eq!(Scope::of_key(&format!("/registry/{key}"), |name| name == "shop"), expected, "{key}");
        }
    }

    #[test]
    fn changes_are_coalesced_and_followed_up() {
        let start = Instant::now();
        let mut schedule = Schedule::default();
        let mut times = Vec::new();
        for second in 0..700 {
            let now = start + Duration::from_secs(second);
            if second < 8 {
                schedule.touch(shop(), now);
            }
            if let Some(scope) = schedule.start(now) {
                times.push(second);
                schedule.finish(&scope, Some(Duration::from_secs(600)), now);
            }
        }
        assert_eq!(times, [0, 5, 10, 45, 645]);
    }

    #[test]
    fn slow_namespaces_do_not_delay_the_machines() {
        let now = Instant::now();
        let mut schedule = Schedule::default();
        (0..5).for_each(|number| schedule.touch(Scope::Namespace(number.to_string()), now));
        assert_eq!(std::iter::from_fn(|| schedule.start(now)).count(), CONCURRENCY);
        schedule.touch(Scope::Machines, now);
        assert_eq!(schedule.start(now), Some(Scope::Machines));
    }
}
