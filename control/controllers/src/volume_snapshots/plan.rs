//! Combines the plans of all snapshots, contents and schedules. Pure.

use std::collections::BTreeMap;

use corten_api::json::is_terminating;
use corten_api::local_volume::{self, DRIVER, MAX_SNAPSHOTS, Request};
use corten_base::Timestamp;
use corten_client::Key;

use super::api::{Change, Kind, Write};
use super::view::View;
use super::{contents, schedule, snapshots};

pub(super) type Requests = BTreeMap<String, Request>;

#[derive(Default)]
pub(super) struct Plan {
    pub(super) writes: Vec<Write>,
    /// The new requests of the volumes whose requests change.
    pub(super) requests: BTreeMap<String, Requests>,
    /// Why the schedules of claims have no effect.
    pub(super) warnings: BTreeMap<Key, String>,
    /// When the next scheduled snapshot is due.
    pub(super) next: Option<Timestamp>,
}

impl Plan {
    /// Returns the part that finishes deletions, which is all that a disabled controller does.
    pub(super) fn only_deletions(mut self, view: &View<'_>) -> Self {
        self.writes.retain(|Write { kind, key, change, .. }| {
            matches!((kind, change), (Kind::Content, Change::Delete))
                || view.get(*kind, &key.namespace, &key.name).is_some_and(is_terminating)
        });
        Self { writes: self.writes, requests: self.requests, ..Self::default() }
    }
}

pub(super) fn plan(view: &View<'_>) -> Plan {
    let mut plan = Plan::default();
    plan.writes.extend(view.all(Kind::Snapshot).filter_map(|snapshot| snapshots::plan(view, snapshot)));
    let mut wanted: BTreeMap<String, Requests> = BTreeMap::new();
    for content in view.all(Kind::Content).filter(|content| content["spec"]["driver"] == DRIVER) {
        let contents::Plan { volume, name, request, write } = contents::plan(view, content);
        plan.writes.extend(write);
        wanted.entry(volume).or_default().extend(request.map(|request| (name, request)));
    }
    for (name, volume) in view.volumes.iter().filter(|(_, volume)| local_volume::is_image(volume)) {
        let mut requests = Vec::from_iter(wanted.remove(name).unwrap_or_default());
        // Deletions make room for the others.
        requests.sort_by_key(|(_, request)| *request == Request::Create);
        let requests: Requests = requests.into_iter().take(MAX_SNAPSHOTS).collect();
        if requests != local_volume::requests(volume) {
            plan.requests.insert(name.clone(), requests);
        }
    }
    for (key, claim) in &view.claims {
        match schedule::plan(view, claim) {
            Ok(scheduled) => {
                plan.writes.extend(scheduled.writes);
                plan.next = plan.next.into_iter().chain(scheduled.next).min();
            }
            Err(why) => drop(plan.warnings.insert(key.clone(), why)),
        }
    }
    plan
}
