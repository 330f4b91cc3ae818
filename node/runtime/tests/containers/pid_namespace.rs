//! Shared PID namespaces, and updating limits at run time.

use corten_runtime::Resources;

use crate::fixture::{Fixture, run, wait_for_exit};

/// Counts the PIDs in a listing of /proc.
fn processes(output: &str) -> usize {
    output.split_whitespace().filter(|name| name.parse::<u32>().is_ok()).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_may_share_one_pid_namespace() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    let mut pod = Fixture::pod("u");
    pod.share_pid = true;
    engine.create_pod(pod).await.expect("a pod");
    engine.start_container(fixture.container("main", &["testbox", "sleep"]), &fixture.images).await.expect("starts");
    let (code, output) =
        run(&fixture, &engine, &mut events, fixture.container("ls", &["testbox", "ls", "/proc"])).await;
    assert_eq!((code, processes(&output)), (0, 3), "the pause process, the other container and itself: {output}");
    // Even with `SYS_PTRACE`, no host files are reachable through the pause process.
    let mut spec = fixture.container("root", &["testbox", "ls", "/proc/1/root"]);
    spec.cap_add = vec!["SYS_PTRACE".to_owned()];
    let (_, output) = run(&fixture, &engine, &mut events, spec).await;
    assert!(!output.contains("etc") && !output.contains("proc"), "{output}");
    let status = fixture.container("status", &["testbox", "cat", "/proc/1/status"]);
    let (_, output) = run(&fixture, &engine, &mut events, status).await;
    for expected in ["CapEff:\t0000000000000000", "CapBnd:\t0000000000000000", "Seccomp:\t2", "Uid:\t65535"] {
        assert!(output.contains(expected), "{expected}: {output}");
    }
    engine.signal("u", "main", 9).await.expect("signalled");
    assert_eq!(wait_for_exit(&mut events, "main").await.code, 137);
    engine
        .start_container(fixture.container("next", &["testbox", "sleep"]), &fixture.images)
        .await
        .expect("the namespace is still there");
    engine.remove_pod("u").await.expect("removed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_may_join_the_pid_namespace_of_another() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    engine.start_container(fixture.container("main", &["testbox", "sleep"]), &fixture.images).await.expect("starts");
    let mut spec = fixture.container("debug", &["testbox", "ls", "/proc"]);
    spec.target = Some("main".to_owned());
    let (code, output) = run(&fixture, &engine, &mut events, spec).await;
    assert_eq!((code, processes(&output)), (0, 2), "{output}");
    let mut spec = fixture.container("late", &["testbox", "sleep"]);
    spec.target = Some("nobody".to_owned());
    assert!(engine.start_container(spec, &fixture.images).await.is_err());
    // Containers that joined the target's namespace exit with it.
    let mut spec = fixture.container("long", &["testbox", "sleep"]);
    spec.target = Some("main".to_owned());
    engine.start_container(spec, &fixture.images).await.expect("starts");
    engine.signal("u", "main", 9).await.expect("signalled");
    assert_eq!(wait_for_exit(&mut events, "long").await.code, 137);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limits_change_while_a_container_runs() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    engine
        .start_container(fixture.container("main", &["testbox", "memory", "40"]), &fixture.images)
        .await
        .expect("starts");
    let limit = |mib: i64| Resources { memory_limit: Some(mib << 20), cpu_shares: Some(512), ..Resources::default() };
    engine.update("u", Some("main"), limit(128)).await.expect("more");
    engine.update("u", None, limit(256)).await.expect("the pod, too");
    // Wait until it has allocated its memory.
    while engine.usage("u").await.expect("usage").containers["main"].working_set < 40 << 20 {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    let error = engine.update("u", Some("main"), limit(8)).await.expect_err("less than it uses");
    assert!(error.message.contains("below current usage"), "{error}");
    engine.kill("u", "main").await.expect("killed");
    wait_for_exit(&mut events, "main").await;
}
