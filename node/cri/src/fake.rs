//! Fake CRI runtime for tests. Keeps one sandbox and its containers in memory, and records mutating calls.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use corten_grpc::cri::runtime_service_server::{RuntimeService, RuntimeServiceServer};
use corten_grpc::cri::*;
use corten_grpc::tonic::transport::Server;
use corten_grpc::tonic::{Request, Response, Status, async_trait};
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;

#[derive(Clone, Default)]
pub(crate) struct Fake(Arc<Mutex<World>>);

#[derive(Default)]
pub(crate) struct World {
    pub(crate) sandbox: Option<PodSandbox>,
    pub(crate) containers: Vec<ContainerStatus>,
    /// Mutating calls, in order.
    pub(crate) asked: Vec<String>,
    /// If set, the next start fails and leaves the container in this state.
    pub(crate) fails_as: Option<ContainerState>,
    /// Number of containers created.
    made: usize,
}

type Answer<T> = Result<Response<T>, Status>;

impl Fake {
    /// Starts a fake runtime on a socket in the given directory.
    pub(crate) fn serve(folder: &Path) -> (Self, PathBuf) {
        let (own, socket) = (Self::default(), folder.join("cri.sock"));
        let incoming = UnixListenerStream::new(UnixListener::bind(&socket).expect("a socket"));
        let server = Server::builder().add_service(RuntimeServiceServer::new(own.clone()));
        tokio::spawn(server.serve_with_incoming(incoming));
        (own, socket)
    }

    pub(crate) fn world(&self) -> MutexGuard<'_, World> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a call and applies its change to a container.
    fn change(&self, id: &str, what: &str, change: impl FnOnce(&mut ContainerStatus)) -> Result<(), Status> {
        let mut world = self.world();
        world.asked.push(format!("{what} {id}"));
        let found = world.containers.iter_mut().find(|own| own.id == id);
        found.map(change).ok_or_else(|| Status::not_found(id))
    }
}

/// Implements the service: first the unimplemented calls (name, request and response type), then the implemented ones.
macro_rules! service {
    ({ $($refused:ident: $request:ident, $response:ident;)* } $($answered:tt)*) => {
        #[async_trait]
        impl RuntimeService for Fake {
            $($answered)*

            $(async fn $refused(&self, _: Request<$request>) -> Answer<$response> {
                Err(Status::unimplemented(stringify!($refused)))
            })*
        }
    };
}

