//! Registered CSI drivers and their gRPC calls.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use corten_grpc::csi::identity_client::IdentityClient;
use corten_grpc::csi::node_client::NodeClient;
use corten_grpc::csi::node_service_capability::{Type, rpc};
use corten_grpc::csi::{
    GetPluginInfoRequest, NodeExpandVolumeRequest, NodeGetCapabilitiesRequest, NodeGetInfoRequest, NodeGetInfoResponse,
    NodePublishVolumeRequest, NodeStageVolumeRequest, NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest,
};
use corten_grpc::tonic::transport::Channel;
use corten_grpc::tonic::{Request, Response, Status};
use tokio::sync::watch;

use super::VolumeGuard;
use super::record::is_driver_name;
use crate::plugins::Plugin;

/// Timeout of a driver call, as upstream.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait for an unregistered driver: registration takes a moment after node startup.
const REGISTRATION_WAIT: Duration = Duration::from_secs(3);
/// Maximum number of characters kept from a driver's error message, so that it fits in an event.
const MAX_MESSAGE_CHARS: usize = 700;

/// Node service capabilities of a driver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Capabilities {
    pub(super) stage: bool,
    pub(super) expand: bool,
    pub(super) single_node_multi_writer: bool,
    pub(super) volume_mount_group: bool,
}

/// Client of a registered driver. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Driver {
    plugin: Plugin,
    channel: Channel,
}

impl Driver {
    /// Connects to a plugin, and validates its name, CSI version and reported identity.
    pub(super) async fn connect(plugin: &Plugin) -> Result<Self, String> {
        let name = &plugin.name;
        if !is_driver_name(name) {
            return Err(format!("invalid CSI driver name {name:?}"));
        }
        if !plugin.versions.iter().any(|version| version.trim_start_matches('v').split('.').next() == Some("1")) {
            return Err(format!(
                "none of the versions specified {:?} are supported: this node supports only CSI 1",
                plugin.versions
            ));
        }
        let driver = Self { plugin: plugin.clone(), channel: plugin.connect() };
        let mut identity = IdentityClient::new(driver.channel.clone());
        let info = driver
            .await_response("GetPluginInfo", identity.get_plugin_info(with_deadline(GetPluginInfoRequest {})))
            .await?;
        if info.name != *name {
            return Err(format!("the driver at its endpoint is {:?}, not {name:?}", info.name));
        }
        Ok(driver)
    }

    pub(super) fn name(&self) -> &str {
        &self.plugin.name
    }

    fn node(&self) -> NodeClient<Channel> {
        NodeClient::new(self.channel.clone())
    }

    async fn await_response<T>(
        &self,
        call: &str,
        rpc: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, String> {
        match tokio::time::timeout(CALL_TIMEOUT, rpc).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => {
                let message: String = status.message().chars().take(MAX_MESSAGE_CHARS).collect();
                Err(format!("{call} failed: rpc error: code = {:?} desc = {message}", status.code()))
            }
            Err(_) => {
                Err(format!("{call} failed: driver {} did not respond within {CALL_TIMEOUT:?}", self.plugin.name))
            }
        }
    }

    /// Calls `NodeGetInfo` for the node's ID, topology and volume limit.
    pub(super) async fn node_info(&self) -> Result<NodeGetInfoResponse, String> {
        self.await_response("NodeGetInfo", self.node().node_get_info(with_deadline(NodeGetInfoRequest {}))).await
    }

