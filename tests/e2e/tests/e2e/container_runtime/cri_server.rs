//! Corten as a CRI server, with the requests of crictl.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, get, kubectl};
use corten_grpc::cri::image_service_client::ImageServiceClient;
use corten_grpc::cri::runtime_service_client::RuntimeServiceClient;
use corten_grpc::cri::{
    ContainerConfig, ContainerFilter, ContainerMetadata, ContainerState, ContainerStatsRequest, ContainerStatus,
    ContainerStatusRequest, CreateContainerRequest, ExecRequest, ExecSyncRequest, ImageSpec, LinuxContainerResources,
    ListContainerStatsRequest, ListContainersRequest, ListImagesRequest, ListPodSandboxRequest, Mount, PodSandbox,
    PodSandboxConfig, PodSandboxMetadata, PodSandboxState, PodSandboxStatusRequest, PortMapping,
    RemoveContainerRequest, RemoveImageRequest, RemovePodSandboxRequest, ReopenContainerLogRequest,
    RunPodSandboxRequest, StartContainerRequest, StopContainerRequest, StopPodSandboxRequest,
    UpdateContainerResourcesRequest,
};
use corten_grpc::tonic::Code;
use corten_grpc::tonic::transport::Channel;
use corten_testkit::{Sandbox, eventually};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::{apply, container, web};

/// Read timeout for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

#[test]
fn cri_server_handles_crictl_requests() {
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = query_cri_server(&sandbox) {
        panic!("{error:?}");
    }
}

fn query_cri_server(sandbox: &Sandbox) -> Result<()> {
    let socket = sandbox.dir().join("cri.sock");
    sandbox.import("v1")?;
    sandbox.up().args([Path::new("--detach"), Path::new("--cri-socket"), &socket]).run()?;
    kubectl(sandbox, &["create", "namespace", "demo"])?;
    apply(sandbox, &web())?;
    kubectl(sandbox, &["wait", "--for=condition=Ready", "pod/web", "pod/client", "--timeout=60s"])?;
    let id = container(sandbox)?.0;
    let ip = get(sandbox, &["pod/web"])?["status"]["podIP"].as_str().context("no address")?.to_owned();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    sandbox.import("v2")?;
    kubectl(sandbox, &["create", "deployment", "idle", "--replicas=0", "--image=localhost/testbox:v2"])?;
    let stream = runtime.block_on(as_crictl(&socket, &id, &ip))?;

    // A streaming URL is valid only once, and only on the node.
    let (server, path) = stream.strip_prefix("http://").and_then(|rest| rest.split_once('/')).context("no address")?;
    let request = format!(
        "POST /{path} HTTP/1.1\r\nHost: {server}\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\
         X-Stream-Protocol-Version: v4.channel.k8s.io\r\nContent-Length: 0\r\n\r\n"
    );
    let open = || -> Result<String> {
        let mut stream = TcpStream::connect(server)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.write_all(request.as_bytes())?;
        let mut status_line = [0; 12];
        stream.read_exact(&mut status_line)?;
        Ok(String::from_utf8_lossy(&status_line).into_owned())
    };
    let responses = sandbox.enter(|| Ok([open()?, open()?]))?;
    ensure!(responses == ["HTTP/1.1 101", "HTTP/1.1 404"], "{responses:?}");
    Ok(())
}

