//! Runs the proxy process while the routing table has ports, and keeps it up to date.

mod certificates;
mod feed;
mod problems;
mod process;

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

use corten_api::api::core::v1::ObjectReference;
use corten_api::well_known::{INGRESS_ERROR_ANNOTATION, INGRESS_PORTS_ANNOTATION};
use corten_client::{Client, Informers, NodeAnnotations, keep_node_annotations};
use corten_routes::Table;
use corten_supervisor::MoveToCgroup;
use futures::future::{BoxFuture, OptionFuture};
use tokio::net::TcpSocket;
use tokio::sync::{mpsc, oneshot, watch};

use crate::protocol::{Problem, Request, Traffic};
use process::ProxyProcess;
pub use process::stop_proxy;

/// The kernel has no event for a port that becomes free.
const RETRY_DELAY: Duration = Duration::from_secs(5);
const RESTART_DELAY: Duration = Duration::from_millis(100);
const BACKLOG: u32 = 4096;

/// How to run the proxy process.
pub struct Config {
    /// The name of this node.
    pub node_name: String,
    /// The pod and Service CIDRs, which a URL of a route reaches only by naming a Service.
    pub internal_ranges: Vec<ipnet::IpNet>,
    /// The addresses and pod CIDRs of the nodes that do not respond.
    pub unreachable: watch::Receiver<Vec<ipnet::IpNet>>,
    /// This program, which calls [`crate::proxy_main`] when it is run as [`crate::PROXY_PROGRAM`].
    pub program: PathBuf,
    /// Directory for a copy of the program and for the access log. It is created when it is needed.
    pub data_dir: PathBuf,
    /// Directory of the control socket.
    pub run_dir: PathBuf,
    /// Moves a process, by PID, to a cgroup that outlives corten's.
    pub move_to_cgroup: MoveToCgroup,
    /// Receives the directory of the logs once it exists. That has the layout of a pod's.
    pub publish_logs: Box<dyn Fn(&Path) + Send + Sync>,
    /// Receives all routes whose requests keep failing, at the start and when they change.
    pub publish_problems: PublishProblems,
}

/// A receiver of problems, each with the object of its route.
pub type PublishProblems = Box<dyn Fn(Vec<(ObjectReference, Problem)>) + Send + Sync>;

/// A handle to the supervisor.
#[derive(Clone)]
pub struct Supervisor {
    calls: mpsc::Sender<Call>,
    tables: watch::Receiver<Option<Table>>,
    failure: watch::Receiver<Option<String>>,
}

/// A request of a handle to the process.
struct Call {
    request: Request,
    watcher: Option<OwnedFd>,
    response: oneshot::Sender<String>,
}

impl Supervisor {
    /// Returns a handle, and the future that supervises. The future never ends, and the process outlives it.
    pub fn new(config: Config, client: Client, informers: &Informers) -> (Self, BoxFuture<'static, ()>) {
        let (calls, requested) = mpsc::channel(1);
        let nodes = informers.get();
        let tables = watch::Sender::new(None);
        let failure = watch::Sender::new(Some("the ingress proxy has no routing table yet".to_owned()));
        let handle = Self { calls, tables: tables.subscribe(), failure: failure.subscribe() };
        let supervisor = handle.clone();
        let run = async move {
            let reports = watch::Sender::default();
            let problems = problems::follow(&supervisor, &client, &config.publish_problems);
            let supervise =
                async { State::recover(&config, failure).await.run(tables.subscribe(), &reports, requested).await };
            let publish = keep_node_annotations(&client, nodes, &config.node_name, reports.subscribe());
            tokio::join!(feed::follow(&client, &tables), supervise, publish, problems);
        };
        (handle, Box::pin(run))
    }

    /// Returns why the routes are not served by a process of this binary, if there are any. A port in use does not count.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    /// Returns the proxy's metrics; nothing if it does not run.
    pub async fn metrics(&self) -> String {
        let requests = self.call(Request::Metrics, None).await;
        requests + &self.tables.borrow().as_ref().map(certificates::metrics).unwrap_or_default()
    }

    /// Returns the time since the last call, and the traffic of each route during it.
    pub async fn take_traffic(&self) -> (Duration, BTreeMap<String, Traffic>) {
        serde_json::from_str(&self.call(Request::TakeTraffic, None).await).unwrap_or_default()
    }

    /// Returns the `hosts`, `issuer` and `notAfter` of each certificate that serves a route.
    #[must_use]
    pub fn certificates(&self, route: &str) -> Vec<serde_json::Value> {
        self.tables.borrow().as_ref().map(|table| certificates::of_route(table, route)).unwrap_or_default()
    }

    /// Returns the response of the process; nothing if it does not run.
    async fn call(&self, request: Request, watcher: Option<OwnedFd>) -> String {
        let (response, receiver) = oneshot::channel();
        let _ = self.calls.send(Call { request, watcher, response }).await;
        receiver.await.unwrap_or_default()
    }
}

struct State<'a> {
    config: &'a Config,
    /// Held here too, so that connections wait in them while a process is replaced.
    sockets: BTreeMap<u16, TcpListener>,
    process: Option<ProxyProcess>,
    /// The watcher of a call that found no process. It is closed once there is one.
    watcher: Option<OwnedFd>,
    failure: watch::Sender<Option<String>>,
}

