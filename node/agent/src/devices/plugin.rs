//! Client for a device plugin, which may be slow, unresponsive or disconnected at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::Duration;

use corten_grpc::device_plugin::device_plugin_client::DevicePluginClient;
use corten_grpc::device_plugin::{
    AllocateRequest, ContainerAllocateRequest, ContainerPreferredAllocationRequest, Empty, PreStartContainerRequest,
    PreferredAllocationRequest,
};
use corten_grpc::tonic::transport::Channel;
use corten_grpc::tonic::{Response, Status};

use super::DeviceManager;
use super::run_options::RunOptions;
use super::state::{Candidates, DeviceState, PluginOptions};

/// Timeout of plugin calls; the same as upstream's for PreStartContainer.
const RPC_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a plugin may take to open its socket after registering.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The devices of a plugin that stays disconnected this long are removed, as upstream.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(300);
const HEALTHY: &str = "Healthy";

#[derive(Clone)]
pub(super) struct Plugin(DevicePluginClient<Channel>);

impl Plugin {
    pub(super) fn new(channel: Channel) -> Self {
        Self(DevicePluginClient::new(channel))
    }

    /// Calls GetPreferredAllocation. Returns no devices on failure.
    pub(super) async fn preferred(&self, candidates: &Candidates) -> Vec<String> {
        let request = ContainerPreferredAllocationRequest {
            available_device_ids: candidates.available.iter().cloned().collect(),
            must_include_device_ids: candidates.reusable.iter().take(candidates.count).cloned().collect(),
            allocation_size: i32::try_from(candidates.count).unwrap_or(i32::MAX),
        };
        let request = PreferredAllocationRequest { container_requests: vec![request] };
        match with_timeout(self.0.clone().get_preferred_allocation(request)).await {
            Ok(response) => {
                response.container_responses.into_iter().flat_map(|container| container.device_ids).collect()
            }
            Err(error) => {
                tracing::warn!(resource = candidates.resource, error, "device plugin GetPreferredAllocation failed");
                Vec::new()
            }
        }
    }

    /// Calls Allocate and returns the run options for these devices.
    pub(super) async fn allocate(&self, devices: &BTreeSet<String>) -> Result<RunOptions, String> {
        let devices_ids = devices.iter().cloned().collect();
        let request = AllocateRequest { container_requests: vec![ContainerAllocateRequest { devices_ids }] };
        let response = with_timeout(self.0.clone().allocate(request)).await?;
        let mut responses = response.container_responses.into_iter();
        match (responses.next(), responses.next()) {
            (Some(response), None) => RunOptions::from_response(response),
            _ => Err("expected exactly one container in the Allocate response".to_owned()),
        }
    }

    /// Calls PreStartContainer.
    pub(super) async fn pre_start(&self, devices: &BTreeSet<String>) -> Result<(), String> {
        let request = PreStartContainerRequest { devices_ids: devices.iter().cloned().collect() };
        with_timeout(self.0.clone().pre_start_container(request)).await.map(drop)
    }
}

async fn with_timeout<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, String> {
    match tokio::time::timeout(RPC_TIMEOUT, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(format!("{:?}: {}", status.code(), status.message())),
        Err(_) => Err(format!("no response within {} s", RPC_TIMEOUT.as_secs())),
    }
}

/// Keeps the device state in sync with a plugin's ListAndWatch stream, until a newer registration replaces it.
pub(super) async fn watch_devices(devices: Weak<DeviceManager>, resource: String, plugin: Plugin) {
    let Plugin(mut client) = plugin;
    let change = |change: &dyn Fn(&mut DeviceState)| {
        if let Some(devices) = devices.upgrade() {
            devices.change(change);
        }
    };
    let get_options = async {
        loop {
            match client.get_device_plugin_options(Empty {}).await {
                Ok(options) => return options.into_inner(),
                Err(_) => tokio::time::sleep(CONNECT_RETRY_INTERVAL).await,
            }
        }
    };
    let result = tokio::time::timeout(CONNECT_TIMEOUT, get_options).await;
    if let Ok(response) = result {
        let options = PluginOptions {
            prefers: response.get_preferred_allocation_available,
            prepares: response.pre_start_required,
        };
        if let Some(devices) = devices.upgrade() {
            devices.set_options(&resource, options);
        }
        // No timeout: many plugins respond only with their first list, after device discovery.
        if let Ok(lists) = client.list_and_watch(Empty {}).await {
            let mut lists = lists.into_inner();
            while let Ok(Some(list)) = lists.message().await {
                let all = list.devices.into_iter().map(|device| (device.id, device.health == HEALTHY));
                let all: BTreeMap<String, bool> = all.collect();
                change(&|ledger| ledger.set_devices(&resource, all.clone()));
            }
        }
    }
    tracing::warn!(resource, "device plugin disconnected");
    change(&|ledger| ledger.mark_unhealthy(&resource));
    tokio::time::sleep(STOP_GRACE_PERIOD).await;
    change(&|ledger| ledger.set_devices(&resource, BTreeMap::new()));
}
