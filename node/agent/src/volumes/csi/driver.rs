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

use super::Turn;
use super::record::is_driver_name;
use crate::plugins::Plugin;

/// Timeout of a driver call, as upstream.
const PATIENCE: Duration = Duration::from_secs(120);
/// How long to wait for an unregistered driver: registration takes a moment after node startup.
const SOON: Duration = Duration::from_secs(3);
/// Maximum number of characters kept from a driver's error message, so that it fits in an event.
const MOST_WORDS: usize = 700;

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
    pub(super) async fn meet(plugin: &Plugin) -> Result<Self, String> {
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
        let info = driver.answer("GetPluginInfo", identity.get_plugin_info(timed(GetPluginInfoRequest {}))).await?;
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

    async fn answer<T>(
        &self,
        call: &str,
        asked: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, String> {
        match tokio::time::timeout(PATIENCE, asked).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) => {
                let words: String = status.message().chars().take(MOST_WORDS).collect();
                Err(format!("{call} failed: rpc error: code = {:?} desc = {words}", status.code()))
            }
            Err(_) => Err(format!("{call} failed: driver {} did not respond within {PATIENCE:?}", self.plugin.name)),
        }
    }

    /// Calls `NodeGetInfo` for the node's ID, topology and volume limit.
    pub(super) async fn node_info(&self) -> Result<NodeGetInfoResponse, String> {
        self.answer("NodeGetInfo", self.node().node_get_info(timed(NodeGetInfoRequest {}))).await
    }

    pub(super) async fn capabilities(&self) -> Result<Capabilities, String> {
        let asked = timed(NodeGetCapabilitiesRequest {});
        let answer = self.answer("NodeGetCapabilities", self.node().node_get_capabilities(asked)).await?;
        let mut can = Capabilities::default();
        for capability in answer.capabilities {
            let Some(Type::Rpc(own)) = capability.r#type else { continue };
            match own.r#type() {
                rpc::Type::StageUnstageVolume => can.stage = true,
                rpc::Type::ExpandVolume => can.expand = true,
                rpc::Type::SingleNodeMultiWriter => can.single_node_multi_writer = true,
                rpc::Type::VolumeMountGroup => can.volume_mount_group = true,
                rpc::Type::Unknown | rpc::Type::GetVolumeStats | rpc::Type::VolumeCondition => {}
            }
        }
        Ok(can)
    }

    /// Makes a call about a volume. The volume lock is held until the call finishes, even if the caller is cancelled,
    /// because the driver would keep working.
    async fn ask<T: Send>(
        &self,
        turn: &Turn,
        call: &'static str,
        asked: impl Future<Output = Result<Response<T>, Status>> + Send + 'static,
    ) -> Result<(), String> {
        let (driver, turn) = (self.clone(), Arc::clone(turn));
        let work = tokio::spawn(async move {
            let answer = driver.answer(call, asked).await;
            drop(turn);
            answer.map(drop)
        });
        work.await.unwrap_or_else(|error| Err(format!("{call} failed: {error}")))
    }

    pub(super) async fn stage(&self, turn: &Turn, asked: NodeStageVolumeRequest) -> Result<(), String> {
        let mut node = self.node();
        self.ask(turn, "NodeStageVolume", async move { node.node_stage_volume(timed(asked)).await }).await
    }

    pub(super) async fn publish(&self, turn: &Turn, asked: NodePublishVolumeRequest) -> Result<(), String> {
        let mut node = self.node();
        self.ask(turn, "NodePublishVolume", async move { node.node_publish_volume(timed(asked)).await }).await
    }

    pub(super) async fn unpublish(&self, turn: &Turn, volume_id: String, target_path: String) -> Result<(), String> {
        let (mut node, asked) = (self.node(), timed(NodeUnpublishVolumeRequest { volume_id, target_path }));
        self.ask(turn, "NodeUnpublishVolume", async move { node.node_unpublish_volume(asked).await }).await
    }

    pub(super) async fn unstage(
        &self,
        turn: &Turn,
        volume_id: String,
        staging_target_path: String,
    ) -> Result<(), String> {
        let (mut node, asked) = (self.node(), timed(NodeUnstageVolumeRequest { volume_id, staging_target_path }));
        self.ask(turn, "NodeUnstageVolume", async move { node.node_unstage_volume(asked).await }).await
    }

    pub(super) async fn expand(&self, turn: &Turn, asked: NodeExpandVolumeRequest) -> Result<(), String> {
        let mut node = self.node();
        self.ask(turn, "NodeExpandVolume", async move { node.node_expand_volume(timed(asked)).await }).await
    }
}

/// Wraps a message in a request with a gRPC deadline.
fn timed<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(PATIENCE);
    request
}

/// Registered drivers by name.
#[derive(Default)]
pub(super) struct Drivers(watch::Sender<HashMap<String, Driver>>);

impl Drivers {
    pub(super) fn add(&self, driver: Driver) {
        self.0.send_modify(|known| drop(known.insert(driver.plugin.name.clone(), driver)));
    }

    /// Removes a driver unless a newer registration has replaced it. Returns whether it was removed.
    pub(super) fn remove(&self, plugin: &Plugin) -> bool {
        self.0.send_if_modified(|known| {
            let is_it = known.get(&plugin.name).is_some_and(|driver| driver.plugin.is(plugin));
            is_it && known.remove(&plugin.name).is_some()
        })
    }

    /// Returns all registered drivers.
    pub(super) fn all(&self) -> Vec<Driver> {
        self.0.borrow().values().cloned().collect()
    }

    /// Returns a driver, waiting briefly for it to register.
    pub(super) async fn get(&self, name: &str) -> Result<Driver, String> {
        let mut known = self.0.subscribe();
        let found = tokio::time::timeout(SOON, known.wait_for(|known| known.contains_key(name))).await;
        let driver = found.ok().and_then(Result::ok).and_then(|known| known.get(name).cloned());
        driver.ok_or_else(|| format!("driver name {name} not found in the list of registered CSI drivers"))
    }
}
