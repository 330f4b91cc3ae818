//! The cluster's images: the registry on the API server's port, and the copies of built and imported images.

mod copies;
mod isolation;
mod names;
mod registry;
mod repositories;
mod resolve;
mod servers;
mod user;
mod workloads;

use std::sync::Arc;

use corten_admin_api::images::RegistryNames;
use corten_admin_api::routes;
use corten_base::Random;
use corten_health::Health;
use corten_image::DiskReserve;
use corten_jobs::RunsOn;
use corten_registry::{Cluster, Limits, Registry};
use corten_server::ServerContext;
use corten_store::Format;

pub use names::Names;
pub use registry::ClusterRegistry;
pub use user::ClusterUser;

/// Adds the registry and the routes, and starts the jobs. Pushes leave `reserve` free.
pub fn start(
    cx: &Arc<ServerContext>,
    health: &Health,
    reserve: DiskReserve,
    random: Random,
) -> anyhow::Result<ClusterRegistry> {
    let (api, options, names) = (cx.api()?, &cx.started().options, Arc::new(Names::new(cx)));
    let shared = Arc::clone(&names);
    api.add_document(routes::REGISTRY, move |path| {
        path.is_empty().then(|| serde_json::json!(RegistryNames { names: shared.all() }))
    });
    let retention = Some(options.registry_retention).filter(|time| !time.is_zero());
    let servers = Arc::new(servers::OtherServers(Arc::clone(&cx.peers)));
    let registry = Arc::new(Registry::start(
        names.images_dir.clone(),
        Limits { reserve, retention, ..Limits::default() },
        Arc::new(workloads::StoredWorkloads(cx.store.clone())),
        Some(Cluster {
            name: cx.name().to_owned(),
            store: cx.store.clone(),
            servers,
            jobs: cx.jobs.clone(),
            copies: options.image_copies.into(),
        }),
        random,
        cx.tasks.cancelled(),
    ));
    cx.jobs.add("registry-names", RunsOn::Each, names::Recorder::new(&names, &registry));
    cx.serve(routes::IMAGE_USERS, &names, workloads::handle);
    let running = ClusterRegistry { cx: Arc::clone(cx), registry, names };
    cx.serve(routes::REPOSITORIES, &Arc::new(running.clone()), repositories::handle);
    api.set_image_policy(Box::new(running.clone()));
    copies::start(cx, health, &running.names)?;
    api.add_extension("/v2", Arc::new(running.clone()));
    Ok(running)
}

/// Describes the records of this crate.
#[must_use]
pub fn formats() -> Vec<Format> {
    vec![names::HOSTS.format(), copies::INVENTORIES.format(), copies::NAMES.format()]
}
