//! Resource limits, verified in the cgroup files of whichever version the host has.

use std::path::PathBuf;

use corten_runtime::{PodSpec, Resources};

use crate::fixture::{Fixture, run};

/// Reads a file of a cgroup under the engine's root, from whichever hierarchy has it.
fn limit(fixture: &Fixture, path: &str, file: &str) -> Option<String> {
    let root = fixture.config.cgroup_root.strip_prefix("/").expect("an absolute path");
    let top = PathBuf::from("/sys/fs/cgroup");
    let inside = std::fs::read_dir(&top).expect("cgroups").flatten().map(|entry| entry.path());
    let mut files = inside.chain([top.clone()]).map(|top| top.join(root).join(path).join(file));
    files.find_map(|file| std::fs::read_to_string(file).ok()).map(|text| text.trim().to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_limits_reach_the_cgroup_files() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let protected = Resources { memory_low: Some(16 << 20), ..Resources::default() };
    engine.create_pod(PodSpec { resources: protected.clone(), ..Fixture::pod("u") }).await.expect("a pod");
    let mut spec = fixture.container("c", &["testbox", "sleep"]);
    spec.resources = Resources {
        cpu_shares: Some(512),
        cpu_quota: Some(50_000),
        memory_limit: Some(64 << 20),
        memory_high: Some(48 << 20),
        pids_limit: Some(100),
        cpuset: Some("0".to_owned()),
        ..protected
    };
    engine.start_container(spec, &fixture.images).await.expect("starts");
    let container = "pods/burstable/podu/c";
    for (v2_file, v1_file, values) in [
        ("cpu.weight", "cpu.shares", ["59", "512"]),
        ("cpu.max", "cpu.cfs_quota_us", ["50000 100000", "50000"]),
        ("memory.max", "memory.limit_in_bytes", ["67108864"; 2]),
        ("pids.max", "pids.max", ["100"; 2]),
        ("cpuset.cpus", "cpuset.cpus", ["0"; 2]),
    ] {
        let found = limit(&fixture, container, v2_file).or_else(|| limit(&fixture, container, v1_file));
        assert!(values.into_iter().any(|value| found.as_deref() == Some(value)), "{v2_file}: {found:?}");
    }
    // Cgroup v1 has no equivalent of these.
    if limit(&fixture, container, "memory.max").is_some() {
        assert_eq!(limit(&fixture, container, "memory.high").as_deref(), Some("50331648"));
        for path in [container, "pods/burstable/podu", "pods/burstable", "pods", ""] {
            assert_eq!(limit(&fixture, path, "memory.low").as_deref(), Some("16777216"), "{path:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exited_container_does_not_prevent_a_lower_cpu_limit_of_its_pod() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    let quota = |quota| Resources { cpu_quota: Some(quota), ..Resources::default() };
    engine.create_pod(PodSpec { resources: quota(50_000), ..Fixture::pod("u") }).await.expect("a pod");
    let mut old = fixture.container("old", &["testbox", "exit", "0"]);
    old.resources = quota(50_000);
    run(&fixture, &engine, &mut events, old).await;
    let mut new = fixture.container("new", &["testbox", "sleep"]);
    new.resources = quota(30_000);
    engine.start_container(new, &fixture.images).await.expect("starts");
    engine.update("u", None, quota(40_000)).await.expect("the limit is lowered");
    for (path, expected) in [("pods/burstable/podu", "40000"), ("pods/burstable/podu/new", "30000")] {
        let found = limit(&fixture, path, "cpu.max").or_else(|| limit(&fixture, path, "cpu.cfs_quota_us"));
        assert_eq!(found.as_deref().and_then(|text| text.split(' ').next()), Some(expected), "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cgroup_namespace_of_the_node_shows_own_cgroups_in_v1_and_all_in_v2() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let mut spec = fixture.container("c", &["testbox", "sleep"]);
    spec.privileged = true;
    spec.extensions.get_or_insert_default().host_cgroup_namespace = true;
    let pid = engine.start_container(spec, &fixture.images).await.expect("starts").pid.expect("runs");
    let namespace = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/cgroup")).expect("a namespace");
    assert_eq!(namespace(&pid.to_string()), namespace("self"));
    let file = if engine.has_cgroup_v2() {
        format!("{}/pods/burstable/podu/c/memory.max", fixture.config.cgroup_root.display())
    } else {
        "/memory/memory.limit_in_bytes".to_owned()
    };
    let found = std::fs::read_to_string(format!("/proc/{pid}/root/sys/fs/cgroup{file}")).expect("a limit");
    assert_eq!(found.trim(), "67108864");
}
