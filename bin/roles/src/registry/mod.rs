//! Serves the image registry on the API server's port, with the cluster's users and RBAC.

mod isolation;
mod names;
pub(crate) mod resolve;
mod servers;

use std::sync::Arc;

use corten_admin_api::routes;
use corten_apiserver::{Body, Caller, Extension, Incoming, Server};
use corten_base::Tasks;
use corten_pki::Pki;
use corten_registry::{Cluster, Limits, Registry, User, Verb};
use corten_store::Store;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::image_users::{self, StoredWorkloads};
use crate::{ControlPlaneConfig, disk_reserve, repositories};
pub(crate) use names::Names;
pub(crate) use servers::OtherServers;

/// The resource that RBAC rules name. The API does not serve it.
const GROUP: &str = "registry.corten.dev";
const RESOURCE: &str = "repositories";

/// The names by which nodes recognize images of the cluster's registry.
#[derive(Serialize, Deserialize)]
pub(crate) struct RegistryNames {
    /// `HOST:PORT` pairs.
    pub(crate) names: Vec<String>,
}

/// Adds the registry to a server, and returns its names.
pub(crate) fn start(
    server: &Arc<Server>,
    store: &Store,
    config: &ControlPlaneConfig,
    pki: &Pki,
    tasks: &Tasks,
) -> anyhow::Result<Arc<Names>> {
    let name = config.node().name.clone();
    let names = Arc::new(Names {
        store: store.clone(),
        server: name.clone(),
        hosts: pki.apiserver_hosts(),
        port: config.node().api_port,
        images_dir: config.paths().images_dir(),
    });
    let shared = Arc::clone(&names);
    server.add_document(routes::REGISTRY, move |path| {
        path.is_empty().then(|| serde_json::json!(RegistryNames { names: shared.all() }))
    });
    let reserve = disk_reserve::for_pushes(config.options().node_settings()?.eviction);
    let retention = Some(config.options().registry_retention).filter(|time| !time.is_zero());
    let limits = Limits { reserve, retention, ..Limits::default() };
    let workloads = Arc::new(StoredWorkloads(store.clone()));
    let servers = Arc::new(OtherServers::new(store, pki)?);
    let copies = config.options().image_copies.into();
    let registry = Arc::new(Registry::start(
        config.paths().images_dir(),
        limits,
        workloads,
        Some(Cluster { name: name.clone(), store: store.clone(), servers, copies }),
        config.random.clone(),
        tasks.cancelled(),
    ));
    let record = Arc::clone(&names).record_once_used(Arc::clone(&registry));
    tokio::spawn(tasks.cancelled().run_until_cancelled_owned(Box::pin(record)));
    image_users::serve(server, store.clone(), Arc::clone(&names));
    repositories::serve(server, Arc::clone(&registry), Arc::clone(&names), name);
    crate::builds::serve(server, Arc::clone(&registry), Arc::clone(&names));
    server.set_image_policy(Box::new(isolation::Isolation {
        live: config.live.clone(),
        server: Arc::downgrade(server),
        names: Arc::clone(&names),
        registry: Arc::clone(&registry),
    }));
    server.add_extension("/v2", Arc::new(RegistryExtension { registry, names: Arc::clone(&names) }));
    Ok(names)
}

/// Returns a repository's namespace, and its name there.
fn split(repository: &str) -> (&str, &str) {
    repository.split_once('/').unwrap_or((repository, ""))
}

struct RegistryExtension {
    registry: Arc<Registry>,
    names: Arc<Names>,
}

impl Extension for RegistryExtension {
    fn handle(&self, caller: Option<Caller>, request: http::Request<Incoming>) -> BoxFuture<'_, http::Response<Body>> {
        self.registry
            .handle(caller.map(|caller| Box::new(ClusterUser::new(caller, &self.names)) as Box<dyn User>), request)
    }
}

pub(crate) struct ClusterUser {
    caller: Caller,
    store: Store,
}

impl ClusterUser {
    pub(crate) fn new(caller: Caller, names: &Names) -> Self {
        Self { caller, store: names.store.clone() }
    }
}

impl User for ClusterUser {
    fn name(&self) -> &str {
        self.caller.name()
    }

    /// An editor can create any number of service accounts, so those of a namespace count as one.
    fn tenant(&self) -> &str {
        match self.name().rsplit_once(':') {
            Some((namespace, _)) if namespace.starts_with("system:serviceaccount:") => namespace,
            _ => self.name(),
        }
    }

    fn authorize(&self, verb: Verb, repository: &str) -> Result<(), String> {
        let (namespace, name) = split(repository);
        let verb = match verb {
            Verb::Pull => "get",
            Verb::List => "list",
            Verb::Push => "create",
            Verb::Delete => "delete",
        };
        self.caller.authorize(verb, GROUP, RESOURCE, namespace, name)
    }

    fn owners(&self, repository: &str) -> Option<Vec<String>> {
        Some(isolation::owners(&self.store.snapshot(), split(repository).0))
    }

    /// A cluster-wide permission also applied to the deleted namespace.
    fn sees_orphans(&self, repository: &str) -> bool {
        self.caller.authorize("get", GROUP, RESOURCE, "", split(repository).1).is_ok()
    }

    fn is_server(&self) -> bool {
        self.caller.authorize("impersonate", "", "users", "", "").is_ok()
    }
}
