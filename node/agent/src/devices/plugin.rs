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

use super::Devices;
use super::equipment::Equipment;
use super::ledger::{Choice, Ledger, Wishes};

/// Timeout of plugin calls; the same as upstream's for PreStartContainer.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long a plugin may take to open its socket after registering.
const OPENING: Duration = Duration::from_secs(10);
const AGAIN: Duration = Duration::from_millis(100);
/// The devices of a plugin that stays disconnected this long are removed, as upstream.
const FORGOTTEN: Duration = Duration::from_secs(300);
const HEALTHY: &str = "Healthy";

#[derive(Clone)]
pub(super) struct Plugin(DevicePluginClient<Channel>);

impl Plugin {
    pub(super) fn new(channel: Channel) -> Self {
        Self(DevicePluginClient::new(channel))
    }

    /// Calls GetPreferredAllocation. Returns no devices on failure.
    pub(super) async fn preferred(&self, choice: &Choice) -> Vec<String> {
        let request = ContainerPreferredAllocationRequest {
            available_device_ids: choice.available.iter().cloned().collect(),
            must_include_device_ids: choice.own.iter().take(choice.count).cloned().collect(),
            allocation_size: i32::try_from(choice.count).unwrap_or(i32::MAX),
        };
        let request = PreferredAllocationRequest { container_requests: vec![request] };
        match answer(self.0.clone().get_preferred_allocation(request)).await {
            Ok(answer) => answer.container_responses.into_iter().flat_map(|own| own.device_ids).collect(),
            Err(error) => {
                tracing::warn!(resource = choice.resource, error, "device plugin GetPreferredAllocation failed");
                Vec::new()
            }
        }
    }

    /// Calls Allocate and returns the run options for these devices.
    pub(super) async fn allocate(&self, devices: &BTreeSet<String>) -> Result<Equipment, String> {
        let devices_ids = devices.iter().cloned().collect();
        let request = AllocateRequest { container_requests: vec![ContainerAllocateRequest { devices_ids }] };
        let answer = answer(self.0.clone().allocate(request)).await?;
        let mut answers = answer.container_responses.into_iter();
        match (answers.next(), answers.next()) {
            (Some(answer), None) => Equipment::of(answer),
            _ => Err("expected exactly one container in the Allocate response".to_owned()),
        }
    }

    /// Calls PreStartContainer.
    pub(super) async fn prepare(&self, devices: &BTreeSet<String>) -> Result<(), String> {
        let request = PreStartContainerRequest { devices_ids: devices.iter().cloned().collect() };
        answer(self.0.clone().pre_start_container(request)).await.map(drop)
    }
}

async fn answer<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, String> {
    match tokio::time::timeout(PATIENCE, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(format!("{:?}: {}", status.code(), status.message())),
        Err(_) => Err(format!("no response within {} s", PATIENCE.as_secs())),
    }
}

/// Keeps the device state in sync with a plugin's ListAndWatch stream, until a newer registration replaces it.
pub(super) async fn follow(devices: Weak<Devices>, resource: String, plugin: Plugin) {
    let Plugin(mut client) = plugin;
    let change = |change: &dyn Fn(&mut Ledger)| {
        if let Some(devices) = devices.upgrade() {
            devices.change(change);
        }
    };
    let meet = async {
        loop {
            match client.get_device_plugin_options(Empty {}).await {
                Ok(options) => return options.into_inner(),
                Err(_) => tokio::time::sleep(AGAIN).await,
            }
        }
    };
    let met = tokio::time::timeout(OPENING, meet).await;
    if let Ok(own) = met {
        let wishes = Wishes { prefers: own.get_preferred_allocation_available, prepares: own.pre_start_required };
        if let Some(devices) = devices.upgrade() {
            devices.meet(&resource, wishes);
        }
        // No timeout: many plugins respond only with their first list, after device discovery.
        if let Ok(lists) = client.list_and_watch(Empty {}).await {
            let mut lists = lists.into_inner();
            while let Ok(Some(list)) = lists.message().await {
                let all = list.devices.into_iter().map(|device| (device.id, device.health == HEALTHY));
                let all: BTreeMap<String, bool> = all.collect();
                change(&|ledger| ledger.list(&resource, all.clone()));
            }
        }
    }
    tracing::warn!(resource, "device plugin disconnected");
    change(&|ledger| ledger.lost(&resource));
    tokio::time::sleep(FORGOTTEN).await;
    change(&|ledger| ledger.list(&resource, BTreeMap::new()));
}
