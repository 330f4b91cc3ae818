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

use super::made::{Made, NAMESPACE};
use super::view::{Known, Shown, by_prefix, container_stats, has};
use super::{Pod, Server, images, status};
use crate::labels::Labels;

/// Maximum bytes returned per ExecSync stream, as the CRI specifies.
const OUTPUT_LIMIT: u64 = 16 << 20;

type Answer<T> = Result<Response<T>, Status>;

impl Server {
    /// Lists all pods on this node: the agent's and the CRI sandboxes.
    pub(super) async fn pods(&self) -> Result<Vec<Pod>, Status> {
        let states = self.lookup.runtime().list().await.map_err(status)?;
        let pod = |state: PodState| {
            let view = self.lookup.pod(&state.namespace, &state.name).filter(|own| own.uid == state.uid);
            Pod { shown: Known { state: &state, view }.shown(), state, is_made: false }
        };
        let mut all: Vec<Pod> = states.into_iter().map(pod).collect();
        if let Some(made) = &self.made {
            all.extend(made.pods().await?);
        }
        Ok(all)
    }

    /// Finds a pod by ID or unique ID prefix.
    async fn find_pod(&self, id: &str) -> Result<Option<Pod>, Status> {
        let all = self.pods().await?;
        let alike = all.iter().filter(|pod| pod.state.uid.starts_with(id)).count();
        let found = by_prefix(all, id, |pod| &pod.state.uid);
        if found.is_none() && alike > 1 { Err(ambiguous("pod sandbox", id)) } else { Ok(found) }
    }

    async fn pod(&self, id: &str) -> Result<Pod, Status> {
        let found = self.find_pod(id).await?;
        found.ok_or_else(|| Status::not_found(format!("there is no pod sandbox {id:?}")))
    }

    /// Finds a container, with its pod, by ID or unique ID prefix.
    async fn find_container(&self, id: &str) -> Result<Option<(Pod, ContainerStatus)>, Status> {
        let all = self.pods().await?;
        let places =
            || all.iter().enumerate().flat_map(|(at, pod)| pod.shown.containers.iter().map(move |own| (at, own)));
        let alike = places().filter(|(_, own)| own.id.starts_with(id)).count();
        let found = by_prefix(places(), id, |(_, own)| &own.id).map(|(at, own)| (at, own.clone()));
        match found {
            None if alike > 1 => Err(ambiguous("container", id)),
            None => Ok(None),
            Some((at, own)) => Ok(all.into_iter().nth(at).map(|pod| (pod, own))),
        }
    }

    async fn container(&self, id: &str) -> Result<(Pod, ContainerStatus), Status> {
        let found = self.find_container(id).await?;
        found.ok_or_else(|| Status::not_found(format!("there is no container {id:?}")))
    }

    /// Returns the runtime that runs a pod.
    fn runtime(&self, pod: &Pod) -> &Arc<dyn Runtime> {
        match &self.made {
            Some(made) if pod.is_made => made.runtime(),
            _ => self.lookup.runtime(),
        }
    }

    /// Returns the CRI sandbox manager; fails if the node uses an external runtime.
    fn maker(&self) -> Result<&Arc<Made>, Status> {
        self.made.as_ref().ok_or_else(|| {
            Status::unimplemented(
                "this node uses an external container runtime: create pods there, or use kubectl",
            )
        })
    }

    /// Returns the CRI sandbox manager for modifying `pod`; fails if the agent manages the pod.
    fn maker_of(&self, pod: &Pod) -> Result<&Arc<Made>, Status> {
        if pod.is_made {
            return self.maker();
        }
        let PodState { namespace, name, .. } = &pod.state;
        Err(Status::permission_denied(format!(
            "pod {namespace}/{name} is managed by this node's agent: use kubectl, or edit its manifest in the \
             node's static pod directory"
        )))
    }

