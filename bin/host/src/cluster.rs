//! This machine's part of a cluster: a node, and either the control plane or a connection to it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use corten_admin_api::config::Report;
use corten_admin_api::problem::Problem;
use corten_admin_api::routes;
use corten_apiserver::Identity;
use corten_base::{Clock, Random, Tasks};
use corten_client::{Informer, Informers};
use corten_config::{Configuration, LiveConfig, Settings};
use corten_jobs::Jobs;
use corten_join::{Caller, KnownEpoch, ServerUrl, Worker};
use corten_network::Lineage;
use corten_node_maintenance::Follower;
use corten_pki::NodePki;
use corten_roles::{ControlPlane, ControlPlaneConfig, FilesFor, Node, NodeConfig, NodeConnection, sockets};
use corten_store::Role as StoreRole;
use futures::FutureExt;
use serde_json::json;
use tokio::net::TcpListener;

use crate::checks::Monitor;
use crate::listeners::Listeners;
use crate::{cluster_files, control, known_servers, kubeconfig, systemd};

const TASK_STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The running components.
pub(crate) struct Cluster {
    role: Role,
    pub(crate) config: LiveConfig,
    pub(crate) node: Node,
    monitor: Arc<Monitor>,
    /// Cancelled when a component fails or the process is stopping.
    pub(crate) tasks: Tasks,
}

enum Role {
    Server(ControlPlane),
    Worker(Arc<Worker>),
}

impl Role {
    fn server_listener(&self, config: &Arc<Configuration>) -> known_servers::Listener {
        match self {
            Self::Server(plane) => {
                let (fallback, pki, config) =
                    (Arc::clone(plane.fallback()), Arc::clone(plane.pki()), Arc::clone(config));
                Box::new(move |servers| {
                    fallback.set_servers(servers.to_vec());
                    let saved = kubeconfig::check(&config.paths().kubeconfig)
                        .and_then(|()| kubeconfig::save(&config.settings, &pki, servers));
                    if let Err(error) = saved {
                        tracing::warn!(error = format!("{error:#}"), "cannot list the servers in the kubeconfig");
                    }
                })
            }
            Self::Worker(worker) => {
                let worker = Arc::clone(worker);
                Box::new(move |servers| worker.set_servers(servers.to_vec()))
            }
        }
    }
}

impl Cluster {
    /// Starts the components. A server's API is serving on return; the node may become Ready later. A brief
    /// process, for a trial or to stop the pods, takes no part in upgrades and reboots.
    pub(crate) async fn start(
        config: Arc<Configuration>,
        listeners: Listeners,
        is_brief: bool,
    ) -> anyhow::Result<Self> {
        let (clock, random, tasks) = (Clock::system(), Random::system(), Tasks::new());
        let (live, settings) = (LiveConfig::new(Arc::clone(&config)), &config.settings);
        let jobs = Jobs::new(tasks.clone(), clock.clone());
        let node = Node::open(NodeConfig::new(live.clone(), clock.clone(), random.clone(), jobs.clone())?);
        let socket = || sockets::bind(&corten_cli::control::socket(&settings.paths.run_dir));
        let (role, connection) = match &settings.node.server {
            Some(url) => start_worker(settings, url, &clock, &jobs, &tasks)?,
            None => {
                let api: Result<_, _> = listeners.api.into_iter().map(TcpListener::from_std).collect();
                let api = api.context("cannot use the API server's socket")?;
                let config = control_plane_config(&live, clock, random, jobs.clone());
                let control_plane = ControlPlane::start(config, api, &tasks).await?;
                let service = control_plane.server().service(Identity::admin());
                let service = control_plane.fallback().service(service, Caller::Admin, control::concerns_cluster);
                tasks.spawn("control", control::serve(socket()?, service, tasks.cancelled()));
                tracing::info!("the API is served at {}", settings.node.url());
                let connection = control_plane.node_connection();
                (Role::Server(control_plane), connection)
            }
        };
        let (client, informers) = (connection.client.clone(), connection.informers.clone());
        let (server, worker) = match &role {
            Role::Server(plane) => (Some(Arc::clone(plane.health())), None),
            Role::Worker(worker) => (None, Some(Arc::clone(worker))),
        };
        let follow = known_servers::follow(role.server_listener(&config), &informers, settings);
        tasks.spawn_until_stopped("servers", follow);
        let listener = TcpListener::from_std(listeners.node).context("cannot use the node's socket")?;
        let node = node.start(connection, listener, &tasks).await?;

        let monitor = Monitor::new(live.clone(), &node, informers.get(), worker, server);
        let shared = Arc::clone(&monitor);
        let problems = move || json!(shared.recheck());
        match &role {
            Role::Server(plane) => {
                plane.use_failure_detection(&node, &tasks);
                plane.server().add_document(routes::PROBLEMS, move |path| path.is_empty().then(&problems));
            }
            Role::Worker(worker) => {
                let follow =
                    corten_node_options::follow(live.clone(), Arc::clone(worker), corten_roles::options::check);
                tasks.spawn_until_stopped("options", follow);
                let (live, jobs) = (live.clone(), jobs.clone());
                let local = move |route| match route {
                    routes::PROBLEMS => Some(problems()),
                    routes::CONFIG => Some(json!(worker_options(&live.current()))),
                    routes::JOBS => Some(json!(jobs.list())),
                    _ => None,
                };
                tasks.spawn("control", control::serve_worker(socket()?, client.clone(), local, tasks.cancelled()));
            }
        }
        if !is_brief {
            corten_node_maintenance::start(follower(&live, &client, &monitor), &jobs, &tasks);
        }
        let checks = Arc::clone(&monitor).run(client, corten_network::AddressWatch::open()?);
        tasks.spawn_until_stopped("host-monitor", checks);
        Ok(Self { role, config: live, node, monitor, tasks })
    }

