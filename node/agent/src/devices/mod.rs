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

mod plugin;
mod pod_resources;
mod run_options;
mod state;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use corten_api::api::core::v1::Pod;
use corten_base::{Clock, Timestamp, chain};
use corten_grpc::device_plugin::registration_server::{Registration, RegistrationServer};
use corten_grpc::device_plugin::{Empty, RegisterRequest};
use corten_grpc::tonic::transport::{Channel, Server};
use corten_grpc::tonic::{Request, Response, Status, async_trait};
use kube::ResourceExt;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::allocation_error::AllocationError;
use crate::checkpoint::Checkpoint;
use crate::plugins::{self, DEVICE_PLUGINS, Handler};
use plugin::Plugin;
pub(crate) use pod_resources::PodResourcesService;
pub(crate) use run_options::RunOptions;
use state::{DeviceState, PluginOptions, Shortage, Step};

/// The plugin registration socket, named as upstream.
const SOCKET: &str = "kubelet.sock";
const VERSION: &str = "v1beta1";
/// How long after startup plugins may take to re-register before pods that need them are rejected.
const REREGISTRATION_TIMEOUT: Duration = Duration::from_secs(60);

/// Capacity and allocatable device count, by resource.
pub(crate) type DeviceCounts = BTreeMap<String, (usize, usize)>;

/// The device manager of a node.
pub(crate) struct DeviceManager {
    /// For tasks and connections that may outlive the manager.
    weak_self: Weak<Self>,
    /// Socket directory; `None` if plugins are disabled.
    dir: Option<PathBuf>,
    checkpoint: Checkpoint,
    state: Mutex<DeviceState>,
    /// Plugins by resource, each with its ListAndWatch task.
    plugins: Mutex<BTreeMap<String, (Plugin, AbortOnDropHandle<()>)>>,
    counts: watch::Sender<DeviceCounts>,
    clock: Clock,
    started_at: Timestamp,
}

impl DeviceManager {
    /// Creates the manager and restores allocations from the checkpoint. `plugins` enables device plugins.
    pub(crate) fn new(plugins: bool, data_dir: &Path, clock: Clock) -> Arc<Self> {
        let dir = plugins.then(|| data_dir.join(DEVICE_PLUGINS));
        let checkpoint = Checkpoint::new(data_dir, "devices.json");
        let state: DeviceState = if dir.is_some() { checkpoint.load() } else { DeviceState::default() };
        Arc::new_cyclic(|weak_self| Self {
            weak_self: Weak::clone(weak_self),
            dir,
            checkpoint,
            counts: watch::Sender::new(state.counts()),
            state: Mutex::new(state),
            plugins: Mutex::default(),
            started_at: clock.now(),
            clock,
        })
    }

    /// Subscribes to the device counts for the node status.
    pub(crate) fn counts(&self) -> watch::Receiver<DeviceCounts> {
        self.counts.subscribe()
    }

    /// Updates the device state and notifies subscribers if the counts changed.
    fn change(&self, change: impl FnOnce(&mut DeviceState)) {
        let mut state = self.state.lock();
        change(&mut state);
        let counts = state.counts();
        // Publish under the lock, so that updates cannot be reordered.
        self.counts.send_if_modified(|old| std::mem::replace(old, counts.clone()) != counts);
    }

    fn set_options(&self, resource: &str, options: PluginOptions) {
        let mut state = self.state.lock();
        if state.set_options(resource, options) {
            self.checkpoint.save(&*state);
        }
    }

    /// Serves plugin registration until dropped.
    pub(crate) async fn run(&self) {
        let Some(dir) = &self.dir else { return std::future::pending().await };
        if let Err(error) = self.serve(dir).await {
            tracing::error!(dir = %dir.display(), error, "cannot serve device plugin registration");
        }
        std::future::pending::<()>().await;
    }

