//! Tests of CRI sandboxes on a fake runtime.

use std::net::Ipv4Addr;

use corten_grpc::cri::{ContainerMetadata, LinuxContainerConfig, PodSandboxMetadata};
use corten_grpc::tonic::Code;
use corten_hollow::{FakeImages, FakeNetwork, FakeRuntime};

use super::*;

struct Place {
    made: Arc<Made>,
    runtime: FakeRuntime,
    images: Arc<FakeImages>,
    folder: tempfile::TempDir,
}

impl Place {
    async fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let clock = Clock::virtual_from("2026-01-01T00:00:00Z".parse().expect("a time"));
        let (runtime, images) = (FakeRuntime::new(clock.clone()), Arc::new(FakeImages::new(clock.clone())));
        let network = Arc::new(FakeNetwork::default());
        network.set_pod_range((Ipv4Addr::new(10, 42, 0, 0), 24)).await.expect("a range");
        let resolv_conf = folder.path().join("resolv.conf");
        fs::write(&resolv_conf, "nameserver 192.0.2.1\n").expect("written");
        let own = Making {
            folder: folder.path().join("pods"),
            runtime: Arc::new(runtime.clone()),
            network,
            images: images.clone(),
            resolv_conf,
            clock,
            random: Random::seeded(1),
        };
        Self { made: Made::open(own).await.expect("opened"), runtime, images, folder }
    }

    /// Creates the sandbox `web`.
    async fn pod(&self) -> String {
        let metadata = PodSandboxMetadata { name: "web".to_owned(), ..PodSandboxMetadata::default() };
        let config = PodSandboxConfig { metadata: Some(metadata), ..PodSandboxConfig::default() };
        let request = RunPodSandboxRequest { config: Some(config), runtime_handler: String::new() };
        Box::pin(self.made.run(request)).await.expect("a pod")
    }

    /// Creates the container `c` with these limits, without starting it.
    async fn container(&self, pod: &str, limits: LinuxContainerResources) -> String {
        let config = ContainerConfig {
            metadata: Some(ContainerMetadata { name: "c".to_owned(), attempt: 0 }),
            linux: Some(LinuxContainerConfig { resources: Some(limits), ..LinuxContainerConfig::default() }),
            ..ContainerConfig::default()
        };
        let image = self.made.own.images.find("web:1").await.expect("looked").expect("it is here");
        self.made.create(pod, config, &image).expect("a container")
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_starts_in_a_pod_that_is_stopped_meanwhile() {
    let place = Place::new().await;
    let pod = place.pod().await;
    let id = place.container(&pod, LinuxContainerResources::default()).await;
    // Delay the start long enough to stop the sandbox.
    place.images.set_find_delay(Duration::from_secs(1));
    let (started, stopped) = tokio::join!(Box::pin(place.made.start(&pod, &id)), place.made.stop(&pod));
    stopped.expect("stopped");
    assert_eq!(started.expect_err("its pod was stopped").code(), Code::FailedPrecondition);
    assert_eq!(place.runtime.pods()[0].containers.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn limits_that_a_change_does_not_name_stay() {
    let place = Place::new().await;
    let pod = place.pod().await;
    let before = LinuxContainerResources { cpu_shares: 512, ..LinuxContainerResources::default() };
    let id = place.container(&pod, before).await;
    Box::pin(place.made.start(&pod, &id)).await.expect("started");
    let more = LinuxContainerResources { memory_limit_in_bytes: 1 << 30, ..LinuxContainerResources::default() };
    place.made.update(&pod, &id, more).await.expect("changed");
    assert_eq!(place.runtime.times("resize web/c 512").len(), 1, "{:?}", place.runtime.journal());
}

#[tokio::test(start_paused = true)]
async fn pods_that_say_nothing_of_names_resolve_as_the_node_lets_them() {
    let place = Place::new().await;
    let pod = place.pod().await;
    let said = fs::read_to_string(place.folder.path().join("pods").join(pod).join("resolv.conf")).expect("a file");
    assert_eq!(said, "nameserver 192.0.2.1\n");
}

#[tokio::test(start_paused = true)]
async fn all_ends_with_the_machine_and_nothing_starts_any_more() {
    let place = Place::new().await;
    let pod = place.pod().await;
    let id = place.container(&pod, LinuxContainerResources::default()).await;
    Box::pin(place.made.start(&pod, &id)).await.expect("started");
    place.made.shut_down().await;
    assert!(place.runtime.pods()[0].containers.iter().all(|own| own.exit.is_some()), "{:?}", place.runtime.pods());
    assert_eq!(place.runtime.times("signal web/c 15").len(), 1, "SIGTERM was sent first");
    let refused = Box::pin(place.made.start(&pod, &id)).await;
    assert_eq!(refused.expect_err("the node is shutting down").code(), Code::Unavailable);
}
