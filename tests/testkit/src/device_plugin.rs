//! Test device plugin: registers with the node, advertises devices and handles allocation.

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result};
use corten_grpc::device_plugin::device_plugin_server::{DevicePlugin as Service, DevicePluginServer};
use corten_grpc::device_plugin::registration_client::RegistrationClient;
use corten_grpc::device_plugin::{
    AllocateRequest, AllocateResponse, ContainerAllocateResponse, ContainerPreferredAllocationResponse, Device,
    DevicePluginOptions, DeviceSpec, Empty, ListAndWatchResponse, PreStartContainerRequest, PreStartContainerResponse,
    PreferredAllocationRequest, PreferredAllocationResponse, RegisterRequest,
};
use corten_grpc::tonic::transport::Server;
use corten_grpc::tonic::{Request, Response, Status, async_trait};
use futures::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const SOCKET: &str = "testkit.sock";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Health of each device, by ID.
type Health = BTreeMap<String, bool>;

/// A plugin that runs until dropped and re-registers whenever the node agent restarts.
///
/// A container gets each device read-only as `/dev/ID`, and the IDs in `$DEVICES`. The preferred allocation is the last
/// devices.
pub struct DevicePlugin {
    health: watch::Sender<Health>,
    calls: Arc<Mutex<Vec<String>>>,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl DevicePlugin {
    /// Starts a plugin that registers in this directory. `devices` maps IDs to host device nodes.
    pub fn start(dir: &Path, resource: &str, devices: BTreeMap<String, PathBuf>) -> Result<Self> {
        let health = watch::Sender::new(devices.keys().map(|id| (id.clone(), true)).collect());
        let (calls, stop) = (Arc::default(), CancellationToken::new());
        let service = PluginService { devices, health: health.clone(), calls: Arc::clone(&calls) };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("no runtime")?;
        let (dir, resource, cancel) = (dir.to_owned(), resource.to_owned(), stop.clone());
        let thread = std::thread::spawn(move || {
            runtime.block_on(cancel.run_until_cancelled(serve(&dir, &resource, service)));
        });
        Ok(Self { health, calls, stop, thread: Some(thread) })
    }

    /// Marks a device healthy or unhealthy.
    pub fn set_health(&self, id: &str, is_healthy: bool) {
        self.health.send_modify(|health| {
            health.insert(id.to_owned(), is_healthy);
        });
    }

    /// Returns the calls received so far: `allocate ID…` and `prepare ID…`.
    #[must_use]
    pub fn calls(&self) -> Vec<String> {
        self.calls.lock().clone()
    }
}

impl Drop for DevicePlugin {
    fn drop(&mut self) {
        self.stop.cancel();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Serves the plugin, and restarts whenever the socket is removed, which signals a node agent restart.
async fn serve(dir: &Path, resource: &str, service: PluginService) {
    let socket = dir.join(SOCKET);
    loop {
        if let Ok(incoming) = corten_grpc::listen(&socket) {
            let server = Server::builder().add_service(DevicePluginServer::new(service.clone()));
            tokio::select! {
                _ = server.serve_with_incoming(incoming) => {}
                () = register(dir, resource, &socket) => {}
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Registers the plugin and returns once its socket is removed.
async fn register(dir: &Path, resource: &str, socket: &Path) {
    let mut node = RegistrationClient::new(corten_grpc::connect(&dir.join("kubelet.sock")));
    let request = RegisterRequest {
        version: "v1beta1".to_owned(),
        endpoint: SOCKET.to_owned(),
        resource_name: resource.to_owned(),
        // Makes the node agent call `GetDevicePluginOptions`.
        options: None,
    };
    while socket.exists() && node.register(request.clone()).await.is_err() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    while socket.exists() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

#[derive(Clone)]
struct PluginService {
    devices: BTreeMap<String, PathBuf>,
    health: watch::Sender<Health>,
    calls: Arc<Mutex<Vec<String>>>,
}

impl PluginService {
    fn record_call(&self, what: &str, devices: &[String]) {
        let line = format!("{what} {}", devices.join(" "));
        self.calls.lock().push(line);
    }

    fn allocate_devices(&self, ids: &[String]) -> Result<ContainerAllocateResponse, Status> {
        self.record_call("allocate", ids);
        let device = |id: &String| {
            let path = self.devices.get(id).ok_or_else(|| Status::not_found(format!("there is no device {id}")))?;
            let (container_path, host_path) = (format!("/dev/{id}"), path.display().to_string());
            Ok(DeviceSpec { container_path, host_path, permissions: "r".to_owned() })
        };
        Ok(ContainerAllocateResponse {
            envs: HashMap::from([("DEVICES".to_owned(), ids.join(","))]),
            devices: ids.iter().map(device).collect::<Result<_, Status>>()?,
            ..ContainerAllocateResponse::default()
        })
    }
}

fn device_list(health: &Health) -> ListAndWatchResponse {
    let device = |(id, is_healthy): (&String, &bool)| Device {
        id: id.clone(),
        health: if *is_healthy { "Healthy" } else { "Unhealthy" }.to_owned(),
        topology: None,
    };
    ListAndWatchResponse { devices: health.iter().map(device).collect() }
}

#[async_trait]
impl Service for PluginService {
    type ListAndWatchStream = Pin<Box<dyn Stream<Item = Result<ListAndWatchResponse, Status>> + Send>>;

    async fn get_device_plugin_options(&self, _: Request<Empty>) -> Result<Response<DevicePluginOptions>, Status> {
        let options = DevicePluginOptions { pre_start_required: true, get_preferred_allocation_available: true };
        Ok(Response::new(options))
    }

    async fn list_and_watch(&self, _: Request<Empty>) -> Result<Response<Self::ListAndWatchStream>, Status> {
        let mut health = self.health.subscribe();
        health.mark_changed();
        let lists = stream::unfold(health, |mut health| async move {
            health.changed().await.ok()?;
            let list = device_list(&health.borrow_and_update());
            Some((Ok(list), health))
        });
        Ok(Response::new(lists.boxed()))
    }

    async fn get_preferred_allocation(
        &self,
        request: Request<PreferredAllocationRequest>,
    ) -> Result<Response<PreferredAllocationResponse>, Status> {
        let requests = request.into_inner().container_requests;
        let container_responses = requests.into_iter().map(|request| {
            let device_ids = request.available_device_ids.into_iter().rev().collect();
            ContainerPreferredAllocationResponse { device_ids }
        });
        Ok(Response::new(PreferredAllocationResponse { container_responses: container_responses.collect() }))
    }

    async fn allocate(&self, request: Request<AllocateRequest>) -> Result<Response<AllocateResponse>, Status> {
        let requests = request.into_inner().container_requests;
        let container_responses =
            requests.iter().map(|container| self.allocate_devices(&container.devices_ids)).collect::<Result<_, _>>()?;
        Ok(Response::new(AllocateResponse { container_responses }))
    }

    async fn pre_start_container(
        &self,
        request: Request<PreStartContainerRequest>,
    ) -> Result<Response<PreStartContainerResponse>, Status> {
        self.record_call("prepare", &request.into_inner().devices_ids);
        Ok(Response::new(PreStartContainerResponse {}))
    }
}
