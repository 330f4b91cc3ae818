//! CRI runtime service for both the agent's pods and CRI sandboxes.

use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use corten_agent::ports::{ExecSpec, Image, PodState, Runtime};
use corten_grpc::cri::runtime_service_server::RuntimeService;
use corten_grpc::cri::*;
use corten_grpc::tonic::{Request, Response, Status, async_trait};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

use super::sandboxes::{CriSandboxes, NAMESPACE};
use super::view::{AgentPod, CriPodView, by_prefix, container_stats, matches_labels};
use super::{Pod, Server, images, status};
use crate::labels::Labels;

/// Maximum bytes returned per ExecSync stream, as the CRI specifies.
const OUTPUT_LIMIT: u64 = 16 << 20;

type RpcResult<T> = Result<Response<T>, Status>;

impl Server {
    /// Lists all pods on this node: the agent's and the CRI sandboxes.
    pub(super) async fn pods(&self) -> Result<Vec<Pod>, Status> {
        let states = self.lookup.runtime().list().await.map_err(status)?;
        let pod = |state: PodState| {
            let view = self.lookup.pod(&state.namespace, &state.name).filter(|view| view.uid == state.uid);
            Pod { view: AgentPod { state: &state, view }.to_cri(), state, is_cri_sandbox: false }
        };
        let mut all: Vec<Pod> = states.into_iter().map(pod).collect();
        if let Some(sandboxes) = &self.sandboxes {
            all.extend(sandboxes.pods().await?);
        }
        Ok(all)
    }

    /// Finds a pod by ID or unique ID prefix.
    async fn find_pod(&self, id: &str) -> Result<Option<Pod>, Status> {
        let all = self.pods().await?;
        let matches = all.iter().filter(|pod| pod.state.uid.starts_with(id)).count();
        let found = by_prefix(all, id, |pod| &pod.state.uid);
        if found.is_none() && matches > 1 { Err(ambiguous("pod sandbox", id)) } else { Ok(found) }
    }

    async fn pod(&self, id: &str) -> Result<Pod, Status> {
        self.find_pod(id).await?.ok_or_else(|| super::no_sandbox(id))
    }

    /// Finds a container, with its pod, by ID or unique ID prefix.
    async fn find_container(&self, id: &str) -> Result<Option<(Pod, ContainerStatus)>, Status> {
        let all = self.pods().await?;
        let containers = || {
            all.iter()
                .enumerate()
                .flat_map(|(at, pod)| pod.view.containers.iter().map(move |container| (at, container)))
        };
        let matches = containers().filter(|(_, container)| container.id.starts_with(id)).count();
        let found =
            by_prefix(containers(), id, |(_, container)| &container.id).map(|(at, container)| (at, container.clone()));
        match found {
            None if matches > 1 => Err(ambiguous("container", id)),
            None => Ok(None),
            Some((at, container)) => Ok(all.into_iter().nth(at).map(|pod| (pod, container))),
        }
    }

    async fn container(&self, id: &str) -> Result<(Pod, ContainerStatus), Status> {
        self.find_container(id).await?.ok_or_else(|| super::no_container(id))
    }

    /// Returns the runtime that runs a pod.
    fn runtime(&self, pod: &Pod) -> &Arc<dyn Runtime> {
        match &self.sandboxes {
            Some(sandboxes) if pod.is_cri_sandbox => sandboxes.runtime(),
            _ => self.lookup.runtime(),
        }
    }

    /// Returns the CRI sandbox manager; fails if the node uses an external runtime.
    fn require_sandboxes(&self) -> Result<&Arc<CriSandboxes>, Status> {
        self.sandboxes.as_ref().ok_or_else(|| {
            Status::unimplemented("this node uses an external container runtime: create pods there, or use kubectl")
        })
    }

    /// Returns the CRI sandbox manager for modifying `pod`; fails if the agent manages the pod.
    fn sandboxes_for(&self, pod: &Pod) -> Result<&Arc<CriSandboxes>, Status> {
        if pod.is_cri_sandbox {
            return self.require_sandboxes();
        }
        let PodState { namespace, name, .. } = &pod.state;
        Err(Status::permission_denied(format!(
            "pod {namespace}/{name} is managed by this node's agent: use kubectl, or edit its manifest in the \
             node's static pod directory"
        )))
    }

