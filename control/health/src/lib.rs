//! Cluster health data that is not in API objects, for `why`, alerts and metrics.

mod client_certificates;
mod follow;
mod health;
mod heartbeats;
mod metrics;
mod own;
mod route;

use std::sync::Arc;

use corten_server::ServerContext;
use corten_store::{Backup, Format};

use client_certificates::CERTIFICATES;
pub use health::{Health, HealthSource};
pub use metrics::gauge;
pub use own::unreadable;

/// Starts to observe, and adds the route and the metrics. `fallback` reads through another server if necessary.
pub fn start(cx: &Arc<ServerContext>, fallback: kube::Client) -> anyhow::Result<Arc<Health>> {
    let (api, health) = (cx.api()?, Arc::new(Health::new(cx, fallback)));
    let measured = Arc::clone(&health);
    api.add_metrics(move |out| metrics::collect(&measured, out));
    route::serve(&health);
    cx.tasks.spawn_until_stopped("health", follow::run(Arc::clone(&health)));
    let record = client_certificates::record(cx.store.clone(), api.certificate_uses());
    cx.tasks.spawn_until_stopped("client-certificates", record);
    Ok(health)
}

/// Prepares a snapshot for a restore: its clients may have replaced their certificates since.
pub fn reset(snapshot: &mut Backup) {
    snapshot.delete(&CERTIFICATES.key().to_owned().into());
}

/// Describes the records of this crate.
#[must_use]
pub fn formats() -> Vec<Format> {
    vec![CERTIFICATES.format()]
}
