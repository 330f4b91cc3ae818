//! Device manager tests against a fake plugin.

use corten_grpc::device_plugin::device_plugin_server::{DevicePlugin, DevicePluginServer};
use corten_grpc::device_plugin::{
    AllocateRequest, AllocateResponse, ContainerAllocateResponse, Device, DevicePluginOptions, ListAndWatchResponse,
    PreStartContainerRequest, PreStartContainerResponse, PreferredAllocationRequest, PreferredAllocationResponse,
};
use corten_grpc::registration::registration_server::{
    Registration as PluginRegistration, RegistrationServer as PluginRegistrationServer,
};
use corten_grpc::registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};
use corten_node_settings::{CpuPolicy, NodeSettings};
use futures::stream::{self, BoxStream, StreamExt};
use serde_json::json;

use super::*;
use crate::cpus::CpuManager;
use crate::machine::Processor;
use crate::plugins::Registry;
use crate::testing;

const WIDGET: &str = "example.com/widget";

#[test]
fn extended_resource_names_are_validated() {
    assert!(["example.com/gpu", "a.b/c-d"].into_iter().all(is_extended));
    for wrong in ["", "gpu", "cpu", "kubernetes.io/gpu", "x.kubernetes.io/gpu", "requests.a/b", "a b/c", "a/b/c"] {
        assert!(!is_extended(wrong), "{wrong:?}");
    }
}

/// A plugin with two widgets that requires PreStartContainer.
struct FakePlugin;

#[async_trait]
impl DevicePlugin for FakePlugin {
    type ListAndWatchStream = BoxStream<'static, Result<ListAndWatchResponse, Status>>;

    async fn get_device_plugin_options(&self, _: Request<Empty>) -> Result<Response<DevicePluginOptions>, Status> {
        let options = DevicePluginOptions { pre_start_required: true, get_preferred_allocation_available: false };
        Ok(Response::new(options))
    }

    async fn list_and_watch(&self, _: Request<Empty>) -> Result<Response<Self::ListAndWatchStream>, Status> {
        let device = |id: &str| Device { id: id.to_owned(), health: "Healthy".to_owned(), topology: None };
        let list = ListAndWatchResponse { devices: ["a", "b"].map(device).into() };
        Ok(Response::new(stream::iter([Ok(list)]).chain(stream::pending()).boxed()))
    }

    async fn get_preferred_allocation(
        &self,
        _: Request<PreferredAllocationRequest>,
    ) -> Result<Response<PreferredAllocationResponse>, Status> {
        Err(Status::unimplemented("it does not care"))
    }

    async fn allocate(&self, _: Request<AllocateRequest>) -> Result<Response<AllocateResponse>, Status> {
        let container_responses = vec![ContainerAllocateResponse::default()];
        Ok(Response::new(AllocateResponse { container_responses }))
    }

    async fn pre_start_container(
        &self,
        _: Request<PreStartContainerRequest>,
    ) -> Result<Response<PreStartContainerResponse>, Status> {
        Ok(Response::new(PreStartContainerResponse {}))
    }
}

#[async_trait]
impl PluginRegistration for FakePlugin {
    async fn get_info(&self, _: Request<InfoRequest>) -> Result<Response<PluginInfo>, Status> {
        Ok(Response::new(PluginInfo {
            r#type: "DevicePlugin".to_owned(),
            name: WIDGET.to_owned(),
            endpoint: String::new(),
            supported_versions: vec!["v1alpha1".to_owned(), VERSION.to_owned()],
        }))
    }

