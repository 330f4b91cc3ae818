//! Upgrades and reboots, one node at a time (ADR 31).

mod access;
mod files;
mod machines;
mod plan;
mod reboots;
mod routes;

use std::sync::Arc;

use corten_admin_api::routes::{NODE_MAINTENANCE, REBOOTS, UPGRADE};
use corten_health::Health;
use corten_jobs::RunsOn;
use corten_server::ServerContext;
use corten_snapshots::Snapshots;
use corten_store::{Format, StoreError};

use access::Maintenance;
pub use files::DIRECTORY as RELEASE_FILES;
use plan::{MAINTENANCE, Record};

/// Adds the routes, and starts the jobs.
pub fn start(cx: &Arc<ServerContext>, health: &Arc<Health>, snapshots: Arc<Snapshots>) {
    let maintenance = Arc::new(Maintenance::new(cx, health, snapshots));
    cx.serve(UPGRADE, &maintenance, routes::upgrade::handle);
    cx.serve(REBOOTS, &maintenance, routes::reboots::handle);
    cx.serve(NODE_MAINTENANCE, &maintenance, routes::node::handle);
    health.add_source(Arc::clone(&maintenance) as _);
    cx.jobs.add("release-files", RunsOn::Each, files::Keeper(Arc::clone(&maintenance.files), maintenance.changes()));
    cx.jobs.add("reboots", RunsOn::Leader, reboots::Driver { changes: maintenance.changes(), maintenance });
}

/// Whether an upgrade or a reboot has stopped another node than this server, or is about to.
pub fn is_restarting_another(cx: &ServerContext) -> Result<bool, StoreError> {
    let record = Record::read(&cx.store.snapshot(), cx.store.epoch())?;
    Ok(record.restarting(cx.clock.now()).is_some_and(|node| node != cx.name()))
}

/// Describes the records of this crate.
#[must_use]
pub fn formats() -> Vec<Format> {
    vec![MAINTENANCE.format()]
}
