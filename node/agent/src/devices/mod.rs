//! Device manager: device plugins advertise devices over gRPC and specify what a container needs to use them.
//!
//! ```text
//! plugin ── Register ──▶ device-plugins/kubelet.sock                ┌─▶ node capacity
//!    ▲                                                              │
//!    └── ListAndWatch, Allocate … ── DeviceManager ── DeviceState ──┴─▶ a pod's containers
//! ```
//! Plugins may instead register through a socket in `plugins_registry`, like other plugin types. Allocations are
//! checkpointed in `devices.json`, so they survive a restart of the agent or a plugin. The PodResources API serves them
//! on a separate socket.
//!
//! Behaviour: pkg/kubelet/cm/devicemanager of Kubernetes v1.36.

mod equipment;
mod ledger;
mod monitors;
mod plugin;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use corten_api::api::core::v1::Pod;
use corten_base::{Clock, Timestamp, chain};
use corten_grpc::device_plugin::registration_server::{Registration, RegistrationServer};
use corten_grpc::device_plugin::{Empty, RegisterRequest};
use corten_grpc::tonic::transport::{Channel, Server};
use corten_grpc::tonic::{Request, Response, Status, async_trait};
use kube::ResourceExt;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::plugins::{self, DEVICE_PLUGINS, Handler};
use crate::record::Record;
pub(crate) use equipment::Equipment;
use ledger::{Ledger, Shortage, Step, Wishes};
pub(crate) use monitors::Monitors;
use plugin::Plugin;

/// The plugin registration socket, named as upstream.
const SOCKET: &str = "kubelet.sock";
const VERSION: &str = "v1beta1";
/// How long after startup plugins may take to re-register before pods that need them are rejected.
const RETURN: Duration = Duration::from_secs(60);

/// Capacity and allocatable device count, by resource.
pub(crate) type Amounts = BTreeMap<String, (usize, usize)>;

/// Why devices or exclusive CPUs cannot be allocated to a pod.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Lack {
    /// They are about to be released or registered; retry.
    Passing,
    /// Devices are unavailable.
    Devices(String),
    /// Previously allocated devices no longer exist on this node.
    Loss(String),
    /// Not enough free CPUs.
    Processors(String),
}

/// The device manager of a node.
pub(crate) struct Devices {
    /// For tasks and connections that may outlive the manager.
    own: Weak<Self>,
    /// Socket directory; `None` if plugins are disabled.
    folder: Option<PathBuf>,
    record: Record,
    ledger: Mutex<Ledger>,
    /// Plugins by resource, each with its ListAndWatch task.
    plugins: Mutex<BTreeMap<String, (Plugin, AbortOnDropHandle<()>)>>,
    amounts: watch::Sender<Amounts>,
    clock: Clock,
    began: Timestamp,
}