service! {
    {
        version: VersionRequest, VersionResponse;
        status: StatusRequest, StatusResponse;
        runtime_config: RuntimeConfigRequest, RuntimeConfigResponse;
        stop_pod_sandbox: StopPodSandboxRequest, StopPodSandboxResponse;
        remove_pod_sandbox: RemovePodSandboxRequest, RemovePodSandboxResponse;
        exec_sync: ExecSyncRequest, ExecSyncResponse;
        exec: ExecRequest, ExecResponse;
        attach: AttachRequest, AttachResponse;
        port_forward: PortForwardRequest, PortForwardResponse;
        container_stats: ContainerStatsRequest, ContainerStatsResponse;
        list_container_stats: ListContainerStatsRequest, ListContainerStatsResponse;
        pod_sandbox_stats: PodSandboxStatsRequest, PodSandboxStatsResponse;
        list_pod_sandbox_stats: ListPodSandboxStatsRequest, ListPodSandboxStatsResponse;
        update_container_resources: UpdateContainerResourcesRequest, UpdateContainerResourcesResponse;
        update_runtime_config: UpdateRuntimeConfigRequest, UpdateRuntimeConfigResponse;
    }

    async fn run_pod_sandbox(&self, request: Request<RunPodSandboxRequest>) -> Answer<RunPodSandboxResponse> {
        let PodSandboxConfig { metadata, labels, .. } = request.into_inner().config.unwrap_or_default();
        let own = PodSandbox { id: "s1".to_owned(), metadata, labels, ..PodSandbox::default() };
        self.world().sandbox = Some(own);
        Ok(Response::new(RunPodSandboxResponse { pod_sandbox_id: "s1".to_owned() }))
    }

    async fn list_pod_sandbox(&self, _: Request<ListPodSandboxRequest>) -> Answer<ListPodSandboxResponse> {
        let items = self.world().sandbox.iter().cloned().collect();
        Ok(Response::new(ListPodSandboxResponse { items }))
    }

    async fn pod_sandbox_status(&self, _: Request<PodSandboxStatusRequest>) -> Answer<PodSandboxStatusResponse> {
        if self.world().sandbox.is_none() {
            return Err(Status::not_found("the sandbox"));
        }
        let spec = r#"{"runtimeSpec": {"linux": {"namespaces": [{"type": "network", "path": "/run/netns/a"}]}}}"#;
        let info = HashMap::from([("info".to_owned(), spec.to_owned())]);
        Ok(Response::new(PodSandboxStatusResponse { status: Some(PodSandboxStatus::default()), info }))
    }

    async fn list_containers(&self, _: Request<ListContainersRequest>) -> Answer<ListContainersResponse> {
        let listed = |own: &ContainerStatus| Container {
            id: own.id.clone(),
            pod_sandbox_id: "s1".to_owned(),
            metadata: own.metadata.clone(),
            state: own.state,
            labels: own.labels.clone(),
            ..Container::default()
        };
        let containers = self.world().containers.iter().map(listed).collect();
        Ok(Response::new(ListContainersResponse { containers }))
    }

    async fn container_status(&self, request: Request<ContainerStatusRequest>) -> Answer<ContainerStatusResponse> {
        let id = request.into_inner().container_id;
        let status = self.world().containers.iter().find(|own| own.id == id).cloned();
        let status = Some(status.ok_or_else(|| Status::not_found(id))?);
        Ok(Response::new(ContainerStatusResponse { status, info: HashMap::new() }))
    }

    async fn create_container(&self, request: Request<CreateContainerRequest>) -> Answer<CreateContainerResponse> {
        let CreateContainerRequest { config, sandbox_config, .. } = request.into_inner();
        let ContainerConfig { metadata, labels, linux, .. } = config.unwrap_or_default();
        let mut world = self.world();
        if world.containers.iter().any(|own| own.metadata == metadata) {
            return Err(Status::unknown("failed to reserve container name"));
        }
        let wants = linux.and_then(|own| own.security_context).is_some_and(|own| own.privileged);
        let may = sandbox_config.and_then(|own| own.linux?.security_context).is_some_and(|own| own.privileged);
        if wants && !may {
            return Err(Status::unknown("no privileged container allowed in sandbox"));
        }
        world.made += 1;
        let id = format!("c{}", world.made);
        let state = ContainerState::ContainerCreated.into();
        world.containers.push(ContainerStatus { id: id.clone(), metadata, labels, state, ..Default::default() });
        Ok(Response::new(CreateContainerResponse { container_id: id }))
    }

    async fn start_container(&self, request: Request<StartContainerRequest>) -> Answer<StartContainerResponse> {
        let fails_as = self.world().fails_as.take();
        let state = fails_as.unwrap_or(ContainerState::ContainerRunning);
        self.change(&request.into_inner().container_id, "start", |own| own.state = state.into())?;
        match fails_as {
            Some(_) => Err(Status::unknown("it does not start")),
            None => Ok(Response::new(StartContainerResponse {})),
        }
    }

    async fn stop_container(&self, request: Request<StopContainerRequest>) -> Answer<StopContainerResponse> {
        let StopContainerRequest { container_id, timeout } = request.into_inner();
        let ended = |own: &mut ContainerStatus| own.state = ContainerState::ContainerExited.into();
        self.change(&container_id, &format!("stop within {timeout} s"), ended)?;
        Ok(Response::new(StopContainerResponse {}))
    }

    async fn remove_container(&self, request: Request<RemoveContainerRequest>) -> Answer<RemoveContainerResponse> {
        let id = request.into_inner().container_id;
        self.change(&id, "remove", |_| {})?;
        self.world().containers.retain(|own| own.id != id);
        Ok(Response::new(RemoveContainerResponse {}))
    }

    async fn reopen_container_log(
        &self,
        request: Request<ReopenContainerLogRequest>,
    ) -> Answer<ReopenContainerLogResponse> {
        self.change(&request.into_inner().container_id, "reopen", |_| {})?;
        Ok(Response::new(ReopenContainerLogResponse {}))
    }
}