    /// Returns a single-use streaming URL. `kind` and `rest` are the parts of the kubelet API path before and after the
    /// pod.
    fn stream_url(&self, kind: &str, pod: &Pod, rest: &str) -> Result<String, Status> {
        let PodState { uid, namespace, name, .. } = &pod.state;
        let target = match &self.sandboxes {
            Some(sandboxes) if pod.is_cri_sandbox => {
                (sandboxes.lookup(pod)?, format!("/{kind}/{NAMESPACE}/{uid}{rest}"))
            }
            _ => (self.lookup.clone(), format!("/{kind}/{namespace}/{name}{rest}")),
        };
        let issued = self.stream_tokens.issue(target);
        issued.ok_or_else(|| Status::resource_exhausted("too many unused streaming URLs"))
    }

    /// Returns a single-use URL for exec or attach in a container.
    async fn container_stream_url(
        &self,
        kind: &str,
        id: &str,
        streams: [(bool, &str); 4],
        command: &[String],
    ) -> Result<String, Status> {
        let (pod, container) = self.container(id).await?;
        if container.state() != ContainerState::ContainerRunning {
            return Err(Status::failed_precondition(format!("container {id} is not running")));
        }
        let name = if pod.is_cri_sandbox { container.id } else { container.metadata.unwrap_or_default().name };
        let encoded = |arg: &String| format!("command={}", utf8_percent_encode(arg, NON_ALPHANUMERIC));
        let streams = streams.into_iter().filter(|(enabled, _)| *enabled).map(|(_, name)| format!("{name}=1"));
        let query: Vec<String> = streams.chain(command.iter().map(encoded)).collect();
        self.stream_url(kind, &pod, &format!("/{name}?{}", query.join("&")))
    }

    async fn stats(&self, filter: impl Fn(&CriPodView) -> bool) -> Result<Vec<PodSandboxStats>, Status> {
        let mut all = Vec::new();
        for pod in self.pods().await?.iter().filter(|pod| filter(&pod.view)) {
            // Skip pods that have stopped in the meantime.
            if let Ok(usage) = self.runtime(pod).usage(&pod.state.uid).await {
                all.push(pod.view.stats(&usage, self.clock.now()));
            }
        }
        Ok(all)
    }

    /// Resolves an image that must already be present.
    async fn require_image(&self, spec: Option<ImageSpec>) -> Result<Image, Status> {
        let name = images::name(spec)?;
        self.image(&name)
            .await?
            .ok_or_else(|| Status::not_found(format!("image {name:?} is not present: pull it first")))
    }
}

fn ambiguous(what: &str, id: &str) -> Status {
    Status::invalid_argument(format!("more than one {what} matches the ID prefix {id:?}"))
}

/// Runs work that is not cancel-safe in its own task, because a handler is dropped when its client disconnects.
async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    tokio::spawn(work).await.unwrap_or_else(|error| Err(Status::unknown(error.to_string())))
}

/// Reads to EOF and discards output beyond the limit, so that the command does not block.
async fn read(from: Option<OwnedFd>) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(Ok(pipe)) = from.map(Receiver::from_owned_fd) {
        let mut pipe = pipe.take(OUTPUT_LIMIT);
        let _ = pipe.read_to_end(&mut bytes).await;
        let _ = tokio::io::copy(&mut pipe.into_inner(), &mut tokio::io::sink()).await;
    }
    bytes
}

#[async_trait]
impl RuntimeService for Server {
    async fn version(&self, _: Request<VersionRequest>) -> RpcResult<VersionResponse> {
        let (name, version) = self.version.split_once("://").unwrap_or(("corten", &self.version));
        Ok(Response::new(VersionResponse {
            version: "0.1.0".to_owned(),
            runtime_name: name.to_owned(),
            runtime_version: version.to_owned(),
            runtime_api_version: "v1".to_owned(),
        }))
    }