    pub(super) async fn capabilities(&self) -> Result<Capabilities, String> {
        let request = with_deadline(NodeGetCapabilitiesRequest {});
        let response = self.await_response("NodeGetCapabilities", self.node().node_get_capabilities(request)).await?;
        let mut capabilities = Capabilities::default();
        for capability in response.capabilities {
            let Some(Type::Rpc(rpc_capability)) = capability.r#type else { continue };
            match rpc_capability.r#type() {
                rpc::Type::StageUnstageVolume => capabilities.stage = true,
                rpc::Type::ExpandVolume => capabilities.expand = true,
                rpc::Type::SingleNodeMultiWriter => capabilities.single_node_multi_writer = true,
                rpc::Type::VolumeMountGroup => capabilities.volume_mount_group = true,
                rpc::Type::Unknown | rpc::Type::GetVolumeStats | rpc::Type::VolumeCondition => {}
            }
        }
        Ok(capabilities)
    }

    /// Makes a call about a volume. The volume lock is held until the call finishes, even if the caller is cancelled,
    /// because the driver would keep working.
    async fn call_locked<T: Send>(
        &self,
        guard: &VolumeGuard,
        call: &'static str,
        rpc: impl Future<Output = Result<Response<T>, Status>> + Send + 'static,
    ) -> Result<(), String> {
        let (driver, guard) = (self.clone(), Arc::clone(guard));
        let work = tokio::spawn(async move {
            let response = driver.await_response(call, rpc).await;
            drop(guard);
            response.map(drop)
        });
        work.await.unwrap_or_else(|error| Err(format!("{call} failed: {error}")))
    }

    pub(super) async fn stage(&self, guard: &VolumeGuard, request: NodeStageVolumeRequest) -> Result<(), String> {
        let mut node = self.node();
        self.call_locked(guard, "NodeStageVolume", async move { node.node_stage_volume(with_deadline(request)).await })
            .await
    }

    pub(super) async fn publish(&self, guard: &VolumeGuard, request: NodePublishVolumeRequest) -> Result<(), String> {
        let mut node = self.node();
        self.call_locked(
            guard,
            "NodePublishVolume",
            async move { node.node_publish_volume(with_deadline(request)).await },
        )
        .await
    }

    pub(super) async fn unpublish(
        &self,
        guard: &VolumeGuard,
        volume_id: String,
        target_path: String,
    ) -> Result<(), String> {
        let (mut node, request) = (self.node(), with_deadline(NodeUnpublishVolumeRequest { volume_id, target_path }));
        self.call_locked(guard, "NodeUnpublishVolume", async move { node.node_unpublish_volume(request).await }).await
    }

    pub(super) async fn unstage(
        &self,
        guard: &VolumeGuard,
        volume_id: String,
        staging_target_path: String,
    ) -> Result<(), String> {
        let (mut node, request) =
            (self.node(), with_deadline(NodeUnstageVolumeRequest { volume_id, staging_target_path }));
        self.call_locked(guard, "NodeUnstageVolume", async move { node.node_unstage_volume(request).await }).await
    }

    pub(super) async fn expand(&self, guard: &VolumeGuard, request: NodeExpandVolumeRequest) -> Result<(), String> {
        let mut node = self.node();
        self.call_locked(
            guard,
            "NodeExpandVolume",
            async move { node.node_expand_volume(with_deadline(request)).await },
        )
        .await
    }
}

/// Wraps a message in a request with a gRPC deadline.
fn with_deadline<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(CALL_TIMEOUT);
    request
}

/// Registered drivers by name.
#[derive(Default)]
pub(super) struct Drivers(watch::Sender<HashMap<String, Driver>>);

impl Drivers {
    pub(super) fn add(&self, driver: Driver) {
        self.0.send_modify(|drivers| drop(drivers.insert(driver.plugin.name.clone(), driver)));
    }

    /// Removes a driver unless a newer registration has replaced it. Returns whether it was removed.
    pub(super) fn remove(&self, plugin: &Plugin) -> bool {
        self.0.send_if_modified(|drivers| {
            let is_same = drivers.get(&plugin.name).is_some_and(|driver| driver.plugin.is_same_registration(plugin));
            is_same && drivers.remove(&plugin.name).is_some()
        })
    }

    /// Returns all registered drivers.
    pub(super) fn all(&self) -> Vec<Driver> {
        self.0.borrow().values().cloned().collect()
    }

    /// Returns a driver, waiting briefly for it to register.
    pub(super) async fn get(&self, name: &str) -> Result<Driver, String> {
        let mut drivers = self.0.subscribe();
        let found =
            tokio::time::timeout(REGISTRATION_WAIT, drivers.wait_for(|registered| registered.contains_key(name))).await;
        let driver = found.ok().and_then(Result::ok).and_then(|registered| registered.get(name).cloned());
        driver.ok_or_else(|| format!("driver name {name} not found in the list of registered CSI drivers"))
    }
}