impl<'a> State<'a> {
    /// Adopts the process and the sockets of an earlier supervisor.
    async fn recover(config: &'a Config, failure: watch::Sender<Option<String>>) -> Self {
        let (process, sockets) = ProxyProcess::adopt(config).await.unzip();
        let by_port = |socket: TcpListener| Some((socket.local_addr().ok()?.port(), socket));
        // A port can be bound again if its socket is in another network namespace.
        let sockets = sockets.into_iter().flatten().filter_map(by_port).filter(|(port, _)| bind(*port).is_err());
        Self { config, sockets: sockets.collect(), process, watcher: None, failure }
    }

    async fn run(
        mut self,
        mut tables: watch::Receiver<Option<Table>>,
        reports: &watch::Sender<NodeAnnotations>,
        mut calls: mpsc::Receiver<Call>,
    ) {
        let mut unreachable = self.config.unreachable.clone();
        loop {
            let (table, mut has_failed) = (tables.borrow_and_update().clone(), false);
            if let Some(table) = table {
                let error = self.reconcile(table).await;
                has_failed = error.is_some();
                let ports = self.sockets.keys().map(u16::to_string).reduce(|list, port| format!("{list},{port}"));
                let annotations = vec![(INGRESS_PORTS_ANNOTATION, ports), (INGRESS_ERROR_ANNOTATION, error)];
                reports.send_if_modified(|last| std::mem::replace(last, annotations.clone()) != annotations);
            }
            let retry = tokio::time::Instant::now() + RETRY_DELAY;
            loop {
                let exited = OptionFuture::from(self.process.as_mut().map(ProxyProcess::exited));
                tokio::select! {
                    _ = tables.changed() => break,
                    Ok(()) = unreachable.changed() => break,
                    () = tokio::time::sleep_until(retry), if has_failed => break,
                    Some(()) = exited => {
                        tracing::warn!("the ingress proxy has exited; restarting it");
                        self.process = None;
                        tokio::time::sleep(RESTART_DELAY).await;
                        break;
                    }
                    Some(call) = calls.recv() => self.forward(call).await,
                }
            }
        }
    }

    async fn forward(&mut self, Call { request, watcher, response }: Call) {
        if let Some(process) = self.process.as_mut().filter(|process| process.is_current) {
            let attached = watcher.as_ref().map(AsFd::as_fd);
            let _ = response.send(process.call(&request, attached.as_slice()).await.unwrap_or_default().0);
        } else if watcher.is_some() {
            self.watcher = watcher;
        }
    }

    /// Applies the table, and returns the error to publish on the Node.
    #[tracing::instrument(name = "routes", level = "debug", skip_all, fields(sites = table.sites.len()))]
    async fn reconcile(&mut self, table: Table) -> Option<String> {
        let mut error = None;
        self.sockets.retain(|port, _| table.settings.ports.contains_key(port));
        for port in table.settings.ports.keys() {
            match self.sockets.remove(port).map_or_else(|| bind(*port), Ok) {
                Ok(socket) => drop(self.sockets.insert(*port, socket)),
                Err(cause) if cause.kind() == io::ErrorKind::AddrInUse => {
                    error =
                        Some(format!("another program listens on port {port}; find it with `ss -ltnp` and stop it"));
                }
                Err(cause) => error = Some(format!("cannot listen on port {port}: {cause}")),
            }
        }
        let configured = self.configure(table).await;
        self.failure.send_replace(configured.as_ref().err().map(|cause| format!("the ingress proxy failed: {cause}")));
        if let Err(cause) = configured {
            error = Some(format!("the proxy process failed: {cause}"));
            if self.process.is_none() {
                self.sockets.clear();
            }
        }
        tracing::debug!(error, "applied the routing table");
        error
    }

    async fn configure(&mut self, table: Table) -> io::Result<()> {
        if self.sockets.is_empty() {
            if let Some(process) = self.process.take() {
                process.retire(self.config).await;
                tracing::info!("stopped the ingress proxy");
            }
            return Ok(());
        }
        let process = match &mut self.process {
            Some(process) if process.is_current => process,
            other => ProxyProcess::replace(other, self.config, &table).await?,
        };
        self.watcher = None;
        let unreachable = self.config.unreachable.borrow().clone();
        process.set_unreachable(unreachable).await?;
        process.update(table).await?;
        if self.sockets.keys().ne(&process.ports) {
            process.call(&Request::Listen, &Vec::from_iter(self.sockets.values().map(AsFd::as_fd))).await?;
            process.ports = self.sockets.keys().copied().collect();
            tracing::info!(ports = ?process.ports, "the ingress proxy is listening");
        }
        Ok(())
    }
}

/// Listens on all IPv4 and IPv6 addresses.
fn bind(port: u16) -> io::Result<TcpListener> {
    let (socket, address) = match TcpSocket::new_v6() {
        Ok(socket) => {
            rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
            (socket, SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))
        }
        Err(_) => (TcpSocket::new_v4()?, SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))),
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)?.into_std()
}
