//! A server's snapshots and scheduled backups.

mod backups;
mod problems;
mod routes;
mod snapshots;

use std::sync::Arc;

use corten_health::Health;
use corten_jobs::RunsOn;
use corten_server::{ClusterFiles, ServerContext};

pub use snapshots::Snapshots;

/// Adds the routes, and starts both schedules. `files` go into every snapshot.
pub fn start(
    cx: &Arc<ServerContext>,
    health: &Health,
    files: anyhow::Result<ClusterFiles>,
) -> anyhow::Result<Arc<Snapshots>> {
    let snapshots = Arc::new(Snapshots::new(cx, files));
    routes::serve(&snapshots);
    health.add_source(Arc::clone(&snapshots) as _);
    health.add_source(Arc::new(problems::Backups { cx: Arc::clone(cx), scheduled_since: Default::default() }));
    cx.jobs.add("snapshots", RunsOn::Each, snapshots::Scheduled { snapshots: Arc::clone(&snapshots), backup: None });
    // Only some servers may have the repository, so each looks for it.
    cx.jobs.add("backups", RunsOn::Each, backups::Schedule::new(cx)?);
    Ok(snapshots)
}
