//! Tests of CRI sandboxes on a fake runtime.

use std::net::Ipv4Addr;

use corten_grpc::cri::{ContainerMetadata, LinuxContainerConfig, PodSandboxMetadata};
use corten_grpc::tonic::Code;
use corten_hollow::{FakeImages, FakeNetwork, FakeRuntime};

use super::*;

struct Fixture {
    sandboxes: Arc<CriSandboxes>,
    runtime: FakeRuntime,
    images: Arc<FakeImages>,
    dir: tempfile::TempDir,
}

impl Fixture {
    async fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let clock = Clock::virtual_from("2026-01-01T00:00:00Z".parse().expect("a time"));
        let (runtime, images) = (FakeRuntime::new(clock.clone()), Arc::new(FakeImages::new(clock.clone())));
        let network = Arc::new(FakeNetwork::default());
        network.set_pod_ranges(vec![(Ipv4Addr::new(10, 42, 0, 0).into(), 24)]).await.expect("a range");
        let resolv_conf = dir.path().join("resolv.conf");
        fs::write(&resolv_conf, "nameserver 192.0.2.1\n").expect("written");
        let deps = CriSandboxDeps {
            dir: dir.path().join("pods"),
            runtime: Arc::new(runtime.clone()),
            network,
            images: images.clone(),
            resolv_conf,
            clock,
            random: Random::seeded(1),
        };
        Self { sandboxes: CriSandboxes::open(deps).await.expect("opened"), runtime, images, dir }
    }

    /// Creates the sandbox `web`.
    async fn pod(&self) -> String {
        let metadata = PodSandboxMetadata { name: "web".to_owned(), ..PodSandboxMetadata::default() };
        let config = PodSandboxConfig { metadata: Some(metadata), ..PodSandboxConfig::default() };
        let request = RunPodSandboxRequest { config: Some(config), runtime_handler: String::new() };
        Box::pin(self.sandboxes.run(request)).await.expect("a pod")
    }

    /// Creates the container `c` with these limits, without starting it.
    async fn container(&self, pod: &str, limits: LinuxContainerResources) -> String {
        let config = ContainerConfig {
            metadata: Some(ContainerMetadata { name: "c".to_owned(), attempt: 0 }),
            linux: Some(LinuxContainerConfig { resources: Some(limits), ..LinuxContainerConfig::default() }),
            ..ContainerConfig::default()
        };
        let image = self.sandboxes.deps.images.find("web:1").await.expect("looked").expect("it is here");
        self.sandboxes.create(pod, config, &image).expect("a container")
    }
}

#[tokio::test(start_paused = true)]
async fn start_fails_if_the_sandbox_is_stopped_concurrently() {
    let fixture = Fixture::new().await;
    let pod = fixture.pod().await;
    let id = fixture.container(&pod, LinuxContainerResources::default()).await;
    // Delay the start long enough to stop the sandbox.
    fixture.images.set_find_delay(Duration::from_secs(1));
    let (started, stopped) = tokio::join!(Box::pin(fixture.sandboxes.start(&pod, &id)), fixture.sandboxes.stop(&pod));
    stopped.expect("stopped");
    assert_eq!(started.expect_err("its pod was stopped").code(), Code::FailedPrecondition);
    assert_eq!(fixture.runtime.pods()[0].containers.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn update_keeps_unspecified_limits() {
    let fixture = Fixture::new().await;
    let pod = fixture.pod().await;
    let before = LinuxContainerResources { cpu_shares: 512, ..LinuxContainerResources::default() };
    let id = fixture.container(&pod, before).await;
    Box::pin(fixture.sandboxes.start(&pod, &id)).await.expect("started");
    let more = LinuxContainerResources { memory_limit_in_bytes: 1 << 30, ..LinuxContainerResources::default() };
    fixture.sandboxes.update(&pod, &id, more).await.expect("changed");
    assert_eq!(fixture.runtime.times("resize web/c 512").len(), 1, "{:?}", fixture.runtime.journal());
}

#[tokio::test(start_paused = true)]
async fn sandbox_without_dns_config_uses_the_default_resolv_conf() {
    let fixture = Fixture::new().await;
    let pod = fixture.pod().await;
    let content = fs::read_to_string(fixture.dir.path().join("pods").join(pod).join("resolv.conf")).expect("a file");
    assert_eq!(content, "nameserver 192.0.2.1\n");
}

#[tokio::test(start_paused = true)]
async fn shutdown_stops_containers_and_rejects_starts() {
    let fixture = Fixture::new().await;
    let pod = fixture.pod().await;
    let id = fixture.container(&pod, LinuxContainerResources::default()).await;
    Box::pin(fixture.sandboxes.start(&pod, &id)).await.expect("started");
    fixture.sandboxes.shut_down().await;
    assert!(
        fixture.runtime.pods()[0].containers.iter().all(|container| container.exit.is_some()),
        "{:?}",
        fixture.runtime.pods()
    );
    assert_eq!(fixture.runtime.times("signal web/c 15").len(), 1, "SIGTERM was sent first");
    let refused = Box::pin(fixture.sandboxes.start(&pod, &id)).await;
    assert_eq!(refused.expect_err("the node is shutting down").code(), Code::Unavailable);
}