    /// Returns a single-use streaming URL. `kind` and `rest` are the parts of the kubelet API path before and after the
    /// pod.
    fn ticket(&self, kind: &str, pod: &Pod, rest: &str) -> Result<String, Status> {
        let PodState { uid, namespace, name, .. } = &pod.state;
        let meant = match &self.made {
            Some(made) if pod.is_made => (made.lookup(pod)?, format!("/{kind}/{NAMESPACE}/{uid}{rest}")),
            _ => (self.lookup.clone(), format!("/{kind}/{namespace}/{name}{rest}")),
        };
        let issued = self.tickets.issue(meant);
        issued.ok_or_else(|| Status::resource_exhausted("too many unused streaming URLs"))
    }

    /// Returns a single-use URL for exec or attach in a container.
    async fn stream(
        &self,
        kind: &str,
        id: &str,
        streams: [(bool, &str); 4],
        words: &[String],
    ) -> Result<String, Status> {
        let (pod, own) = self.container(id).await?;
        if own.state() != ContainerState::ContainerRunning {
            return Err(Status::failed_precondition(format!("container {id} is not running")));
        }
        let name = if pod.is_made { own.id } else { own.metadata.unwrap_or_default().name };
        let encoded = |word: &String| format!("command={}", utf8_percent_encode(word, NON_ALPHANUMERIC));
        let streams = streams.into_iter().filter(|(wanted, _)| *wanted).map(|(_, name)| format!("{name}=1"));
        let query: Vec<String> = streams.chain(words.iter().map(encoded)).collect();
        self.ticket(kind, &pod, &format!("/{name}?{}", query.join("&")))
    }

    async fn stats(&self, wanted: impl Fn(&Shown) -> bool) -> Result<Vec<PodSandboxStats>, Status> {
        let mut all = Vec::new();
        for pod in self.pods().await?.iter().filter(|pod| wanted(&pod.shown)) {
            // Skip pods that have stopped in the meantime.
            if let Ok(usage) = self.runtime(pod).usage(&pod.state.uid).await {
                all.push(pod.shown.stats(&usage, self.clock.now()));
            }
        }
        Ok(all)
    }

    /// Resolves an image that must already be present.
    async fn needed(&self, spec: Option<ImageSpec>) -> Result<Image, Status> {
        let name = images::name(spec)?;
        self.image(&name).await?.ok_or_else(|| Status::not_found(format!("image {name:?} is not present: pull it first")))
    }
}

fn ambiguous(what: &str, id: &str) -> Status {
    Status::invalid_argument(format!("more than one {what} matches the ID prefix {id:?}"))
}

