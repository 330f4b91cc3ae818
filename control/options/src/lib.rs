//! Keeps the servers in line with the cluster's options and keys.

mod agreement;
mod dual_stack;
mod guard;
mod overlay;
mod reconcile;
mod routes;
mod state;
mod versions;

use std::sync::Arc;

use corten_jobs::RunsOn;
use corten_server::ServerContext;

use state::ClusterOptions;
pub use state::Components;

/// Adds the routes and the admission check, and starts to reconcile.
pub fn start(cx: &Arc<ServerContext>, components: Components) -> anyhow::Result<()> {
    let options = Arc::new(ClusterOptions { cx: Arc::clone(cx), components });
    guard::install(&*cx.api()?, Arc::clone(&options));
    routes::serve(&options);
    cx.jobs.add("options", RunsOn::Each, reconcile::Reconciler::new(options));
    Ok(())
}