    async fn status(&self, _: Request<StatusRequest>) -> RpcResult<StatusResponse> {
        let good = |kind: &str| RuntimeCondition { r#type: kind.to_owned(), status: true, ..Default::default() };
        let conditions = ["RuntimeReady", "NetworkReady"].map(good).to_vec();
        let features = RuntimeHandlerFeatures { recursive_read_only_mounts: true, user_namespaces: false };
        let handler = RuntimeHandler { name: String::new(), features: Some(features) };
        Ok(Response::new(StatusResponse {
            status: Some(RuntimeStatus { conditions }),
            info: Labels::new(),
            runtime_handlers: self.sandboxes.iter().map(|_| handler.clone()).collect(),
            features: self.sandboxes.as_ref().map(|_| RuntimeFeatures { supplemental_groups_policy: true }),
        }))
    }

    async fn runtime_config(&self, _: Request<RuntimeConfigRequest>) -> RpcResult<RuntimeConfigResponse> {
        let linux = LinuxRuntimeConfiguration { cgroup_driver: CgroupDriver::Cgroupfs.into() };
        Ok(Response::new(RuntimeConfigResponse { linux: Some(linux) }))
    }

    async fn list_pod_sandbox(&self, request: Request<ListPodSandboxRequest>) -> RpcResult<ListPodSandboxResponse> {
        let PodSandboxFilter { id, state, label_selector } = request.into_inner().filter.unwrap_or_default();
        let pods = self.pods().await?;
        let items = pods.iter().map(|pod| pod.view.sandbox()).filter(|sandbox| {
            sandbox.id.starts_with(&id)
                && state.is_none_or(|filter| filter.state == sandbox.state)
                && matches_labels(&sandbox.labels, &label_selector)
        });
        Ok(Response::new(ListPodSandboxResponse { items: items.collect() }))
    }

    async fn pod_sandbox_status(
        &self,
        request: Request<PodSandboxStatusRequest>,
    ) -> RpcResult<PodSandboxStatusResponse> {
        let PodSandboxStatusRequest { pod_sandbox_id, verbose } = request.into_inner();
        let pod = self.pod(&pod_sandbox_id).await?;
        let info = json!({"netns": pod.state.netns}).to_string();
        let response = PodSandboxStatusResponse { status: Some(pod.view.status), info: verbose_info(verbose, info) };
        Ok(Response::new(response))
    }

    async fn list_containers(&self, request: Request<ListContainersRequest>) -> RpcResult<ListContainersResponse> {
        let ContainerFilter { id, state, pod_sandbox_id, label_selector } =
            request.into_inner().filter.unwrap_or_default();
        let pods = self.pods().await?;
        let all = pods.iter().flat_map(|pod| pod.view.containers.iter().map(|container| pod.view.container(container)));
        let matching = all.filter(|container| {
            container.id.starts_with(&id)
                && container.pod_sandbox_id.starts_with(&pod_sandbox_id)
                && state.is_none_or(|filter| filter.state == container.state)
                && matches_labels(&container.labels, &label_selector)
        });
        Ok(Response::new(ListContainersResponse { containers: matching.collect() }))
    }

    async fn container_status(&self, request: Request<ContainerStatusRequest>) -> RpcResult<ContainerStatusResponse> {
        let ContainerStatusRequest { container_id, verbose } = request.into_inner();
        let (pod, container) = self.container(&container_id).await?;
        let pid = pod.state.containers.iter().find(|state| state.id == container.id).and_then(|state| state.pid);
        let info = json!({"pid": pid, "sandboxID": pod.state.uid}).to_string();
        Ok(Response::new(ContainerStatusResponse { status: Some(container), info: verbose_info(verbose, info) }))
    }

    async fn reopen_container_log(
        &self,
        request: Request<ReopenContainerLogRequest>,
    ) -> RpcResult<ReopenContainerLogResponse> {
        let (pod, container) = self.container(&request.into_inner().container_id).await?;
        self.runtime(&pod).reopen_log(&pod.state.uid, &container.id).await.map_err(status)?;
        Ok(Response::new(ReopenContainerLogResponse {}))
    }

    async fn exec_sync(&self, request: Request<ExecSyncRequest>) -> RpcResult<ExecSyncResponse> {
        let ExecSyncRequest { container_id, cmd, timeout } = request.into_inner();
        let (pod, container) = self.container(&container_id).await?;
        let spec = ExecSpec { args: cmd, tty: false, stdin: false, live: false };
        let run = async {
            let session = self.runtime(&pod).exec(&pod.state.uid, &container.id, spec).await.map_err(status)?;
            let (stdout, stderr) = tokio::join!(read(session.stdout), read(session.stderr));
            let exit_code =
                session.exit.await.map_err(|_| Status::unknown("the command's exit code is unavailable"))?;
            Ok(Response::new(ExecSyncResponse { stdout, stderr, exit_code }))
        };
        match u64::try_from(timeout) {
            Ok(seconds @ 1..) => {
                let timed_out = |_| Status::deadline_exceeded(format!("the command did not end within {seconds} s"));
                tokio::time::timeout(Duration::from_secs(seconds), run).await.map_err(timed_out)?
            }
            _ => run.await,
        }
    }

    async fn exec(&self, request: Request<ExecRequest>) -> RpcResult<ExecResponse> {
        let ExecRequest { container_id, cmd, tty, stdin, stdout, stderr } = request.into_inner();
        let streams = [(tty, "tty"), (stdin, "input"), (stdout, "output"), (stderr, "error")];
        Ok(Response::new(ExecResponse { url: self.container_stream_url("exec", &container_id, streams, &cmd).await? }))
    }

    async fn attach(&self, request: Request<AttachRequest>) -> RpcResult<AttachResponse> {
        let AttachRequest { container_id, stdin, tty, stdout, stderr } = request.into_inner();
        let streams = [(tty, "tty"), (stdin, "input"), (stdout, "output"), (stderr, "error")];
        Ok(Response::new(AttachResponse {
            url: self.container_stream_url("attach", &container_id, streams, &[]).await?,
        }))
    }

    async fn port_forward(&self, request: Request<PortForwardRequest>) -> RpcResult<PortForwardResponse> {
        let pod = self.pod(&request.into_inner().pod_sandbox_id).await?;
        Ok(Response::new(PortForwardResponse { url: self.stream_url("portForward", &pod, "")? }))
    }

    async fn container_stats(&self, request: Request<ContainerStatsRequest>) -> RpcResult<ContainerStatsResponse> {
        let (pod, container) = self.container(&request.into_inner().container_id).await?;
        let usage = self.runtime(&pod).usage(&pod.state.uid).await.map_err(status)?;
        let usage = usage.containers.get(&container.id).copied().unwrap_or_default();
        let stats = Some(container_stats(&container, &usage, self.clock.now()));
        Ok(Response::new(ContainerStatsResponse { stats }))
    }

    async fn list_container_stats(
        &self,
        request: Request<ListContainerStatsRequest>,
    ) -> RpcResult<ListContainerStatsResponse> {
        let ContainerStatsFilter { id, pod_sandbox_id, label_selector } =
            request.into_inner().filter.unwrap_or_default();
        let pods = self.stats(|pod| pod.status.id.starts_with(&pod_sandbox_id)).await?;
        let all = pods.into_iter().filter_map(|pod| pod.linux).flat_map(|linux| linux.containers);
        let matches = |stats: &ContainerStats| {
            let attributes = stats.attributes.as_ref();
            attributes.is_some_and(|attributes| {
                attributes.id.starts_with(&id) && matches_labels(&attributes.labels, &label_selector)
            })
        };
        Ok(Response::new(ListContainerStatsResponse { stats: all.filter(matches).collect() }))
    }

    async fn pod_sandbox_stats(&self, request: Request<PodSandboxStatsRequest>) -> RpcResult<PodSandboxStatsResponse> {
        let pod = self.pod(&request.into_inner().pod_sandbox_id).await?;
        let usage = self.runtime(&pod).usage(&pod.state.uid).await.map_err(status)?;
        let stats = Some(pod.view.stats(&usage, self.clock.now()));
        Ok(Response::new(PodSandboxStatsResponse { stats }))
    }

    async fn list_pod_sandbox_stats(
        &self,
        request: Request<ListPodSandboxStatsRequest>,
    ) -> RpcResult<ListPodSandboxStatsResponse> {
        let PodSandboxStatsFilter { id, label_selector } = request.into_inner().filter.unwrap_or_default();
        let matches =
            |pod: &CriPodView| pod.status.id.starts_with(&id) && matches_labels(&pod.status.labels, &label_selector);
        Ok(Response::new(ListPodSandboxStatsResponse { stats: self.stats(matches).await? }))
    }

    async fn run_pod_sandbox(&self, request: Request<RunPodSandboxRequest>) -> RpcResult<RunPodSandboxResponse> {
        let (sandboxes, request) = (Arc::clone(self.require_sandboxes()?), request.into_inner());
        let pod_sandbox_id = run_to_completion(async move { Box::pin(sandboxes.run(request)).await }).await?;
        Ok(Response::new(RunPodSandboxResponse { pod_sandbox_id }))
    }

    async fn stop_pod_sandbox(&self, request: Request<StopPodSandboxRequest>) -> RpcResult<StopPodSandboxResponse> {
        if let Some(pod) = self.find_pod(&request.into_inner().pod_sandbox_id).await? {
            self.sandboxes_for(&pod)?.stop(&pod.state.uid).await?;
        }
        Ok(Response::new(StopPodSandboxResponse {}))
    }

    async fn remove_pod_sandbox(
        &self,
        request: Request<RemovePodSandboxRequest>,
    ) -> RpcResult<RemovePodSandboxResponse> {
        if let Some(pod) = self.find_pod(&request.into_inner().pod_sandbox_id).await? {
            self.sandboxes_for(&pod)?.remove(&pod.state.uid).await?;
        }
        Ok(Response::new(RemovePodSandboxResponse {}))
    }

    async fn create_container(&self, request: Request<CreateContainerRequest>) -> RpcResult<CreateContainerResponse> {
        // The request's `sandbox_config` is ignored; the sandbox keeps its original config.
        let CreateContainerRequest { pod_sandbox_id, config, .. } = request.into_inner();
        let pod = self.pod(&pod_sandbox_id).await?;
        let sandboxes = self.sandboxes_for(&pod)?;
        let mut config = config.ok_or_else(|| Status::invalid_argument("the request has no container config"))?;
        let image = self.require_image(config.image.clone()).await?;
        for mount in &mut config.mounts {
            if let Some(image_spec) = mount.image.as_mut().filter(|image_spec| !image_spec.image.is_empty()) {
                image_spec.image = self.require_image(Some(image_spec.clone())).await?.id;
            }
        }
        let container_id = sandboxes.create(&pod.state.uid, config, &image)?;
        Ok(Response::new(CreateContainerResponse { container_id }))
    }

    async fn start_container(&self, request: Request<StartContainerRequest>) -> RpcResult<StartContainerResponse> {
        let (pod, container) = self.container(&request.into_inner().container_id).await?;
        let sandboxes = Arc::clone(self.sandboxes_for(&pod)?);
        run_to_completion(async move { Box::pin(sandboxes.start(&pod.state.uid, &container.id)).await }).await?;
        Ok(Response::new(StartContainerResponse {}))
    }

    async fn stop_container(&self, request: Request<StopContainerRequest>) -> RpcResult<StopContainerResponse> {
        let StopContainerRequest { container_id, timeout } = request.into_inner();
        if let Some((pod, container)) = self.find_container(&container_id).await? {
            let grace = Duration::from_secs(u64::try_from(timeout).unwrap_or_default());
            self.sandboxes_for(&pod)?.stop_container(&pod.state.uid, &container.id, grace).await?;
        }
        Ok(Response::new(StopContainerResponse {}))
    }

    async fn remove_container(&self, request: Request<RemoveContainerRequest>) -> RpcResult<RemoveContainerResponse> {
        if let Some((pod, container)) = self.find_container(&request.into_inner().container_id).await? {
            self.sandboxes_for(&pod)?.remove_container(&pod.state.uid, &container.id).await?;
        }
        Ok(Response::new(RemoveContainerResponse {}))
    }

    async fn update_container_resources(
        &self,
        request: Request<UpdateContainerResourcesRequest>,
    ) -> RpcResult<UpdateContainerResourcesResponse> {
        let UpdateContainerResourcesRequest { container_id, linux, .. } = request.into_inner();
        let (pod, container) = self.container(&container_id).await?;
        self.sandboxes_for(&pod)?.update(&pod.state.uid, &container.id, linux.unwrap_or_default()).await?;
        Ok(Response::new(UpdateContainerResourcesResponse {}))
    }

    /// Ignores the pod CIDR that a kubelet sends: sandboxes get their addresses from this node's range.
    async fn update_runtime_config(
        &self,
        _: Request<UpdateRuntimeConfigRequest>,
    ) -> RpcResult<UpdateRuntimeConfigResponse> {
        self.require_sandboxes()?;
        Ok(Response::new(UpdateRuntimeConfigResponse {}))
    }
}

fn verbose_info(verbose: bool, info: String) -> Labels {
    if verbose { HashMap::from([("info".to_owned(), info)]) } else { HashMap::new() }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[tokio::test]
    async fn output_beyond_the_limit_is_drained() {
        let (reader, writer) = rustix::pipe::pipe().expect("a pipe");
        let size = usize::try_from(OUTPUT_LIMIT).expect("it fits") + (1 << 20);
        let writing = std::thread::spawn(move || std::fs::File::from(writer).write_all(&vec![b'x'; size]));
        assert_eq!(read(Some(reader)).await.len() as u64, OUTPUT_LIMIT);
        writing.join().expect("it ends").expect("all is read");
    }
}
