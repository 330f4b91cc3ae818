//! This machine's part of a cluster: a node, and either the control plane or a connection to it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use corten_apiserver::Identity;
use corten_base::{Clock, Random, Tasks};
use corten_client::Informers;
use corten_join::{CLUSTER_CONFIG, KnownEpoch, ServerUrl, Worker};
use corten_pki::NodePki;
use corten_roles::{ControlPlane, Node, NodeConnection, sockets};
use corten_store::Role as StoreRole;
use futures::FutureExt;
use serde_json::json;
use tokio::net::TcpListener;

use crate::cluster_config::ClusterConfig;
use crate::host::{Monitor, PROBLEMS, Problem};
use crate::listeners::Listeners;
use crate::settings::Settings;
use crate::{control, known_servers, role_config};

const TASK_STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The running components.
pub(crate) struct Cluster {
    role: Role,
    node_name: String,
    pub(crate) node: Node,
    monitor: Arc<Monitor>,
    /// Cancelled when a component fails or the process is stopping.
    pub(crate) tasks: Tasks,
}

enum Role {
    Server(ControlPlane),
    Worker(Arc<Worker>),
}

impl Cluster {
    /// Starts the components. A server's API is serving on return; the node may become Ready later.
    pub(crate) async fn start(settings: Arc<Settings>, listeners: Listeners) -> anyhow::Result<Self> {
        let (clock, random, tasks) = (Clock::system(), Random::system(), Tasks::new());
        let node = Node::open(role_config::node(&settings, &clock, &random)?);
        let socket = || sockets::bind(&control::socket(&settings.run_dir));
        let (role, connection) = match &settings.server {
            Some(url) => start_worker(&settings, url, &clock, &tasks)?,
            None => {
                let listener = listeners.api.context("the API server's port is not bound")?;
                let listener = TcpListener::from_std(listener).context("cannot use the API server's socket")?;
                let config = role_config::control_plane(&settings, clock, random)?;
                let control_plane = ControlPlane::start(config, listener, &tasks).await?;
                let service = control_plane.server().service(Identity::admin());
                tasks.spawn("control", control::serve(socket()?, service, tasks.cancelled()));
                start_server(&settings, control_plane)
            }
        };
        let (client, informers) = (connection.client.clone(), connection.informers.clone());
        let (store, worker) = match &role {
            Role::Server(plane) => (Some(plane.role()), None),
            Role::Worker(worker) => (None, Some(Arc::clone(worker))),
        };
        let follow = known_servers::follow(worker.clone(), &informers.get(), &settings.data_dir);
        tasks.spawn("servers", tasks.cancelled().run_until_cancelled_owned(follow).map(drop));
        let listener = TcpListener::from_std(listeners.node).context("cannot use the node's socket")?;
        let node = node.start(connection, listener, &tasks).await?;

        let monitor = Monitor::new(Arc::clone(&settings), &node, informers.get(), worker, store);
        let shared = Arc::clone(&monitor);
        let problems = move || json!(shared.recheck());
        match &role {
            Role::Server(plane) => plane.server().add_document(PROBLEMS, move |path| path.is_empty().then(&problems)),
            Role::Worker(_) => {
                tasks.spawn("control", control::serve_worker(socket()?, client.clone(), problems, tasks.cancelled()));
            }
        }
        let checks = Arc::clone(&monitor).run(client, corten_network::AddressWatch::open()?);
        let cancel = tasks.cancelled();
        tasks.spawn("host-monitor", async move { cancel.run_until_cancelled(checks).await.unwrap_or_default() });
        Ok(Self { role, node_name: settings.node_name.clone(), node, monitor, tasks })
    }

    /// Waits until the node is Ready, and returns the host's problems. A worker does not wait for a server that it
    /// cannot reach, nor a server for a quorum.
    pub(crate) async fn ready(&self) -> Vec<Problem> {
        let ready = async {
            self.node.ready().await;
            tracing::info!(node = self.node_name, "the node is Ready");
            self.monitor.published().await
        };
        let ready = async {
            self.store_role(|role| *role != StoreRole::Learner).await;
            ready.await
        };
        let disconnected = async {
            match &self.role {
                Role::Server(_) => drop(self.store_role(|role| *role == StoreRole::Disconnected).await),
                Role::Worker(worker) => {
                    while let (changed, None) = (worker.problems_changed(), worker.disconnected()) {
                        changed.await;
                    }
                }
            }
        };
        tokio::select! {
            problems = ready => problems,
            () = disconnected => self.monitor.recheck(),
        }
    }

    /// Waits until the store has stopped for good or was abandoned, and returns why. Never returns on a worker.
    pub(crate) async fn store_failed(&self) -> String {
        let Role::Server(plane) = &self.role else { return std::future::pending().await };
        tokio::select! {
            Some(StoreRole::Failed(why)) = self.store_role(|role| matches!(role, StoreRole::Failed(_))) => why,
            error = plane.abandoned() => error.to_string(),
        }
    }

    /// Waits for a role in the store. Returns `None` at once on a worker.
    async fn store_role(&self, matches: fn(&StoreRole) -> bool) -> Option<StoreRole> {
        let Role::Server(plane) = &self.role else { return None };
        plane.role().wait_for(matches).await.ok().map(|role| role.clone())
    }

    /// Waits until the server publishes other settings than this worker runs with. Never returns on a server.
    pub(crate) async fn config_changed(&self, current: &ClusterConfig) -> ClusterConfig {
        match &self.role {
            Role::Server(_) => std::future::pending().await,
            Role::Worker(worker) => worker.cluster_config_changed(current).await,
        }
    }

    /// Stops all components. Containers keep running.
    pub(crate) async fn stop(self) {
        self.tasks.stop(TASK_STOP_TIMEOUT).await;
        if let Role::Server(control_plane) = self.role {
            control_plane.close().await;
        }
    }
}

/// Publishes the settings that workers read, and connects the node in process.
fn start_server(settings: &Settings, control_plane: ControlPlane) -> (Role, NodeConnection) {
    tracing::info!("the API is served at {}", settings.url());
    let config = json!(settings.cluster_config());
    control_plane.server().add_document(CLUSTER_CONFIG, move |path| path.is_empty().then(|| config.clone()));
    let connection = NodeConnection {
        url: settings.url(),
        client: control_plane.client(Identity::node(&settings.node_name)),
        informers: control_plane.informers().clone(),
        pki: control_plane.pki().node(),
        recreate_node: true,
    };
    (Role::Server(control_plane), connection)
}

fn start_worker(
    settings: &Settings,
    url: &ServerUrl,
    clock: &Clock,
    tasks: &Tasks,
) -> anyhow::Result<(Role, NodeConnection)> {
    let (dir, address) = (settings.pki_dir(), IpAddr::V4(settings.node_ip));
    let pki = NodePki::load(&dir).map_err(|error| {
        let name = &settings.node_name;
        anyhow::anyhow!("{error}; run `kubectl delete node {name}`, then here `corten join {url} --token TOKEN`")
    })?;
    let worker =
        Arc::new(Worker::new(url, pki.clone(), &settings.node_name, clock)?.with_epoch(KnownEpoch::load(&dir)));
    let (shared, cancel) = (Arc::clone(&worker), tasks.cancelled());
    tasks.spawn("renewal", async move {
        cancel.run_until_cancelled(shared.renew_certificates(&dir, address)).await;
    });
    let informers = Informers::new(worker.network_client(), tasks.cancelled());
    let connection =
        NodeConnection { url: url.to_string(), client: worker.client(), informers, pki, recreate_node: false };
    Ok((Role::Worker(worker), connection))
}