/// Sends the requests of `crictl pods`, `ps`, `inspectp`, `logs`, `exec`, `stats`, `images` and `rmi`. Returns an exec
/// streaming URL.
async fn as_crictl(socket: &Path, id: &str, ip: &str) -> Result<String> {
    let channel = corten_grpc::connect(socket);
    let (mut runtime, mut images) = (RuntimeServiceClient::new(channel.clone()), ImageServiceClient::new(channel));
    let pods = runtime.list_pod_sandbox(ListPodSandboxRequest::default()).await?.into_inner().items;
    let names: Vec<&str> = pods.iter().filter_map(|pod| Some(pod.metadata.as_ref()?.name.as_str())).collect();
    ensure!(names.len() == 2 && names.contains(&"web") && names.contains(&"client"), "{names:?}");

    // A short ID prefix, as users type it.
    let filter = Some(ContainerFilter { id: id[..13].to_owned(), ..ContainerFilter::default() });
    let found = runtime.list_containers(ListContainersRequest { filter }).await?.into_inner().containers;
    ensure!(found.len() == 1 && found[0].id == id, "{found:?}");
    let request = PodSandboxStatusRequest { pod_sandbox_id: found[0].pod_sandbox_id.clone(), verbose: true };
    let status = runtime.pod_sandbox_status(request).await?.into_inner().status.context("no status")?;
    ensure!(status.network.as_ref().is_some_and(|network| network.ip == ip), "{status:?}");

    let request = ContainerStatusRequest { container_id: id.to_owned(), verbose: false };
    let log = runtime.container_status(request).await?.into_inner().status.context("no status")?.log_path;
    eventually("the log is at the reported path", TIMEOUT, || {
        let content = fs::read_to_string(&log).with_context(|| format!("cannot read the log {log:?}"))?;
        ensure!(content.contains("serves http"), "{content:?}");
        Ok(())
    })?;

    let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
    let request =
        ExecSyncRequest { container_id: id.to_owned(), cmd: words(&["/testbox", "echo", "a b"]), timeout: 10 };
    let response = runtime.exec_sync(request).await?.into_inner();
    ensure!(response.stdout == b"a b\n" && response.exit_code == 0, "{response:?}");
    let stats = runtime.list_container_stats(ListContainerStatsRequest::default()).await?.into_inner().stats;
    let used = |entry: &corten_grpc::cri::ContainerStats| {
        entry.memory.as_ref().and_then(|memory| memory.working_set_bytes).is_some_and(|bytes| bytes.value > 0)
    };
    ensure!(stats.len() == 3 && stats.iter().all(used), "{stats:?}");
    let name = "localhost/testbox:v1".to_owned();
    let listed = images.list_images(ListImagesRequest::default()).await?.into_inner().images;
    ensure!(listed.iter().any(|image| image.repo_tags.contains(&name)), "{listed:?}");
    let request = RemoveImageRequest { image: Some(ImageSpec { image: name, ..ImageSpec::default() }) };
    let refused = images.remove_image(request).await.err().context("an image in use was removed")?;
    ensure!(refused.code() == Code::FailedPrecondition, "{refused}");
    let request =
        RemoveImageRequest { image: Some(ImageSpec { image: "localhost/testbox:v2".into(), ..ImageSpec::default() }) };
    let refused =
        images.remove_image(request).await.err().context("the last copy of a workload's image was removed")?;
    ensure!(refused.message().contains("deployments/demo/idle names it"), "{refused}");

    let request = StopPodSandboxRequest { pod_sandbox_id: found[0].pod_sandbox_id.clone() };
    let refused = runtime.stop_pod_sandbox(request).await.err().context("a pod managed by the agent was stopped")?;
    ensure!(refused.code() == Code::PermissionDenied && refused.message().contains("demo/web"), "{refused}");
    let cmd = words(&["/testbox", "cat-stdin"]);
    let request = ExecRequest { container_id: id.to_owned(), cmd, stdin: true, stdout: true, stderr: true, tty: false };
    Ok(runtime.exec(request).await?.into_inner().url)
}

#[test]
fn cri_clients_can_run_pods_alongside_the_agent() {
    let Some(sandbox) = Sandbox::new() else { return };
    if let Err(error) = run_cri_pods(&sandbox) {
        panic!("{error:?}");
    }
}

fn run_cri_pods(sandbox: &Sandbox) -> Result<()> {
    let socket = sandbox.dir().join("cri.sock");
    let up = || sandbox.up().args([Path::new("--detach"), Path::new("--cri-socket"), &socket]).run();
    sandbox.import("v1")?;
    sandbox.import("v2")?;
    up()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let pod = runtime.block_on(create_cri_pod(&socket, &sandbox.dir().join("logs")))?;
    let reach = || {
        for url in [format!("http://{}:8080/hostname", pod.ip), format!("http://{}:18081/hostname", sandbox.address())]
        {
            let response = sandbox.testbox(["get", &url]).run()?;
            ensure!(response.trim() == "front", "{url}: {response}");
        }
        Ok(())
    };
    eventually("the pod responds", TIMEOUT, reach)?;

    // The restarted process adopts the pod, and the agent does not touch it.
    sandbox.kill()?;
    up()?;
    eventually("the pod responds again", TIMEOUT, reach)?;
    runtime.block_on(remove_cri_pod(&socket, &pod))?;
    runtime.block_on(stop_pod_after_shim_death(&socket, &sandbox.dir().join("logs")))?;
    let links = sandbox.inside(["ip", "-br", "link"]).run()?;
    let pods = links.lines().filter(|line| line.starts_with("corten") && !line.starts_with("corten-")).count();
    ensure!(pods == 0, "{links}");

    runtime.block_on(cancel_pod_creation(&socket));
    eventually("the cancelled calls complete", TIMEOUT, || runtime.block_on(all_are_ready(&socket)))?;
    runtime.block_on(create_cri_pod(&socket, &sandbox.dir().join("logs")))?;
    let output = sandbox.corten("shutdown", [] as [&str; 0]).run()?;
    ensure!(output.trim() == "all pods have ended", "{output}");
    Ok(())
}