    async fn notify_registration_status(
        &self,
        _: Request<RegistrationStatus>,
    ) -> Result<Response<RegistrationStatusResponse>, Status> {
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}

/// Starts a plugin, which accepts connections until the handle is dropped.
fn plugin(data_dir: &Path) -> AbortOnDropHandle<()> {
    let dir = data_dir.join("plugins_registry");
    fs::create_dir_all(&dir).expect("a directory");
    let incoming = corten_grpc::listen(&dir.join("widgets.sock")).expect("a socket");
    let server = Server::builder()
        .add_service(DevicePluginServer::new(FakePlugin))
        .add_service(PluginRegistrationServer::new(FakePlugin));
    AbortOnDropHandle::new(tokio::spawn(async move {
        server.serve_with_incoming(incoming).await.expect("it serves");
    }))
}

/// Starts a device manager, which watches for plugins until the handle is dropped.
fn node(data_dir: &Path) -> (Arc<DeviceManager>, AbortOnDropHandle<()>) {
    let devices = DeviceManager::new(true, data_dir, Clock::system());
    let registry = Registry::new(data_dir, vec![Arc::clone(&devices) as _]);
    (devices, AbortOnDropHandle::new(tokio::spawn(async move { registry.run().await })))
}

async fn wait_for_two_devices(devices: &DeviceManager) {
    let mut amounts = devices.counts();
    let listed = amounts.wait_for(|amounts| amounts.get(WIDGET) == Some(&(2, 2)));
    tokio::time::timeout(Duration::from_secs(30), listed).await.expect("in time").expect("it lives");
}

fn pod(uid: &str, count: &str) -> Pod {
    let container = json!({"name": "c", "resources": {"limits": {WIDGET: count}}});
    testing::pod(json!({"metadata": {"uid": uid}, "spec": {"containers": [container]}}))
}

#[tokio::test]
async fn allocations_are_exclusive_and_survive_restarts() {
    let dir = tempfile::tempdir().expect("a directory");
    let (one, two) = (pod("1", "2"), pod("2", "1"));
    let (serving, (devices, looking)) = (plugin(dir.path()), node(dir.path()));
    wait_for_two_devices(&devices).await;
    assert_eq!(devices.allocate(&one, false, |_| false).await, Ok(()));
    std::assert_matches!(devices.allocate(&two, false, |_| false).await, Err(AllocationError::Devices(_)));
    assert_eq!(
        devices.allocate(&two, false, |uid| uid == "1").await,
        Err(AllocationError::Transient),
        "the holder is terminating"
    );
    assert_eq!(devices.run_options("1", "c").await, Ok(RunOptions::default()));

    drop((serving, looking, devices));
    let (devices, _looking) = node(dir.path());
    assert_eq!(devices.allocate(&one, true, |_| false).await, Ok(()), "a running pod needs no plugin");
    assert_eq!(devices.allocate(&one, false, |_| false).await, Err(AllocationError::Transient), "after a boot it does");
    assert!(devices.run_options("1", "c").await.is_err(), "nothing starts unprepared");

    let _serving = plugin(dir.path());
    wait_for_two_devices(&devices).await;
    assert_eq!(devices.allocate(&one, false, |_| false).await, Ok(()));
    assert_eq!(devices.run_options("1", "c").await, Ok(RunOptions::default()));
    std::assert_matches!(devices.allocate(&two, false, |_| false).await, Err(AllocationError::Devices(_)));
    devices.retain(|uid| uid != "1");
    assert_eq!(devices.allocate(&two, false, |_| false).await, Ok(()));
}

#[tokio::test]
async fn pod_resources_api_reports_allocations() {
    let dir = tempfile::tempdir().expect("a directory");
    let (_serving, (devices, _looking)) = (plugin(dir.path()), node(dir.path()));
    wait_for_two_devices(&devices).await;
    let processors = [0, 1, 2].map(|id| Processor { id, core: id, socket: 0 });
    let reserved_cpus = "0".parse().expect("a set");
    let settings = NodeSettings { cpu_policy: CpuPolicy::Static, reserved_cpus, ..NodeSettings::default() };
    let cpus = CpuManager::new(&settings, &processors, dir.path());
    let amounts = json!({"cpu": "1", "memory": "1Mi", WIDGET: "1"});
    let container = |name: &str, amounts: &serde_json::Value| {
        let resources = json!({"limits": amounts, "requests": amounts});
        json!({"name": name, "resources": resources})
    };
    let plain = json!({"cpu": "100m", "memory": "1Mi"});
    let pod = testing::pod(json!({"metadata": {"uid": "1", "name": "web", "namespace": "demo"}, "spec": {
        "initContainers": [container("init", &plain)],
        "containers": [container("main", &amounts), container("plain", &plain)],
    }}));
    devices.allocate(&pod, false, |_| false).await.expect("there are devices");
    cpus.allocate(&pod, |_| false).expect("there are processors");

    let reported = pod_resources::resources_of(&pod, &devices, &cpus);
    assert_eq!((&*reported.namespace, &*reported.name), ("demo", "web"));
    let summarize = |container: &corten_grpc::pod_resources::ContainerResources| {
        let devices =
            container.devices.iter().map(|device| format!("{}={}", device.resource_name, device.device_ids.join("+")));
        (container.name.clone(), devices.collect::<Vec<_>>(), container.cpu_ids.clone())
    };
    let [main, plain] = ["main", "plain"].map(str::to_owned);
    let expected = [(main, vec![format!("{WIDGET}=a")], vec![1]), (plain, Vec::new(), Vec::new())];
    assert_eq!(reported.containers.iter().map(summarize).collect::<Vec<_>>(), expected);
    assert_eq!(cpus.allocatable().to_string(), "1-2");
    assert_eq!(devices.state.lock().healthy().collect::<Vec<_>>(), [(WIDGET, "a"), (WIDGET, "b")]);
}
