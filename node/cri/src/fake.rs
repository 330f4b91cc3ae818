//! Fake CRI runtime for tests. Keeps one sandbox and its containers in memory, and records mutating calls.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_grpc::cri::runtime_service_server::{RuntimeService, RuntimeServiceServer};
use corten_grpc::cri::*;
use corten_grpc::tonic::transport::Server;
use corten_grpc::tonic::{Request, Response, Status, async_trait};
use parking_lot::{Mutex, MutexGuard};
use tokio::net::UnixListener;
use tokio_stream::wrappers::UnixListenerStream;

#[derive(Clone, Default)]
pub(crate) struct Fake(Arc<Mutex<FakeState>>);

#[derive(Default)]
pub(crate) struct FakeState {
    pub(crate) sandbox: Option<PodSandbox>,
    pub(crate) containers: Vec<ContainerStatus>,
    /// Mutating calls, in order.
    pub(crate) calls: Vec<String>,
    /// If set, the next start fails and leaves the container in this state.
    pub(crate) fails_as: Option<ContainerState>,
    /// Number of containers created.
    created: usize,
}

type RpcResult<T> = Result<Response<T>, Status>;

impl Fake {
    /// Starts a fake runtime on a socket in the given directory.
    pub(crate) fn serve(dir: &Path) -> (Self, PathBuf) {
        let (fake, socket) = (Self::default(), dir.join("cri.sock"));
        let incoming = UnixListenerStream::new(UnixListener::bind(&socket).expect("a socket"));
        let server = Server::builder().add_service(RuntimeServiceServer::new(fake.clone()));
        tokio::spawn(server.serve_with_incoming(incoming));
        (fake, socket)
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, FakeState> {
        self.0.lock()
    }

    /// Records a call and applies its change to a container.
    fn change(&self, id: &str, what: &str, change: impl FnOnce(&mut ContainerStatus)) -> Result<(), Status> {
        let mut state = self.state();
        state.calls.push(format!("{what} {id}"));
        let found = state.containers.iter_mut().find(|container| container.id == id);
        found.map(change).ok_or_else(|| Status::not_found(id))
    }
}

/// Implements the service: first the unimplemented calls (name, request and response type), then the implemented ones.
macro_rules! service {
    ({ $($unimplemented:ident: $request:ident, $response:ident;)* } $($implemented:tt)*) => {
        #[async_trait]
        impl RuntimeService for Fake {
            $($implemented)*

            $(async fn $unimplemented(&self, _: Request<$request>) -> RpcResult<$response> {
                Err(Status::unimplemented(stringify!($unimplemented)))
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

    async fn run_pod_sandbox(&self, request: Request<RunPodSandboxRequest>) -> RpcResult<RunPodSandboxResponse> {
        let PodSandboxConfig { metadata, labels, .. } = request.into_inner().config.unwrap_or_default();
        let sandbox = PodSandbox { id: "s1".to_owned(), metadata, labels, ..PodSandbox::default() };
        self.state().sandbox = Some(sandbox);
        Ok(Response::new(RunPodSandboxResponse { pod_sandbox_id: "s1".to_owned() }))
    }

    async fn list_pod_sandbox(&self, _: Request<ListPodSandboxRequest>) -> RpcResult<ListPodSandboxResponse> {
        let items = self.state().sandbox.iter().cloned().collect();
        Ok(Response::new(ListPodSandboxResponse { items }))
    }

    async fn pod_sandbox_status(&self, _: Request<PodSandboxStatusRequest>) -> RpcResult<PodSandboxStatusResponse> {
        if self.state().sandbox.is_none() {
            return Err(Status::not_found("the sandbox"));
        }
        let spec = r#"{"runtimeSpec": {"linux": {"namespaces": [{"type": "network", "path": "/run/netns/a"}]}}}"#;
        let info = HashMap::from([("info".to_owned(), spec.to_owned())]);
        Ok(Response::new(PodSandboxStatusResponse { status: Some(PodSandboxStatus::default()), info }))
    }

    async fn list_containers(&self, _: Request<ListContainersRequest>) -> RpcResult<ListContainersResponse> {
        let listed = |status: &ContainerStatus| Container {
            id: status.id.clone(),
            pod_sandbox_id: "s1".to_owned(),
            metadata: status.metadata.clone(),
            state: status.state,
            labels: status.labels.clone(),
            ..Container::default()
        };
        let containers = self.state().containers.iter().map(listed).collect();
        Ok(Response::new(ListContainersResponse { containers }))
    }

    async fn container_status(&self, request: Request<ContainerStatusRequest>) -> RpcResult<ContainerStatusResponse> {
        let id = request.into_inner().container_id;
        let status = self.state().containers.iter().find(|container| container.id == id).cloned();
        let status = Some(status.ok_or_else(|| Status::not_found(id))?);
        Ok(Response::new(ContainerStatusResponse { status, info: HashMap::new() }))
    }

    async fn create_container(&self, request: Request<CreateContainerRequest>) -> RpcResult<CreateContainerResponse> {
        let CreateContainerRequest { config, sandbox_config, .. } = request.into_inner();
        let ContainerConfig { metadata, labels, linux, .. } = config.unwrap_or_default();
        let mut world = self.state();
        if world.containers.iter().any(|container| container.metadata == metadata) {
            return Err(Status::unknown("failed to reserve container name"));
        }
        let container_privileged = linux.and_then(|config| config.security_context).is_some_and(|config| config.privileged);
        let sandbox_privileged = sandbox_config.and_then(|config| config.linux?.security_context).is_some_and(|config| config.privileged);
        if container_privileged && !sandbox_privileged {
            return Err(Status::unknown("no privileged container allowed in sandbox"));
        }
        world.created += 1;
        let id = format!("c{}", world.created);
        let state = ContainerState::ContainerCreated.into();
        world.containers.push(ContainerStatus { id: id.clone(), metadata, labels, state, ..Default::default() });
        Ok(Response::new(CreateContainerResponse { container_id: id }))
    }

    async fn start_container(&self, request: Request<StartContainerRequest>) -> RpcResult<StartContainerResponse> {
        let fails_as = self.state().fails_as.take();
        let state = fails_as.unwrap_or(ContainerState::ContainerRunning);
        self.change(&request.into_inner().container_id, "start", |container| container.state = state.into())?;
        match fails_as {
            Some(_) => Err(Status::unknown("it does not start")),
            None => Ok(Response::new(StartContainerResponse {})),
        }
    }

    async fn stop_container(&self, request: Request<StopContainerRequest>) -> RpcResult<StopContainerResponse> {
        let StopContainerRequest { container_id, timeout } = request.into_inner();
        let exit = |container: &mut ContainerStatus| container.state = ContainerState::ContainerExited.into();
        self.change(&container_id, &format!("stop within {timeout} s"), exit)?;
        Ok(Response::new(StopContainerResponse {}))
    }

    async fn remove_container(&self, request: Request<RemoveContainerRequest>) -> RpcResult<RemoveContainerResponse> {
        let id = request.into_inner().container_id;
        self.change(&id, "remove", |_| {})?;
        self.state().containers.retain(|container| container.id != id);
        Ok(Response::new(RemoveContainerResponse {}))
    }

    async fn reopen_container_log(
        &self,
        request: Request<ReopenContainerLogRequest>,
    ) -> RpcResult<ReopenContainerLogResponse> {
        self.change(&request.into_inner().container_id, "reopen", |_| {})?;
        Ok(Response::new(ReopenContainerLogResponse {}))
    }
}
