//! Keeps the images that workloads name on several nodes: built and imported ones, and pushed ones if there are too few
//! servers.
//!
//! Each node reports its inventory to the store. Every server derives the same plan from the inventories, and streams
//! each node its part.

mod plan;
mod planner;
mod records;
mod routes;

use std::sync::Arc;

use corten_admin_api::routes::{IMAGE_COPIES, IMAGE_HOLDERS};
use corten_base::metrics::Exposition;
use corten_health::{Health, HealthSource, gauge};
use corten_jobs::RunsOn;
use corten_server::ServerContext;
use corten_store::Snapshot;
use corten_why::Facts;
use tokio::sync::{Mutex, watch};

use crate::names::Names;
use planner::Assignments;
pub(crate) use records::{INVENTORIES, NAMES};

/// The shared state of the routes and the planner.
struct Copies {
    cx: Arc<ServerContext>,
    registry: Arc<Names>,
    assignments: watch::Sender<Assignments>,
    /// One report at a time, because one with a new import parses all inventories.
    recording: Mutex<()>,
}

/// Adds the routes, and starts to plan.
pub(crate) fn start(cx: &Arc<ServerContext>, health: &Health, registry: &Arc<Names>) -> anyhow::Result<()> {
    let (assignments, recording) = Default::default();
    let copies = Arc::new(Copies { cx: Arc::clone(cx), registry: Arc::clone(registry), assignments, recording });
    cx.serve(IMAGE_COPIES, &copies, routes::copies);
    cx.serve(IMAGE_HOLDERS, &copies, routes::holders);
    routes::warn_of_last_copies(&*cx.api()?, Arc::clone(&copies));
    health.add_source(Arc::clone(&copies) as _);
    cx.jobs.add("image-copies", RunsOn::Each, planner::Planner::new(copies));
    Ok(())
}

impl HealthSource for Copies {
    fn add_facts(&self, snapshot: &Snapshot, facts: &mut Facts) {
        facts.single_images = records::single_copies(snapshot);
    }

    fn add_metrics(&self, snapshot: &Snapshot, out: &mut Exposition) {
        let single = records::single_copies(snapshot).len();
        gauge(out, "corten_images_with_one_copy", "Built and imported images in use that only one node has.", single);
    }
}