    /// Waits until the node is Ready, and returns the host's problems. It does not wait for a server that
    /// cannot be reached, nor for a quorum.
    pub(crate) async fn ready(&self) -> Vec<Problem> {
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
            problems = self.accepted() => problems,
            () = disconnected => self.monitor.recheck(),
        }
    }

    /// Like [`Self::ready`], but returns only once the cluster has accepted the node.
    pub(crate) async fn accepted(&self) -> Vec<Problem> {
        self.store_role(|role| *role != StoreRole::Learner).await;
        self.node.ready().await;
        tracing::info!(node = self.config.started().node().name, "the node is Ready");
        self.config.reconciled().await;
        self.monitor.published().await;
        self.problems()
    }

    pub(crate) fn nodes(&self) -> &Informer<corten_api::api::core::v1::Node> {
        &self.monitor.nodes
    }

    /// Returns the host's problems.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        self.monitor.recheck()
    }

    /// Says what [`Self::ready`] still waits for, and lists the host's problems.
    pub(crate) fn describe_wait(&self) -> String {
        let stage = if self.store_role(|role| *role == StoreRole::Learner).now_or_never().flatten().is_some() {
            "this server's copy of the store to catch up"
        } else if self.node.ready().now_or_never().is_none() {
            "the API server to accept the node as Ready (see `kubectl describe node`)"
        } else if self.config.reconciled().now_or_never().is_none() {
            "the cluster options"
        } else {
            "the first check of the node's network"
        };
        let problems = self.monitor.recheck();
        problems.iter().fold(format!("waiting for {stage}"), |text, problem| format!("{text}\n{problem}"))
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

    /// Stops all components. Containers keep running.
    pub(crate) async fn stop(self) {
        self.tasks.stop(TASK_STOP_TIMEOUT).await;
        if let Role::Server(control_plane) = self.role {
            control_plane.close().await;
        }
    }
}

fn follower(live: &LiveConfig, client: &kube::Client, monitor: &Arc<Monitor>) -> Follower {
    let [checked, informed] = [monitor; 2].map(Arc::clone);
    Follower {
        live: live.clone(),
        client: client.clone(),
        problems: Box::new(move || checked.recheck()),
        report: Box::new(move |problem| informed.report_release(problem)),
        after_install: systemd::refresh_units,
    }
}

fn control_plane_config(live: &LiveConfig, clock: Clock, random: Random, jobs: Jobs) -> ControlPlaneConfig {
    let config = Arc::clone(live.started());
    let started = Arc::clone(&config);
    ControlPlaneConfig {
        live: live.clone(),
        read_files: Arc::new(move |receiver| match receiver {
            FilesFor::Snapshot => {
                cluster_files::collect(&config.settings, &config.effective.over(&config.settings.sources.all()))
            }
            FilesFor::Server => cluster_files::collect_for_server(&config),
        }),
        save_credentials: Arc::new(move |pki| {
            kubeconfig::save(&started.settings, pki, &known_servers::load(&started.paths().data_dir))
        }),
        jobs,
        clock,
        random,
    }
}

fn worker_options(config: &Configuration) -> Report {
    Report {
        node: config.node().name.clone(),
        cluster_version: None,
        revision: 0,
        options: config.describe(),
        servers: Vec::new(),
    }
}

fn start_worker(
    settings: &Settings,
    url: &ServerUrl,
    clock: &Clock,
    jobs: &Jobs,
    tasks: &Tasks,
) -> anyhow::Result<(Role, NodeConnection)> {
    let dir = settings.paths.pki_dir();
    let corten_config::identity::Identity { ip, second_ip, .. } = settings.node;
    let pki = NodePki::load(&dir).map_err(|error| {
        let name = &settings.node.name;
        anyhow::anyhow!("{error}; run `kubectl delete node {name}`, then here `corten join {url} --token TOKEN`")
    })?;
    let worker =
        Arc::new(Worker::new(url, pki.clone(), &settings.node.name, clock)?.with_epoch(KnownEpoch::load(&dir)));
    let shared = Arc::clone(&worker);
    tasks.spawn_until_stopped("renewal", async move { shared.renew_certificates(&dir, ip, second_ip).await });
    let revocations = corten_roles::worker_revocations(&settings.paths.pki_dir(), jobs)?;
    let (informers, connected) = (Informers::new(worker.network_client(), tasks.cancelled()), Arc::clone(&worker));
    let connection = NodeConnection {
        url: url.to_string(),
        client: worker.client(),
        informers,
        pki,
        recreate_node: false,
        lineage: Box::new(move || connected.server_info().and_then(|info| Lineage::new(&info.cluster, info.epoch))),
        revocations,
    };
    Ok((Role::Worker(worker), connection))
}