    async fn serve(&self, dir: &Path) -> Result<(), String> {
        let failed = |error: std::io::Error| error.to_string();
        fs::create_dir_all(dir).map_err(failed)?;
        // Removing their sockets makes plugins register again.
        for entry in fs::read_dir(dir).map_err(failed)?.flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
                let _ = fs::remove_file(entry.path());
            }
        }
        let incoming = corten_grpc::listen(&dir.join(SOCKET)).map_err(failed)?;
        let service =
            RegistrationServer::new(RegistrationService { devices: Weak::clone(&self.weak_self), dir: dir.to_owned() });
        Server::builder().add_service(service).serve_with_incoming(incoming).await.map_err(|error| chain(&error))
    }

    /// Validates and registers a plugin. The newest registration for a resource wins: it is a restart or a replacement.
    fn add_plugin(&self, resource: &str, versions: &[String], channel: Channel) -> Result<(), String> {
        if !versions.iter().any(|version| version == VERSION) {
            return Err(format!("unsupported device plugin API versions {versions:?}; expected {VERSION}"));
        }
        if !is_extended(resource) {
            return Err(format!("{resource:?} is not a valid extended resource name, such as example.com/gpu"));
        }
        tracing::info!(resource, "registering device plugin");
        let plugin = Plugin::new(channel);
        let watch_devices = plugin::watch_devices(Weak::clone(&self.weak_self), resource.to_owned(), plugin.clone());
        let task = AbortOnDropHandle::new(tokio::spawn(watch_devices));
        let mut plugins = self.plugins.lock();
        plugins.insert(resource.to_owned(), (plugin, task));
        Ok(())
    }

    fn plugin(&self, resource: &str) -> Option<Plugin> {
        let plugins = self.plugins.lock();
        plugins.get(resource).map(|(plugin, _)| plugin.clone())
    }

    /// Allocates a pod's devices. Idempotent. `is_running` is whether any of its containers runs; `is_finished` reports
    /// whether another pod no longer needs its devices.
    pub(crate) async fn allocate(
        &self,
        pod: &Pod,
        is_running: bool,
        is_finished: impl Fn(&str) -> bool,
    ) -> Result<(), AllocationError> {
        let uid = pod.uid().unwrap_or_default();
        loop {
            let step = self.state.lock().next_step(pod, is_running);
            match step {
                Ok(None) => return Ok(()),
                Ok(Some(Step::Choose(choice))) => {
                    let prefers = self.state.lock().options(&choice.resource).prefers;
                    let preferred = match self.plugin(&choice.resource).filter(|_| prefers) {
                        Some(plugin) => plugin.preferred(&choice).await,
                        None => Vec::new(),
                    };
                    self.state.lock().reserve(&uid, &choice, &preferred);
                }
                Ok(Some(Step::Allocate(claim))) => {
                    let response = match self.plugin(&claim.resource) {
                        Some(plugin) => plugin.allocate(&claim.devices).await,
                        None => Err("plugin is not registered".to_owned()),
                    };
                    let mut state = self.state.lock();
                    match response {
                        Ok(options) => state.set_run_options(&claim, options),
                        Err(why) => {
                            state.cancel(&claim);
                            let why = format!("device plugin for {} failed to allocate devices: {why}", claim.resource);
                            return Err(AllocationError::Devices(why));
                        }
                    }
                    self.checkpoint.save(&*state);
                }
                Err(shortage) => return Err(self.classify_shortage(&shortage, is_finished)),
            }
        }
    }

    fn classify_shortage(&self, shortage: &Shortage, is_finished: impl Fn(&str) -> bool) -> AllocationError {
        let Shortage { resource, requested, available, holders, awaits_plugin: is_expected, is_loss } = shortage;
        let may_return = *is_expected && self.clock.since(self.started_at) < REREGISTRATION_TIMEOUT;
        if may_return || holders.iter().any(|holder| is_finished(holder)) {
            return AllocationError::Transient;
        }
        let why = format!(
            "requested number of devices unavailable for {resource}. Requested: {requested}, Available: {available}"
        );
        if *is_loss && !is_expected { AllocationError::DevicesLost(why) } else { AllocationError::Devices(why) }
    }

    /// Returns the run options for a container's devices, calling PreStartContainer where the plugin requires it.
    pub(crate) async fn run_options(&self, uid: &str, container: &str) -> Result<RunOptions, String> {
        let claims = self.state.lock().allocations(uid, container);
        let mut all = RunOptions::default();
        for claim in claims {
            let resource = &claim.resource;
            let prepares = self.state.lock().options(resource).prepares;
            if prepares {
                let plugin =
                    self.plugin(resource).ok_or_else(|| format!("device plugin for {resource} is not registered"))?;
                plugin.pre_start(&claim.devices).await.map_err(|why| format!("{resource}: {why}"))?;
            }
            all.merge(claim.equipment.unwrap_or_default());
        }
        Ok(all)
    }

    /// Releases the devices of all pods for which `keeps` is false.
    pub(crate) fn retain(&self, keeps: impl Fn(&str) -> bool) {
        let mut state = self.state.lock();
        if state.retain(keeps) {
            self.checkpoint.save(&*state);
        }
    }
}

#[async_trait]
impl Handler for DeviceManager {
    fn kind(&self) -> &'static str {
        "DevicePlugin"
    }

    /// A device plugin's name is its resource name.
    async fn register(&self, plugin: &plugins::Plugin) -> Result<(), String> {
        self.add_plugin(&plugin.name, &plugin.versions, plugin.connect())
    }

    /// Nothing to do: the end of its ListAndWatch stream marks its devices unhealthy.
    async fn deregister(&self, _: &plugins::Plugin) {}
}

/// The gRPC registration service.
struct RegistrationService {
    /// Connections may outlive the agent.
    devices: Weak<DeviceManager>,
    dir: PathBuf,
}

/// Whether a name is a valid extended resource name, such as `example.com/gpu`.
fn is_extended(name: &str) -> bool {
    let native = !name.contains('/') || name.contains("kubernetes.io/") || name.starts_with("requests.");
    !native && corten_api::label::key_problems(&format!("requests.{name}")).is_empty()
}

#[async_trait]
impl Registration for RegistrationService {
    async fn register(&self, request: Request<RegisterRequest>) -> Result<Response<Empty>, Status> {
        // Options in the request are ignored, as upstream; they come from GetDevicePluginOptions.
        let RegisterRequest { version, endpoint, resource_name, .. } = request.into_inner();
        if endpoint.is_empty() || endpoint.contains(['/', '\0']) || [".", "..", SOCKET].contains(&&*endpoint) {
            return Err(Status::invalid_argument(format!(
                "{endpoint:?} is not a valid socket name in the device plugin directory"
            )));
        }
        let Some(devices) = self.devices.upgrade() else { return Err(Status::unavailable("the node has stopped")) };
        let channel = plugins::connect(&self.dir, Path::new(&endpoint));
        devices.add_plugin(&resource_name, &[version], channel).map_err(Status::invalid_argument)?;
        Ok(Response::new(Empty {}))
    }
}
