//! PodResources v1 API: reports each container's devices and exclusive CPUs to monitoring agents, on its own socket.
//!
//! Behaviour: pkg/kubelet/apis/podresources of Kubernetes v1.36.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Weak};

use corten_api::api::core::v1::Pod;
use corten_base::chain;
use corten_grpc::pod_resources::pod_resources_lister_server::{PodResourcesLister, PodResourcesListerServer};
use corten_grpc::pod_resources::{
    AllocatableResourcesRequest, AllocatableResourcesResponse, ContainerDevices, ContainerResources,
    GetPodResourcesRequest, GetPodResourcesResponse, ListPodResourcesRequest, ListPodResourcesResponse, PodResources,
};
use corten_grpc::tonic::transport::Server;
use corten_grpc::tonic::{Request, Response, Status, async_trait};
use corten_node_settings::CpuSet;
use kube::ResourceExt;

use super::{DeviceManager, SOCKET};
use crate::api_pod::{ContainerKind, containers, is_terminal};
use crate::cpus::CpuManager;
use crate::lookup::Lookup;
use crate::plugins::POD_RESOURCES;

/// The PodResources gRPC service.
pub(crate) struct PodResourcesService {
    /// Connections may outlive the agent.
    pub(crate) devices: Weak<DeviceManager>,
    pub(crate) cpus: Arc<CpuManager>,
    pub(crate) lookup: Lookup,
}

impl PodResourcesService {
    /// Serves until dropped.
    pub(crate) async fn run(self, data_dir: &Path) {
        let dir = data_dir.join(POD_RESOURCES);
        let listening = fs::create_dir_all(&dir).and_then(|()| corten_grpc::listen(&dir.join(SOCKET)));
        let served = match listening {
            Ok(incoming) => {
                let server = Server::builder().add_service(PodResourcesListerServer::new(self));
                server.serve_with_incoming(incoming).await.map_err(|error| chain(&error))
            }
            Err(error) => Err(error.to_string()),
        };
        if let Err(error) = served {
            tracing::error!(dir = %dir.display(), error, "cannot serve the PodResources API");
        }
    }

    fn devices(&self) -> Result<Arc<DeviceManager>, Status> {
        self.devices.upgrade().ok_or_else(|| Status::unavailable("the node has stopped"))
    }
}

fn device(resource: &str, id: &str) -> ContainerDevices {
    ContainerDevices { resource_name: resource.to_owned(), device_ids: vec![id.to_owned()] }
}

fn numbers(cpus: CpuSet) -> Vec<i64> {
    cpus.0.into_iter().map(i64::from).collect()
}

/// Returns the resources of a pod's regular and sidecar containers.
pub(super) fn resources_of(pod: &Pod, devices: &DeviceManager, cpus: &CpuManager) -> PodResources {
    let uid = pod.uid().unwrap_or_default();
    let long_running = pod.spec.iter().flat_map(containers).filter(|(kind, _)| {
        // Upstream also omits init and ephemeral containers.
        matches!(kind, ContainerKind::Sidecar | ContainerKind::Main)
    });
    let of_container = |name: &str| {
        let claims = devices.state.lock().allocations(&uid, name);
        let allocated = claims.iter().flat_map(|claim| claim.devices.iter().map(|id| device(&claim.resource, id)));
        ContainerResources {
            name: name.to_owned(),
            devices: allocated.collect(),
            cpu_ids: numbers(cpus.exclusive_cpus(&uid, name)),
        }
    };
    PodResources {
        name: pod.name_any(),
        namespace: pod.namespace().unwrap_or_default(),
        containers: long_running.map(|(_, container)| of_container(&container.name)).collect(),
    }
}

#[async_trait]
impl PodResourcesLister for PodResourcesService {
    async fn list(&self, _: Request<ListPodResourcesRequest>) -> Result<Response<ListPodResourcesResponse>, Status> {
        let (devices, views) = (self.devices()?, self.lookup.pods());
        let pods = views.iter().filter(|view| !is_terminal(&view.pod));
        let pod_resources = pods.map(|view| resources_of(&view.pod, &devices, &self.cpus)).collect();
        Ok(Response::new(ListPodResourcesResponse { pod_resources }))
    }

    async fn get_allocatable_resources(
        &self,
        _: Request<AllocatableResourcesRequest>,
    ) -> Result<Response<AllocatableResourcesResponse>, Status> {
        let devices = self.devices()?.state.lock().healthy().map(|(resource, id)| device(resource, id)).collect();
        Ok(Response::new(AllocatableResourcesResponse { devices, cpu_ids: numbers(self.cpus.allocatable()) }))
    }

    async fn get(&self, request: Request<GetPodResourcesRequest>) -> Result<Response<GetPodResourcesResponse>, Status> {
        let GetPodResourcesRequest { pod_name, pod_namespace } = request.into_inner();
        let missing = || Status::not_found(format!("pod {pod_name} in namespace {pod_namespace} not found"));
        let view = self.lookup.pod(&pod_namespace, &pod_name).ok_or_else(missing)?;
        let devices = self.devices()?;
        let pod_resources = Some(resources_of(&view.pod, &devices, &self.cpus));
        Ok(Response::new(GetPodResourcesResponse { pod_resources }))
    }
}
