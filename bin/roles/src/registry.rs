//! Serves the image registry on the API server's port, with the cluster's users and RBAC.

use std::sync::Arc;

use corten_admin_api::routes;
use corten_apiserver::{Body, Caller, Extension, Incoming, Server};
use corten_base::Tasks;
use corten_registry::{Limits, Registry, User, Verb};
use corten_store::Store;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::image_users::{self, StoredWorkloads};
use crate::{ControlPlaneConfig, disk_reserve, repositories};

/// The resource that RBAC rules name. The API does not serve it.
const GROUP: &str = "registry.corten.dev";
const RESOURCE: &str = "repositories";

/// The names by which nodes recognize images of the cluster's registry.
#[derive(Serialize, Deserialize)]
pub(crate) struct RegistryNames {
    /// `HOST:PORT` pairs.
    pub(crate) names: Vec<String>,
}

/// Adds the registry to a server. `hosts` are the names and addresses in the server's certificate.
pub(crate) fn start(
    server: &Arc<Server>,
    store: &Store,
    config: &ControlPlaneConfig,
    hosts: Vec<String>,
    tasks: &Tasks,
) -> anyhow::Result<()> {
    let (port, weak) = (config.node().api_port, Arc::downgrade(server));
    let with_port = move |host: String| match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    };
    server.add_document(routes::REGISTRY, move |path| {
        let others = weak.upgrade()?.servers().into_iter().map(|address| address.to_string());
        let names = hosts.iter().cloned().chain(others.filter(|other| !hosts.contains(other))).map(with_port);
        path.is_empty().then(|| serde_json::json!(RegistryNames { names: names.collect() }))
    });
    let reserve = disk_reserve::for_pushes(config.options().node_settings()?.eviction);
    let retention = Some(config.options().registry_retention).filter(|time| !time.is_zero());
    let limits = Limits { reserve, retention, ..Limits::default() };
    let workloads = Arc::new(StoredWorkloads(store.clone()));
    let registry = Arc::new(Registry::start(
        config.paths().images_dir(),
        limits,
        workloads,
        config.random.clone(),
        tasks.cancelled(),
    ));
    image_users::serve(server, store.clone());
    repositories::serve(server, Arc::clone(&registry), config.node().name.clone());
    server.add_extension("/v2", Arc::new(RegistryExtension(registry)));
    Ok(())
}

struct RegistryExtension(Arc<Registry>);

impl Extension for RegistryExtension {
    fn handle(&self, caller: Option<Caller>, request: http::Request<Incoming>) -> BoxFuture<'_, http::Response<Body>> {
        self.0.handle(caller.map(|caller| Box::new(ClusterUser(caller)) as Box<dyn User>), request)
    }
}

pub(crate) struct ClusterUser(pub(crate) Caller);

impl User for ClusterUser {
    fn name(&self) -> &str {
        self.0.name()
    }

    /// An editor can create any number of service accounts, so those of a namespace count as one.
    fn tenant(&self) -> &str {
        match self.name().rsplit_once(':') {
            Some((namespace, _)) if namespace.starts_with("system:serviceaccount:") => namespace,
            _ => self.name(),
        }
    }

    fn authorize(&self, verb: Verb, repository: &str) -> Result<(), String> {
        let (namespace, name) = repository.split_once('/').unwrap_or((repository, ""));
        let verb = match verb {
            Verb::Pull => "get",
            Verb::List => "list",
            Verb::Push => "create",
            Verb::Delete => "delete",
        };
        self.0.authorize(verb, GROUP, RESOURCE, namespace, name)
    }
}