/// Sends `RunPodSandbox` requests with short timeouts, so that some are cancelled midway.
async fn cancel_pod_creation(socket: &Path) {
    let mut runtime = RuntimeServiceClient::new(corten_grpc::connect(socket));
    for timeout_ms in 0..20 {
        let metadata = PodSandboxMetadata { name: format!("after-{timeout_ms}"), ..PodSandboxMetadata::default() };
        let config = PodSandboxConfig { metadata: Some(metadata), ..PodSandboxConfig::default() };
        let request = RunPodSandboxRequest { config: Some(config), runtime_handler: String::new() };
        let _ = tokio::time::timeout(Duration::from_millis(timeout_ms), runtime.run_pod_sandbox(request)).await;
    }
}

async fn all_are_ready(socket: &Path) -> Result<()> {
    let mut runtime = RuntimeServiceClient::new(corten_grpc::connect(socket));
    let listed = runtime.list_pod_sandbox(ListPodSandboxRequest::default()).await?.into_inner().items;
    let is_ready = |pod: &PodSandbox| pod.state() == PodSandboxState::SandboxReady;
    ensure!(!listed.is_empty() && listed.iter().all(is_ready), "{listed:?}");
    Ok(())
}

/// IDs and IP of a pod with one container, created through the CRI.
struct CriPod {
    pod: String,
    container: String,
    ip: String,
}

async fn status(runtime: &mut RuntimeServiceClient<Channel>, id: &str) -> Result<ContainerStatus> {
    let request = ContainerStatusRequest { container_id: id.to_owned(), verbose: false };
    runtime.container_status(request).await?.into_inner().status.context("no status")
}

fn image(version: &str) -> ImageSpec {
    ImageSpec { image: format!("localhost/testbox:{version}"), ..ImageSpec::default() }
}

/// Sends the requests of `crictl runp`, `create`, `start`, `logs` and `exec`, with minimal configuration.
async fn create_cri_pod(socket: &Path, logs: &Path) -> Result<CriPod> {
    let mut runtime = RuntimeServiceClient::new(corten_grpc::connect(socket));
    let metadata = PodSandboxMetadata { name: "web".to_owned(), namespace: "by-hand".to_owned(), ..Default::default() };
    let config = PodSandboxConfig {
        metadata: Some(metadata),
        hostname: "front".to_owned(),
        log_directory: logs.to_string_lossy().into_owned(),
        port_mappings: vec![PortMapping { container_port: 8080, host_port: 18081, ..PortMapping::default() }],
        ..PodSandboxConfig::default()
    };
    let request = RunPodSandboxRequest { config: Some(config.clone()), runtime_handler: String::new() };
    let pod = runtime.run_pod_sandbox(request.clone()).await?.into_inner().pod_sandbox_id;
    let refused = runtime.run_pod_sandbox(request).await.err().context("a duplicate pod name was accepted")?;
    ensure!(refused.code() == Code::AlreadyExists, "{refused}");
    let request = PodSandboxStatusRequest { pod_sandbox_id: pod.clone(), verbose: false };
    let pod_status = runtime.pod_sandbox_status(request).await?.into_inner().status.context("no status")?;
    ensure!(pod_status.state() == PodSandboxState::SandboxReady, "{pod_status:?}");

    let container = ContainerConfig {
        metadata: Some(ContainerMetadata { name: "main".to_owned(), attempt: 0 }),
        image: Some(image("v1")),
        command: ["/testbox", "serve"].map(str::to_owned).to_vec(),
        log_path: "main/0.log".to_owned(),
        mounts: vec![Mount { container_path: "/other".to_owned(), image: Some(image("v2")), ..Mount::default() }],
        ..ContainerConfig::default()
    };
    let request =
        CreateContainerRequest { pod_sandbox_id: pod.clone(), config: Some(container), sandbox_config: Some(config) };
    let id = runtime.create_container(request).await?.into_inner().container_id;
    let created = status(&mut runtime, &id).await?;
    ensure!(created.state() == ContainerState::ContainerCreated, "{created:?}");
    runtime.start_container(StartContainerRequest { container_id: id.clone() }).await?;
    let running = status(&mut runtime, &id).await?;
    ensure!(running.state() == ContainerState::ContainerRunning, "{running:?}");
    eventually("the log is at the requested path", TIMEOUT, || {
        let content = fs::read_to_string(logs.join("main/0.log"))?;
        ensure!(content.contains("stdout F") && content.contains("serves http"), "{content:?}");
        Ok(())
    })?;
    let cmd = ["/testbox", "cat", "/etc/hostname"].map(str::to_owned).to_vec();
    let response =
        runtime.exec_sync(ExecSyncRequest { container_id: id.clone(), cmd, timeout: 10 }).await?.into_inner();
    ensure!(response.stdout == b"front\n", "{response:?}");
    Ok(CriPod { pod, container: id, ip: pod_status.network.context("no network")?.ip })
}