/// Runs work that is not cancel-safe in its own task, because a handler is dropped when its client disconnects.
async fn to_its_end<T: Send + 'static>(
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
    async fn version(&self, _: Request<VersionRequest>) -> Answer<VersionResponse> {
        let (name, version) = self.version.split_once("://").unwrap_or(("corten", &self.version));
        Ok(Response::new(VersionResponse {
            version: "0.1.0".to_owned(),
            runtime_name: name.to_owned(),
            runtime_version: version.to_owned(),
            runtime_api_version: "v1".to_owned(),
        }))
    }

    async fn status(&self, _: Request<StatusRequest>) -> Answer<StatusResponse> {
        let good = |kind: &str| RuntimeCondition { r#type: kind.to_owned(), status: true, ..Default::default() };
        let conditions = ["RuntimeReady", "NetworkReady"].map(good).to_vec();
        let can = RuntimeHandlerFeatures { recursive_read_only_mounts: true, user_namespaces: false };
        let handler = RuntimeHandler { name: String::new(), features: Some(can) };
        Ok(Response::new(StatusResponse {
            status: Some(RuntimeStatus { conditions }),
            info: Labels::new(),
            runtime_handlers: self.made.iter().map(|_| handler.clone()).collect(),
            features: self.made.as_ref().map(|_| RuntimeFeatures { supplemental_groups_policy: true }),
        }))
    }

    async fn runtime_config(&self, _: Request<RuntimeConfigRequest>) -> Answer<RuntimeConfigResponse> {
        let linux = LinuxRuntimeConfiguration { cgroup_driver: CgroupDriver::Cgroupfs.into() };
        Ok(Response::new(RuntimeConfigResponse { linux: Some(linux) }))
    }

    async fn list_pod_sandbox(&self, request: Request<ListPodSandboxRequest>) -> Answer<ListPodSandboxResponse> {
        let PodSandboxFilter { id, state, label_selector } = request.into_inner().filter.unwrap_or_default();
        let pods = self.pods().await?;
        let items = pods.iter().map(|pod| pod.shown.sandbox()).filter(|own| {
            own.id.starts_with(&id)
                && state.is_none_or(|wanted| wanted.state == own.state)
                && has(&own.labels, &label_selector)
        });
        Ok(Response::new(ListPodSandboxResponse { items: items.collect() }))
    }

    async fn pod_sandbox_status(&self, request: Request<PodSandboxStatusRequest>) -> Answer<PodSandboxStatusResponse> {
        let PodSandboxStatusRequest { pod_sandbox_id, verbose } = request.into_inner();
        let pod = self.pod(&pod_sandbox_id).await?;
        let info = json!({"netns": pod.state.netns}).to_string();
        let told = PodSandboxStatusResponse { status: Some(pod.shown.status), info: verbose_info(verbose, info) };
        Ok(Response::new(told))
    }

    async fn list_containers(&self, request: Request<ListContainersRequest>) -> Answer<ListContainersResponse> {
        let ContainerFilter { id, state, pod_sandbox_id, label_selector } =
            request.into_inner().filter.unwrap_or_default();
        let pods = self.pods().await?;
        let all = pods.iter().flat_map(|pod| pod.shown.containers.iter().map(|own| pod.shown.container(own)));
        let wanted = all.filter(|own| {
            own.id.starts_with(&id)
                && own.pod_sandbox_id.starts_with(&pod_sandbox_id)
                && state.is_none_or(|wanted| wanted.state == own.state)
                && has(&own.labels, &label_selector)
        });
        Ok(Response::new(ListContainersResponse { containers: wanted.collect() }))
    }

    async fn container_status(&self, request: Request<ContainerStatusRequest>) -> Answer<ContainerStatusResponse> {
        let ContainerStatusRequest { container_id, verbose } = request.into_inner();
        let (pod, own) = self.container(&container_id).await?;
        let pid = pod.state.containers.iter().find(|state| state.id == own.id).and_then(|state| state.pid);
        let info = json!({"pid": pid, "sandboxID": pod.state.uid}).to_string();
        Ok(Response::new(ContainerStatusResponse { status: Some(own), info: verbose_info(verbose, info) }))
    }

    async fn reopen_container_log(
        &self,
        request: Request<ReopenContainerLogRequest>,
    ) -> Answer<ReopenContainerLogResponse> {
        let (pod, own) = self.container(&request.into_inner().container_id).await?;
        self.runtime(&pod).reopen_log(&pod.state.uid, &own.id).await.map_err(status)?;
        Ok(Response::new(ReopenContainerLogResponse {}))
    }

    async fn exec_sync(&self, request: Request<ExecSyncRequest>) -> Answer<ExecSyncResponse> {
        let ExecSyncRequest { container_id, cmd, timeout } = request.into_inner();
        let (pod, own) = self.container(&container_id).await?;
        let spec = ExecSpec { args: cmd, tty: false, stdin: false, live: false };
        let run = async {
            let session = self.runtime(&pod).exec(&pod.state.uid, &own.id, spec).await.map_err(status)?;
            let (stdout, stderr) = tokio::join!(read(session.stdout), read(session.stderr));
            let exit_code = session.exit.await.map_err(|_| Status::unknown("the command's exit code is unavailable"))?;
            Ok(Response::new(ExecSyncResponse { stdout, stderr, exit_code }))
        };
        match u64::try_from(timeout) {
            Ok(seconds @ 1..) => {
                let late = |_| Status::deadline_exceeded(format!("the command did not end within {seconds} s"));
                tokio::time::timeout(Duration::from_secs(seconds), run).await.map_err(late)?
            }
            _ => run.await,
        }
    }

    async fn exec(&self, request: Request<ExecRequest>) -> Answer<ExecResponse> {
        let ExecRequest { container_id, cmd, tty, stdin, stdout, stderr } = request.into_inner();
        let streams = [(tty, "tty"), (stdin, "input"), (stdout, "output"), (stderr, "error")];
        Ok(Response::new(ExecResponse { url: self.stream("exec", &container_id, streams, &cmd).await? }))
    }

    async fn attach(&self, request: Request<AttachRequest>) -> Answer<AttachResponse> {
        let AttachRequest { container_id, stdin, tty, stdout, stderr } = request.into_inner();
        let streams = [(tty, "tty"), (stdin, "input"), (stdout, "output"), (stderr, "error")];
        Ok(Response::new(AttachResponse { url: self.stream("attach", &container_id, streams, &[]).await? }))
    }

    async fn port_forward(&self, request: Request<PortForwardRequest>) -> Answer<PortForwardResponse> {
        let pod = self.pod(&request.into_inner().pod_sandbox_id).await?;
        Ok(Response::new(PortForwardResponse { url: self.ticket("portForward", &pod, "")? }))
    }

    async fn container_stats(&self, request: Request<ContainerStatsRequest>) -> Answer<ContainerStatsResponse> {
        let (pod, own) = self.container(&request.into_inner().container_id).await?;
        let usage = self.runtime(&pod).usage(&pod.state.uid).await.map_err(status)?;
        let usage = usage.containers.get(&own.id).copied().unwrap_or_default();
        let stats = Some(container_stats(&own, &usage, self.clock.now()));
        Ok(Response::new(ContainerStatsResponse { stats }))
    }

    async fn list_container_stats(
        &self,
        request: Request<ListContainerStatsRequest>,
    ) -> Answer<ListContainerStatsResponse> {
        let ContainerStatsFilter { id, pod_sandbox_id, label_selector } =
            request.into_inner().filter.unwrap_or_default();
        let pods = self.stats(|pod| pod.status.id.starts_with(&pod_sandbox_id)).await?;
        let all = pods.into_iter().filter_map(|pod| pod.linux).flat_map(|linux| linux.containers);
        let wanted = |own: &ContainerStats| {
            let attributes = own.attributes.as_ref();
            attributes.is_some_and(|own| own.id.starts_with(&id) && has(&own.labels, &label_selector))
        };
        Ok(Response::new(ListContainerStatsResponse { stats: all.filter(wanted).collect() }))
    }

    async fn pod_sandbox_stats(&self, request: Request<PodSandboxStatsRequest>) -> Answer<PodSandboxStatsResponse> {
        let pod = self.pod(&request.into_inner().pod_sandbox_id).await?;
        let usage = self.runtime(&pod).usage(&pod.state.uid).await.map_err(status)?;
        let stats = Some(pod.shown.stats(&usage, self.clock.now()));
        Ok(Response::new(PodSandboxStatsResponse { stats }))
    }

    async fn list_pod_sandbox_stats(
        &self,
        request: Request<ListPodSandboxStatsRequest>,
    ) -> Answer<ListPodSandboxStatsResponse> {
        let PodSandboxStatsFilter { id, label_selector } = request.into_inner().filter.unwrap_or_default();
        let wanted = |pod: &Shown| pod.status.id.starts_with(&id) && has(&pod.status.labels, &label_selector);
        Ok(Response::new(ListPodSandboxStatsResponse { stats: self.stats(wanted).await? }))
    }

    async fn run_pod_sandbox(&self, request: Request<RunPodSandboxRequest>) -> Answer<RunPodSandboxResponse> {
        let (made, request) = (Arc::clone(self.maker()?), request.into_inner());
        let pod_sandbox_id = to_its_end(async move { Box::pin(made.run(request)).await }).await?;
        Ok(Response::new(RunPodSandboxResponse { pod_sandbox_id }))
    }

    async fn stop_pod_sandbox(&self, request: Request<StopPodSandboxRequest>) -> Answer<StopPodSandboxResponse> {
        if let Some(pod) = self.find_pod(&request.into_inner().pod_sandbox_id).await? {
            self.maker_of(&pod)?.stop(&pod.state.uid).await?;
        }
        Ok(Response::new(StopPodSandboxResponse {}))
    }

    async fn remove_pod_sandbox(&self, request: Request<RemovePodSandboxRequest>) -> Answer<RemovePodSandboxResponse> {
        if let Some(pod) = self.find_pod(&request.into_inner().pod_sandbox_id).await? {
            self.maker_of(&pod)?.remove(&pod.state.uid).await?;
        }
        Ok(Response::new(RemovePodSandboxResponse {}))
    }

    async fn create_container(&self, request: Request<CreateContainerRequest>) -> Answer<CreateContainerResponse> {
        // The request's `sandbox_config` is ignored; the sandbox keeps its original config.
        let CreateContainerRequest { pod_sandbox_id, config, .. } = request.into_inner();
        let pod = self.pod(&pod_sandbox_id).await?;
        let made = self.maker_of(&pod)?;
        let mut config = config.ok_or_else(|| Status::invalid_argument("the request has no container config"))?;
        let image = self.needed(config.image.clone()).await?;
        for mount in &mut config.mounts {
            if let Some(own) = mount.image.as_mut().filter(|own| !own.image.is_empty()) {
                own.image = self.needed(Some(own.clone())).await?.id;
            }
        }
        let container_id = made.create(&pod.state.uid, config, &image)?;
        Ok(Response::new(CreateContainerResponse { container_id }))
    }

    async fn start_container(&self, request: Request<StartContainerRequest>) -> Answer<StartContainerResponse> {
        let (pod, own) = self.container(&request.into_inner().container_id).await?;
        let made = Arc::clone(self.maker_of(&pod)?);
        to_its_end(async move { Box::pin(made.start(&pod.state.uid, &own.id)).await }).await?;
        Ok(Response::new(StartContainerResponse {}))
    }

    async fn stop_container(&self, request: Request<StopContainerRequest>) -> Answer<StopContainerResponse> {
        let StopContainerRequest { container_id, timeout } = request.into_inner();
        if let Some((pod, own)) = self.find_container(&container_id).await? {
            let time = Duration::from_secs(u64::try_from(timeout).unwrap_or_default());
            self.maker_of(&pod)?.stop_container(&pod.state.uid, &own.id, time).await?;
        }
        Ok(Response::new(StopContainerResponse {}))
    }

    async fn remove_container(&self, request: Request<RemoveContainerRequest>) -> Answer<RemoveContainerResponse> {
        if let Some((pod, own)) = self.find_container(&request.into_inner().container_id).await? {
            self.maker_of(&pod)?.remove_container(&pod.state.uid, &own.id).await?;
        }
        Ok(Response::new(RemoveContainerResponse {}))
    }

    async fn update_container_resources(
        &self,
        request: Request<UpdateContainerResourcesRequest>,
    ) -> Answer<UpdateContainerResourcesResponse> {
        let UpdateContainerResourcesRequest { container_id, linux, .. } = request.into_inner();
        let (pod, own) = self.container(&container_id).await?;
        self.maker_of(&pod)?.update(&pod.state.uid, &own.id, linux.unwrap_or_default()).await?;
        Ok(Response::new(UpdateContainerResourcesResponse {}))
    }

    /// Ignores the pod CIDR that a kubelet sends: sandboxes get their addresses from this node's range.
    async fn update_runtime_config(
        &self,
        _: Request<UpdateRuntimeConfigRequest>,
    ) -> Answer<UpdateRuntimeConfigResponse> {
        self.maker()?;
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
    async fn who_says_much_may_say_it_all() {
        let (reader, writer) = rustix::pipe::pipe().expect("a pipe");
        let much = usize::try_from(OUTPUT_LIMIT).expect("it fits") + (1 << 20);
        let saying = std::thread::spawn(move || std::fs::File::from(writer).write_all(&vec![b'x'; much]));
        assert_eq!(read(Some(reader)).await.len() as u64, OUTPUT_LIMIT);
        saying.join().expect("it ends").expect("all is read");
    }
}
