//! The state of each alert. Pure. The store holds it, so that the next leader continues where this one stops.

mod deliveries;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use corten_admin_api::alerts::{Alert, State};
use corten_base::Timestamp;
use corten_why::{Cause, Report};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Scope;
use crate::group::{self, Observation, Observations, Relation};
use crate::message::{one_line, place};

/// How long a finding must last.
const HOLD: Duration = Duration::from_mins(1);
/// How long it must be absent to end: before it was sent, and after.
const MAX_GAP: Duration = Duration::from_secs(10);
const RESOLVE_AFTER: Duration = Duration::from_secs(20);
/// A consequence may be seen this much earlier than the failure, and one that follows at once this much later.
const LEAD: Duration = Duration::from_secs(15);
const AFTERMATH: Duration = Duration::from_mins(2);
/// The limits of open alerts: of one namespace, of all namespaces, and of the machines.
const MAX_PER_NAMESPACE: usize = 40;
const MAX_NAMESPACED: usize = 120;
const MAX_MACHINES: usize = 60;
const MAX_AFFECTED: usize = 8;

/// The alerts, and the state of their deliveries. Later releases only add fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Ledger {
    /// Oldest first.
    entries: Vec<Entry>,
    /// By target, why its last delivery failed.
    failures: BTreeMap<String, String>,
    /// The number of findings beyond the limits.
    pub omitted: usize,
    #[serde(skip)]
    latest: BTreeMap<Scope, Latest>,
}

/// A summary of the last report of a scope that has findings.
#[derive(Clone, Debug, PartialEq)]
struct Latest {
    affected: BTreeMap<String, BTreeSet<String>>,
    omitted: usize,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Entry {
    alert: Alert,
    scope: Scope,
    relation: Relation,
    /// When it fires, if it lasts.
    due: Timestamp,
    absent_since: Option<Timestamp>,
    /// The ID of the alert that stands for it.
    parent: Option<String>,
    /// By target, the last state that it has received.
    sent: BTreeMap<String, State>,
}

impl Entry {
    fn is_open(&self) -> bool {
        self.alert.state != State::Resolved
    }

    fn is_machine_failure(&self) -> bool {
        self.is_open() && matches!(self.relation, Relation::Down | Relation::Degraded)
    }
}

impl Ledger {
    /// Returns the alerts, oldest first.
    pub fn alerts(&self) -> impl Iterator<Item = &Alert> {
        self.entries.iter().map(|entry| &entry.alert)
    }

    /// Returns the scopes that have alerts.
    pub fn scopes(&self) -> impl Iterator<Item = &Scope> {
        self.entries.iter().map(|entry| &entry.scope)
    }

    /// Prepares a stored ledger for use. It may be old, from another clock, or from other options.
    pub fn resume(&mut self, includes_logs: bool, now: Timestamp) {
        for entry in &mut self.entries {
            entry.due = entry.due.clamp(now + MAX_GAP, now + HOLD);
            entry.absent_since = None;
            entry.alert.evidence.retain(|line| includes_logs || !line.starts_with("log:"));
        }
    }

    /// Takes a diagnosis. Returns the time after which the scope needs another, even if nothing changes.
    pub fn observe(&mut self, scope: &Scope, report: &Report, includes_logs: bool, now: Timestamp) -> Duration {
        let mut found = group::observe(scope, report, includes_logs, now);
        found.causes.extend(report.lacks_objects.then(|| group::unknown(scope, &report.incomplete, now)));
        if !report.lacks_objects {
            self.end_absent(scope, &found, report.incomplete.is_empty(), now);
        }
        let omitted = found.causes.into_iter().map(|cause| self.record(scope, cause, now)).filter(|fits| !fits).count();
        found.affected.retain(|id, _| self.alerts().any(|alert| alert.id == *id));
        self.latest.insert(scope.clone(), Latest { affected: found.affected, omitted });
        self.latest.retain(|_, latest| latest.omitted > 0 || !latest.affected.is_empty());
        self.omitted = self.latest.values().map(|latest| latest.omitted).sum();
        self.list_affected();

        let open = || self.entries.iter().filter(|entry| entry.scope == *scope && entry.is_open());
        Duration::from_secs(match () {
            () if open().any(|entry| entry.alert.state == State::Pending || entry.absent_since.is_some()) => 0,
            // A server that falls behind changes no object.
            () if report.is_progressing || *scope == Scope::Machines => 20,
            () if !report.items.is_empty() || open().next().is_some() => 60,
            () => 600,
        })
    }

    fn end_absent(&mut self, scope: &Scope, found: &Observations, is_complete: bool, now: Timestamp) {
        self.entries.retain_mut(|entry| {
            let is_firing = entry.alert.state == State::Firing;
            // The failure of a machine hides its lesser problems, and does not solve them.
            let keeps = |it: &Observation| {
                let is_worse = it.relation == Relation::Down
                    || it.relation == Relation::Degraded && entry.relation != Relation::Down;
                it.alert.id == entry.alert.id || is_firing && is_worse && it.alert.object == entry.alert.object
            };
            if entry.scope != *scope || !entry.is_open() {
                return true;
            }
            // Only the deepest cause is reported, and only a node knows the open ports.
            let may_be_hidden = found.dependents.contains(&entry.alert.object)
                || !is_complete && entry.alert.cause == format!("{:?}", Cause::WrongTargetPort);
            if found.causes.iter().any(keeps) || is_firing && may_be_hidden {
                entry.absent_since = None;
                return true;
            }
            let since = *entry.absent_since.get_or_insert(now);
            if is_firing && now >= since + RESOLVE_AFTER {
                entry.alert.state = State::Resolved;
                entry.alert.until = Some(since);
            }
            is_firing || now < since + MAX_GAP
        });
    }

