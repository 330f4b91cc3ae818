//! Resource limits, verified in the cgroup files of whichever version the host has.

use std::path::PathBuf;

use corten_runtime::{PodSpec, Resources};

use crate::place::Place;

/// Reads a file of a cgroup under the engine's root, from whichever hierarchy has it.
fn limit(place: &Place, path: &str, file: &str) -> Option<String> {
    let root = place.config.cgroup_root.strip_prefix("/").expect("an absolute path");
    let top = PathBuf::from("/sys/fs/cgroup");
    let inside = std::fs::read_dir(&top).expect("cgroups").flatten().map(|entry| entry.path());
    let mut files = inside.chain([top.clone()]).map(|top| top.join(root).join(path).join(file));
    files.find_map(|file| std::fs::read_to_string(file).ok()).map(|text| text.trim().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_kernel_knows_all_limits() {
    let Some(place) = Place::new() else { return };
    let engine = place.engine().await;
    let kept = Resources { memory_low: Some(16 << 20), ..Resources::default() };
    engine.create_pod(PodSpec { resources: kept.clone(), ..Place::pod("u") }).await.expect("a pod");
    let mut spec = place.container("c", &["testbox", "sleep"]);
    spec.resources = Resources {
        cpu_shares: Some(512),
        cpu_quota: Some(50_000),
        memory_limit: Some(64 << 20),
        memory_high: Some(48 << 20),
        pids_limit: Some(100),
        cpuset: Some("0".to_owned()),
        ..kept
    };
    engine.start_container(spec).await.expect("starts");
    let container = "pods/burstable/podu/c";
    for (second, first, values) in [
        ("cpu.weight", "cpu.shares", ["59", "512"]),
        ("cpu.max", "cpu.cfs_quota_us", ["50000 100000", "50000"]),
        ("memory.max", "memory.limit_in_bytes", ["67108864"; 2]),
        ("pids.max", "pids.max", ["100"; 2]),
        ("cpuset.cpus", "cpuset.cpus", ["0"; 2]),
    ] {
        let found = limit(&place, container, second).or_else(|| limit(&place, container, first));
        assert!(values.into_iter().any(|value| found.as_deref() == Some(value)), "{second}: {found:?}");
    }
    // Cgroup v1 has no equivalent of these.
    if limit(&place, container, "memory.max").is_some() {
        assert_eq!(limit(&place, container, "memory.high").as_deref(), Some("50331648"));
        for path in [container, "pods/burstable/podu", "pods/burstable", "pods", ""] {
            assert_eq!(limit(&place, path, "memory.low").as_deref(), Some("16777216"), "{path:?}");
        }
    }
}