impl Devices {
    /// Creates the manager and restores allocations from the checkpoint. `plugins` enables device plugins.
    pub(crate) fn new(plugins: bool, data_dir: &Path, clock: Clock) -> Arc<Self> {
        let folder = plugins.then(|| data_dir.join(DEVICE_PLUGINS));
        let record = Record::new(data_dir, "devices.json");
        let ledger: Ledger = if folder.is_some() { record.load() } else { Ledger::default() };
        Arc::new_cyclic(|own| Self {
            own: Weak::clone(own),
            folder,
            record,
            amounts: watch::Sender::new(ledger.amounts()),
            ledger: Mutex::new(ledger),
            plugins: Mutex::default(),
            began: clock.now(),
            clock,
        })
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Subscribes to the device counts for the node status.
    pub(crate) fn amounts(&self) -> watch::Receiver<Amounts> {
        self.amounts.subscribe()
    }

    /// Updates the device state and notifies subscribers if the counts changed.
    fn change(&self, change: impl FnOnce(&mut Ledger)) {
        let mut ledger = self.ledger();
        change(&mut ledger);
        let amounts = ledger.amounts();
        // Publish under the lock, so that updates cannot be reordered.
        self.amounts.send_if_modified(|old| std::mem::replace(old, amounts.clone()) != amounts);
    }

    fn meet(&self, resource: &str, wishes: Wishes) {
        let mut ledger = self.ledger();
        if ledger.meet(resource, wishes) {
            self.record.save(&*ledger);
        }
    }

    /// Serves plugin registration until dropped.
    pub(crate) async fn run(&self) {
        let Some(folder) = &self.folder else { return std::future::pending().await };
        if let Err(error) = self.serve(folder).await {
            tracing::error!(folder = %folder.display(), error, "cannot serve device plugin registration");
        }
        std::future::pending::<()>().await;
    }

    async fn serve(&self, folder: &Path) -> Result<(), String> {
        let failed = |error: std::io::Error| error.to_string();
        fs::create_dir_all(folder).map_err(failed)?;
        // Removing their sockets makes plugins register again.
        for entry in fs::read_dir(folder).map_err(failed)?.flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
                let _ = fs::remove_file(entry.path());
            }
        }
        let incoming = corten_grpc::listen(&folder.join(SOCKET)).map_err(failed)?;
        let service = RegistrationServer::new(Front { devices: Weak::clone(&self.own), folder: folder.to_owned() });
        Server::builder().add_service(service).serve_with_incoming(incoming).await.map_err(|error| chain(&error))
    }

    /// Validates and registers a plugin. The newest registration for a resource wins: it is a restart or a replacement.
    fn take_on(&self, resource: &str, versions: &[String], channel: Channel) -> Result<(), String> {
        if !versions.iter().any(|version| version == VERSION) {
            return Err(format!("unsupported device plugin API versions {versions:?}; expected {VERSION}"));
        }
        if !is_extended(resource) {
            return Err(format!("{resource:?} is not a valid extended resource name, such as example.com/gpu"));
        }
        tracing::info!(resource, "registering device plugin");
        let plugin = Plugin::new(channel);
        let follow = plugin::follow(Weak::clone(&self.own), resource.to_owned(), plugin.clone());
        let task = AbortOnDropHandle::new(tokio::spawn(follow));
        let mut plugins = self.plugins.lock().unwrap_or_else(PoisonError::into_inner);
        plugins.insert(resource.to_owned(), (plugin, task));
        Ok(())
    }

    fn plugin(&self, resource: &str) -> Option<Plugin> {
        let plugins = self.plugins.lock().unwrap_or_else(PoisonError::into_inner);
        plugins.get(resource).map(|(plugin, _)| plugin.clone())
    }

    /// Allocates a pod's devices. Idempotent. `is_running` is whether any of its containers runs; `is_finished` reports
    /// whether another pod no longer needs its devices.
    pub(crate) async fn allocate(&self, pod: &Pod, runs: bool, is_over: impl Fn(&str) -> bool) -> Result<(), Lack> {
        let uid = pod.uid().unwrap_or_default();
        loop {
            let step = self.ledger().next(pod, runs);
            match step {
                Ok(None) => return Ok(()),
                Ok(Some(Step::Choose(choice))) => {
                    let prefers = self.ledger().wishes(&choice.resource).prefers;
                    let preferred = match self.plugin(&choice.resource).filter(|_| prefers) {
                        Some(plugin) => plugin.preferred(&choice).await,
                        None => Vec::new(),
                    };
                    self.ledger().claim(&uid, &choice, &preferred);
                }
                Ok(Some(Step::Ask(claim))) => {
                    let asked = match self.plugin(&claim.resource) {
                        Some(plugin) => plugin.allocate(&claim.devices).await,
                        None => Err("plugin is not registered".to_owned()),
                    };
                    let mut ledger = self.ledger();
                    match asked {
                        Ok(equipment) => ledger.equip(&claim, equipment),
                        Err(why) => {
                            ledger.cancel(&claim);
                            let why = format!("device plugin for {} failed to allocate devices: {why}", claim.resource);
                            return Err(Lack::Devices(why));
                        }
                    }
                    self.record.save(&*ledger);
                }
                Err(shortage) => return Err(self.judge(&shortage, is_over)),
            }
        }
    }

    fn judge(&self, shortage: &Shortage, is_over: impl Fn(&str) -> bool) -> Lack {
        let Shortage { resource, requested, available, holders, is_expected, is_loss } = shortage;
        let may_return = *is_expected && self.clock.since(self.began) < RETURN;
        if may_return || holders.iter().any(|holder| is_over(holder)) {
            return Lack::Passing;
        }
        let why = format!(
            "requested number of devices unavailable for {resource}. Requested: {requested}, Available: {available}"
        );
        if *is_loss && !is_expected { Lack::Loss(why) } else { Lack::Devices(why) }
    }

    /// Returns the run options for a container's devices, calling PreStartContainer where the plugin requires it.
    pub(crate) async fn equipment(&self, uid: &str, container: &str) -> Result<Equipment, String> {
        let claims = self.ledger().of(uid, container);
        let mut all = Equipment::default();
        for claim in claims {
            let resource = &claim.resource;
            let prepares = self.ledger().wishes(resource).prepares;
            if prepares {
                let plugin = self.plugin(resource).ok_or_else(|| format!("device plugin for {resource} is not registered"))?;
                plugin.prepare(&claim.devices).await.map_err(|why| format!("{resource}: {why}"))?;
            }
            all.join(claim.equipment.unwrap_or_default());
        }
        Ok(all)
    }

    /// Releases the devices of all pods for which `keeps` is false.
    pub(crate) fn retain(&self, keeps: impl Fn(&str) -> bool) {
        let mut ledger = self.ledger();
        if ledger.retain(keeps) {
            self.record.save(&*ledger);
        }
    }
}

#[async_trait]
impl Handler for Devices {
    fn kind(&self) -> &'static str {
        "DevicePlugin"
    }

    /// A device plugin's name is its resource name.
    async fn register(&self, plugin: &plugins::Plugin) -> Result<(), String> {
        self.take_on(&plugin.name, &plugin.versions, plugin.connect())
    }

    /// Nothing to do: the end of its ListAndWatch stream marks its devices unhealthy.
    async fn deregister(&self, _: &plugins::Plugin) {}
}

/// The gRPC registration service.
struct Front {
    /// Connections may outlive the agent.
    devices: Weak<Devices>,
    folder: PathBuf,
}

/// Whether a name is a valid extended resource name, such as `example.com/gpu`.
fn is_extended(name: &str) -> bool {
    let native = !name.contains('/') || name.contains("kubernetes.io/") || name.starts_with("requests.");
    !native && corten_api::label::key_problems(&format!("requests.{name}")).is_empty()
}

#[async_trait]
impl Registration for Front {
    async fn register(&self, request: Request<RegisterRequest>) -> Result<Response<Empty>, Status> {
        // Options in the request are ignored, as upstream; they come from GetDevicePluginOptions.
        let RegisterRequest { version, endpoint, resource_name, .. } = request.into_inner();
        if endpoint.is_empty() || endpoint.contains(['/', '\0']) || [".", "..", SOCKET].contains(&&*endpoint) {
            return Err(Status::invalid_argument(format!("{endpoint:?} is not a valid socket name in the device plugin directory")));
        }
        let Some(devices) = self.devices.upgrade() else { return Err(Status::unavailable("the node has stopped")) };
        let channel = plugins::connect(&self.folder, Path::new(&endpoint));
        devices.take_on(&resource_name, &[version], channel).map_err(Status::invalid_argument)?;
        Ok(Response::new(Empty {}))
    }
}
