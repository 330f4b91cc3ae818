//! Tests of the runtime port against a CRI runtime with lost responses, lost containers and failures.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use corten_agent::ports::{
    ContainerSpec, MachineUsage, PodSpec, PodUsage, PortError, Resources, Runtime as _, RuntimeEvent,
};
use corten_base::Clock;
use corten_grpc::cri::{ContainerMetadata, ContainerState as Phase, ContainerStatus};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use crate::client::Client;
use crate::fake::Fake;
use crate::info::Features;
use crate::machine::Machine;
use crate::runtime::Runtime;
use crate::{Config, container, sandbox};

/// Timeout for runtime events.
const EVENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Machine stub that reports no usage.
struct StubMachine;

#[async_trait]
impl Machine for StubMachine {
    async fn create_cgroup(&self, _: &PodSpec) -> Result<PathBuf, PortError> {
        Ok("pods/u1".into())
    }

    async fn update_cgroup(&self, _: &str, _: Resources) -> Result<(), PortError> {
        Ok(())
    }

    async fn remove_cgroup(&self, _: &str) -> Result<(), PortError> {
        Ok(())
    }

    async fn usage(&self, _: &str, _: &str, _: bool) -> Result<PodUsage, PortError> {
        Ok(PodUsage::default())
    }

    async fn machine_usage(&self, _: &Path, _: &Path) -> Result<MachineUsage, PortError> {
        Ok(MachineUsage::default())
    }

    async fn connect(&self, _: Option<PathBuf>, port: u16) -> Result<TcpStream, PortError> {
        Err(PortError { reason: "ConnectError", message: format!("no listener on port {port}") })
    }
}

/// Starts a fake runtime with one pod and returns the port over it. Dropping the `TempDir` removes the socket.
async fn pod() -> (tempfile::TempDir, Fake, Runtime) {
    let dir = tempfile::tempdir().expect("a directory");
    let (fake, socket) = Fake::serve(dir.path());
    let config = Config {
        runtime: socket.clone(),
        images: socket.clone(),
        owner: "me".to_owned(),
        log_root: "/logs".into(),
        cni_socket: PathBuf::new(),
        program: PathBuf::new(),
        log_limits: (10, 3),
        clock: Clock::system(),
    };
    let client = Client::new(&socket, &socket);
    let runtime = Runtime::new(client, Features::default(), Arc::new(StubMachine), &config, PathBuf::new());
    let created = runtime.create_pod(sandbox::tests::spec()).await.expect("a pod");
    assert_eq!(
        created.netns.as_deref(),
        Some(Path::new("/run/netns/a")),
        "taken from the runtime spec, as there is no process"
    );
    (dir, fake, runtime)
}

/// Adds a container to the fake runtime, bypassing the port.
fn add(fake: &Fake, id: &str, attempt: u32, state: Phase) {
    let ContainerSpec { name, .. } = container::tests::spec();
    let metadata = Some(ContainerMetadata { name, attempt });
    let status = ContainerStatus { id: id.to_owned(), metadata, state: state.into(), ..ContainerStatus::default() };
    fake.state().containers.push(status);
}

async fn next(events: &mut mpsc::UnboundedReceiver<RuntimeEvent>) -> RuntimeEvent {
    tokio::time::timeout(EVENT_TIMEOUT, events.recv()).await.expect("in time").expect("an event")
}

#[tokio::test]
async fn unstarted_containers_are_not_listed() {
    let (_dir, fake, runtime) = pod().await;
    add(&fake, "made", 3, Phase::ContainerCreated);
    add(&fake, "runs", 4, Phase::ContainerRunning);
    let pods = runtime.list().await.expect("listed");
    let ids: Vec<&str> = pods[0].containers.iter().map(|container| container.id.as_str()).collect();
    assert_eq!(ids, ["runs"]);
}

#[tokio::test]
async fn containers_in_unknown_state_are_killed() {
    let (_dir, fake, runtime) = pod().await;
    add(&fake, "lost", 3, Phase::ContainerUnknown);
    let pods = runtime.list().await.expect("listed");
    assert!(pods[0].containers[0].exit.is_some());
    assert_eq!(fake.state().calls, ["stop within 0 s lost"]);
}

#[tokio::test]
async fn external_removals_are_reported() {
    let (_dir, fake, runtime) = pod().await;
    let mut events = runtime.events();
    let first = runtime.start_container(container::tests::spec()).await.expect("started");
    runtime.remove_container("u1", &first.id).await.expect("removed");
    let other = runtime.start_container(container::tests::spec()).await.expect("started");
    fake.state().containers.clear();
    match next(&mut events).await {
        RuntimeEvent::Exited { id, exit, .. } => assert_eq!((id, exit.code), (other.id, 137)),
        RuntimeEvent::PodLost { .. } => panic!("the pod is there"),
    }
    fake.state().sandbox = None;
    assert_eq!(next(&mut events).await, RuntimeEvent::PodLost { pod_uid: "u1".to_owned() });
}

#[tokio::test]
async fn start_error_is_reported_only_for_exited_containers() {
    let (_dir, fake, runtime) = pod().await;
    for (state, reason) in [(Phase::ContainerExited, "StartError"), (Phase::ContainerCreated, "RunContainerError")] {
        fake.state().fails_as = Some(state);
        let error = runtime.start_container(container::tests::spec()).await.expect_err("it fails");
        assert_eq!((error.reason, error.message.as_str()), (reason, "it does not start"));
        assert!(fake.state().containers.is_empty(), "its name is free again");
    }
}

#[tokio::test]
async fn conflicting_containers_are_removed_before_start() {
    let (_dir, fake, runtime) = pod().await;
    add(&fake, "before", 1, Phase::ContainerExited);
    add(&fake, "beside", 2, Phase::ContainerRunning);
    add(&fake, "same", 3, Phase::ContainerExited);
    runtime.start_container(container::tests::spec()).await.expect("the conflicts were removed");
    assert_eq!(fake.state().calls, ["remove beside", "remove same", "start c1"]);
}

#[tokio::test]
async fn privileged_container_can_join_an_unprivileged_pod() {
    let (_dir, _fake, runtime) = pod().await;
    let spec = ContainerSpec { privileged: true, ..container::tests::spec() };
    runtime.start_container(spec).await.expect("accepted");
}

#[tokio::test]
async fn full_logs_are_rotated() {
    let (dir, fake, runtime) = pod().await;
    add(&fake, "runs", 3, Phase::ContainerRunning);
    let log = dir.path().join("3.log");
    runtime.logs.add("runs", &log.to_string_lossy());
    fs::write(&log, "short").expect("written");
    runtime.logs.rotate_full_logs().await;
    assert!(log.exists() && fake.state().calls.is_empty());
    fs::write(&log, "long enough").expect("written");
    runtime.logs.rotate_full_logs().await;
    assert!(!log.exists() && dir.path().join("3.log.1").exists());
    assert_eq!(fake.state().calls, ["reopen runs"]);
    fake.state().containers.clear();
    fs::write(&log, "long enough").expect("written");
    runtime.logs.rotate_full_logs().await;
    assert!(log.exists(), "the file is restored if reopening fails");
}

#[tokio::test]
async fn runtime_is_down_only_after_the_grace_period() {
    let (_dir, _fake, runtime) = pod().await;
    runtime.check().await.expect("within the grace period");
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(31)).await;
    let why = runtime.check().await.expect_err("the grace period has expired").message;
    assert!(why.starts_with("container runtime is down"), "{why}");
}
