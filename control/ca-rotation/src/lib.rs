//! Rotation of the CA and the service account key (ADR 30).
//!
//! The store holds the stage, which only a request advances. Each node saves what the stage requires, restarts, and
//! reports that it runs with it.

mod clients;
mod dependents;
mod keys;
mod progress;
mod record;
mod routes;
mod trust;

use std::sync::Arc;

use corten_admin_api::problem::Problem;
use corten_admin_api::routes::CA_ROTATION;
use corten_health::{Health, HealthSource};
use corten_jobs::RunsOn;
use corten_server::ServerContext;
use corten_store::{Format, Snapshot};
use corten_why::Facts;

pub use keys::{check_keys, is_repaired, repair_record, save_keys};
pub use record::{KEY, unfinished};
pub use trust::node_trust;

/// Adds the route, and starts to record the users of the old keys.
pub fn start(cx: &Arc<ServerContext>, health: &Health) {
    cx.serve(CA_ROTATION, cx, routes::handle);
    cx.jobs.add("key-users", RunsOn::Each, clients::Recorder::new(cx));
    health.add_source(Arc::new(Unfinished));
}

/// Describes the records of this crate.
#[must_use]
pub fn formats() -> Vec<Format> {
    vec![record::ROTATION.format(), clients::CLIENTS.format()]
}

struct Unfinished;

impl HealthSource for Unfinished {
    fn add_facts(&self, snapshot: &Snapshot, facts: &mut Facts) {
        facts.ca_rotation = unfinished(snapshot).ok().flatten();
    }

    fn problem(&self, snapshot: &Snapshot) -> Option<Problem> {
        unfinished(snapshot).err().map(corten_health::unreadable)
    }
}