/// Sends the requests of `crictl stats`, `update`, `stop`, `rm`, `stopp` and `rmp`. Stop and remove calls must be
/// idempotent.
async fn remove_cri_pod(socket: &Path, pod: &CriPod) -> Result<()> {
    let mut runtime = RuntimeServiceClient::new(corten_grpc::connect(socket));
    let (container_id, pod_sandbox_id) = (pod.container.clone(), pod.pod.clone());
    let request = ContainerStatsRequest { container_id: container_id.clone() };
    let stats = runtime.container_stats(request).await?.into_inner().stats.context("no stats")?;
    ensure!(
        stats.memory.and_then(|memory| memory.working_set_bytes).is_some_and(|bytes| bytes.value > 0),
        "it uses memory"
    );
    let linux = LinuxContainerResources { memory_limit_in_bytes: 1 << 30, ..LinuxContainerResources::default() };
    let request = UpdateContainerResourcesRequest {
        container_id: container_id.clone(),
        linux: Some(linux),
        ..UpdateContainerResourcesRequest::default()
    };
    runtime.update_container_resources(request).await?;
    runtime.reopen_container_log(ReopenContainerLogRequest { container_id: container_id.clone() }).await?;
    let request = RemoveImageRequest { image: Some(image("v2")) };
    let refused = ImageServiceClient::new(corten_grpc::connect(socket)).remove_image(request).await;
    let refused = refused.err().context("an image mounted as a volume was removed")?;
    ensure!(refused.code() == Code::FailedPrecondition, "{refused}");

    for _ in 0..2 {
        runtime.stop_container(StopContainerRequest { container_id: container_id.clone(), timeout: 5 }).await?;
    }
    let ended = status(&mut runtime, &container_id).await?;
    let limit = ended
        .resources
        .as_ref()
        .and_then(|resources| resources.linux.as_ref())
        .map(|resources| resources.memory_limit_in_bytes);
    ensure!(ended.state() == ContainerState::ContainerExited && limit == Some(1 << 30), "{ended:?}");
    for _ in 0..2 {
        runtime.remove_container(RemoveContainerRequest { container_id: container_id.clone() }).await?;
    }
    let gone = status(&mut runtime, &container_id).await.err().context("it was removed")?;
    ensure!(gone.to_string().contains("there is no container"), "{gone}");

    for _ in 0..2 {
        runtime.stop_pod_sandbox(StopPodSandboxRequest { pod_sandbox_id: pod_sandbox_id.clone() }).await?;
    }
    let listed = runtime.list_pod_sandbox(ListPodSandboxRequest::default()).await?.into_inner().items;
    ensure!(listed.len() == 1 && listed[0].state() == PodSandboxState::SandboxNotready, "{listed:?}");
    for _ in 0..2 {
        runtime.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id: pod_sandbox_id.clone() }).await?;
    }
    let listed = runtime.list_pod_sandbox(ListPodSandboxRequest::default()).await?.into_inner().items;
    ensure!(listed.is_empty(), "{listed:?}");
    Ok(())
}

/// Containers can outlive their pod's shim. `StopPodSandbox` must still kill them.
async fn stop_pod_after_shim_death(socket: &Path, logs: &Path) -> Result<()> {
    let pod = Box::pin(create_cri_pod(socket, logs)).await?;
    let mut runtime = RuntimeServiceClient::new(corten_grpc::connect(socket));
    let request = ContainerStatusRequest { container_id: pod.container, verbose: true };
    let info = runtime.container_status(request).await?.into_inner().info;
    let info: Value = serde_json::from_str(info.get("info").context("no details")?)?;
    let container = info["pid"].to_string();
    let request = PodSandboxStatusRequest { pod_sandbox_id: pod.pod.clone(), verbose: true };
    let info = runtime.pod_sandbox_status(request).await?.into_inner().info;
    let info: Value = serde_json::from_str(info.get("info").context("no details")?)?;
    let shim = info["netns"].as_str().and_then(|path| path.split('/').nth(2)).context("no network")?;

    // An exited process has no command line, even before it is reaped.
    let runs = |pid: &str| !fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default().is_empty();
    let ended = |what: &str, pid: &str| {
        eventually(what, TIMEOUT, || {
            ensure!(!runs(pid), "process {pid} runs");
            Ok(())
        })
    };
    kill_process(Pid::from_raw(shim.parse()?).context("no process")?, Signal::KILL)?;
    ended("the shim is dead", shim)?;
    ensure!(runs(&container), "the container died with the shim, so the test is inconclusive");
    runtime.stop_pod_sandbox(StopPodSandboxRequest { pod_sandbox_id: pod.pod.clone() }).await?;
    ended("the container has ended", &container)?;
    runtime.remove_pod_sandbox(RemovePodSandboxRequest { pod_sandbox_id: pod.pod }).await?;
    Ok(())
}