    /// Returns false if a limit leaves no room for it.
    fn record(&mut self, scope: &Scope, mut found: Observation, now: Timestamp) -> bool {
        let Some(index) = self.entries.iter().position(|entry| entry.is_open() && entry.alert.id == found.alert.id)
        else {
            return self.add(scope, found);
        };
        // A container with a cause of its own also crashes or is unready in between, which must not group it again.
        let known = &mut self.entries[index].relation;
        if (*known, found.relation) == (Relation::Independent, Relation::FollowsAtOnce) {
            found.relation = Relation::Independent;
        }
        *known = found.relation;
        let parent = self.parent(&found, self.entries[index].alert.since);
        let entry = &mut self.entries[index];
        match (entry.alert.state, parent) {
            (State::Firing, _) => {}
            (_, Some(parent)) => {
                entry.alert.state = State::Grouped;
                entry.parent = Some(parent);
            }
            // The machine is back, and this gets its time to recover.
            (State::Grouped, None) => {
                entry.alert.state = State::Pending;
                entry.parent = None;
                entry.due = now + HOLD;
            }
            (_, None) if now >= entry.due => {
                entry.alert = Alert { state: State::Firing, since: entry.alert.since, ..found.alert };
            }
            (_, None) => {}
        }
        true
    }

    fn add(&mut self, scope: &Scope, Observation { alert, relation, .. }: Observation) -> bool {
        let open = || self.entries.iter().filter(|entry| entry.is_open());
        let own = open().filter(|entry| entry.scope == *scope).count();
        let namespaced = open().filter(|entry| matches!(entry.scope, Scope::Namespace(_))).count();
        // Half of each limit is reserved: for errors, a namespace's first ones, and the failures of machines.
        let fits = |count: usize, limit: usize, is_urgent: bool| count < if is_urgent { limit } else { limit / 2 };
        let is_error = alert.severity == "error";
        let errors = open().filter(|entry| entry.scope == *scope && entry.alert.severity == "error").count();
        let has_room = match scope {
            Scope::Namespace(_) => {
                fits(own, MAX_PER_NAMESPACE, is_error) && fits(namespaced, MAX_NAMESPACED, is_error && errors < 3)
            }
            Scope::Global => fits(own, MAX_PER_NAMESPACE, is_error),
            Scope::Machines => fits(own, MAX_MACHINES, matches!(relation, Relation::Down | Relation::Degraded)),
        };
        self.entries.extend(has_room.then(|| Entry {
            due: alert.since + HOLD,
            // The details are taken when it fires.
            alert: Alert { evidence: Vec::new(), next_step: String::new(), ..alert },
            scope: scope.clone(),
            relation,
            absent_since: None,
            parent: None,
            sent: BTreeMap::new(),
        }));
        has_room
    }

    /// Returns the ID of the failure of a machine that explains a problem.
    fn parent(&self, found: &Observation, since: Timestamp) -> Option<String> {
        let explains = |failure: &&Entry| {
            let start = failure.alert.since;
            let had_worked = since >= start - LEAD && found.created.is_some_and(|created| created < start - 2 * LEAD);
            let is_prompt = since <= start + AFTERMATH;
            match found.relation {
                Relation::Down | Relation::Degraded => false,
                _ if found.alert.object == failure.alert.object => since >= start - LEAD && is_prompt,
                Relation::Follows => had_worked,
                Relation::FollowsAtOnce => had_worked && is_prompt,
                Relation::Independent => false,
            }
        };
        self.entries
            .iter()
            .filter(|entry| entry.is_machine_failure())
            .rfind(explains)
            .map(|entry| entry.alert.id.clone())
    }

    fn list_affected(&mut self) {
        let list = |id: &String| {
            let children = self.entries.iter().filter(|entry| entry.parent.as_ref() == Some(id));
            let children = children
                .map(|Entry { alert, .. }| format!("{}: {}", place(&alert.object, &alert.namespace), alert.cause));
            let direct = self.latest.values().filter_map(|latest| latest.affected.get(id)).flatten().cloned();
            let mut all = children.chain(direct);
            let mut names: Vec<String> = all.by_ref().take(MAX_AFFECTED).map(|name| one_line(&name, 120)).collect();
            names.extend(Some(all.count()).filter(|count| *count > 0).map(|count| format!("and {count} more")));
            names
        };
        let lists: Vec<Vec<String>> = self.alerts().map(|alert| list(&alert.id)).collect();
        for (entry, names) in self.entries.iter_mut().zip(lists).filter(|(entry, _)| entry.alert.state == State::Firing)
        {
            entry.alert.affected = names;
        }
    }
}
