//! Basic container lifecycle.

use std::path::PathBuf;

use corten_runtime::{ExecSpec, Mount, PodSpec, User, purge};

use crate::fixture::{Fixture, read, wait_for_exit};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_runs_logs_and_exits() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    engine.create_pod(Fixture::pod("u")).await.expect("creation is idempotent");
    let state =
        engine.start_container(fixture.container("one", &["testbox", "env"]), &fixture.images).await.expect("starts");
    assert!(state.pid.is_some());
    assert_eq!(wait_for_exit(&mut events, "one").await.code, 0);
    assert!(fixture.output("one").contains("COLOR=rust"), "{}", fixture.output("one"));
    engine
        .start_container(fixture.container("two", &["/testbox", "exit", "3"]), &fixture.images)
        .await
        .expect("starts");
    assert_eq!(wait_for_exit(&mut events, "two").await.code, 3);
    let error = engine
        .start_container(fixture.container("three", &["nothing"]), &fixture.images)
        .await
        .expect_err("no such program");
    assert_eq!(
        (error.reason.as_str(), error.message.as_str()),
        ("StartError", "exec: \"nothing\": executable file not found in $PATH")
    );
    let listed = engine.list().await.expect("lists");
    assert_eq!(listed[0].containers.len(), 2);
    engine.remove_container("u", "one").await.expect("removed");
    assert_eq!(engine.list().await.expect("lists")[0].containers.len(), 1);
    engine.remove_pod("u").await.expect("removed");
    engine.remove_pod("u").await.expect("removal is idempotent");
    assert!(engine.list().await.expect("lists").is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_shim_command_line_names_the_pod() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let netns = engine.create_pod(Fixture::pod("u")).await.expect("a pod").netns.expect("a network namespace");
    let command = netns.ancestors().nth(2).expect("its process").join("cmdline");
    assert_eq!(std::fs::read_to_string(command).expect("readable"), "corten-shim\0a/p\0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_shares_host_namespaces_on_request() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let namespace_of =
        |process: &str, kind: &str| std::fs::read_link(format!("/proc/{process}/ns/{kind}")).expect("a namespace");
    for shared in [false, true] {
        let pod = PodSpec { host_network: shared, host_pid: shared, host_ipc: shared, ..Fixture::pod("u") };
        engine.create_pod(pod).await.expect("a pod");
        let state = engine
            .start_container(fixture.container("c", &["testbox", "sleep"]), &fixture.images)
            .await
            .expect("starts");
        let pid = state.pid.expect("it runs").to_string();
        for kind in ["net", "pid", "ipc"] {
            assert_eq!(namespace_of(&pid, kind) == namespace_of("self", kind), shared, "{kind}");
        }
        engine.remove_pod("u").await.expect("removed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_is_confined() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let mut spec = fixture.container("id", &["testbox", "id"]);
    spec.user = User { name: "app".to_owned(), ..User::default() };
    engine.start_container(spec, &fixture.images).await.expect("starts");
    wait_for_exit(&mut events, "id").await;
    let output = fixture.output("id");
    assert!(output.contains("1000"), "{output}");
    let mut spec = fixture.container("ro", &["testbox", "write", "/file", "x"]);
    spec.read_only_root = true;
    engine.start_container(spec, &fixture.images).await.expect("starts");
    assert_ne!(wait_for_exit(&mut events, "ro").await.code, 0, "the root is read-only");
    engine
        .start_container(
            fixture.container("proc", &["testbox", "write", "/proc/sys/kernel/panic", "0"]),
            &fixture.images,
        )
        .await
        .expect("starts");
    assert_ne!(wait_for_exit(&mut events, "proc").await.code, 0, "kernel settings are read-only");
    engine
        .start_container(fixture.container("ls", &["testbox", "ls", "/proc"]), &fixture.images)
        .await
        .expect("starts");
    wait_for_exit(&mut events, "ls").await;
    let processes = fixture.output("ls").split_whitespace().filter(|name| name.parse::<u32>().is_ok()).count();
    assert_eq!(processes, 1, "it sees only its own process");
    let volume = fixture.dir.path().join("volume");
    std::fs::create_dir_all(&volume).expect("created");
    std::fs::write(volume.join("greeting"), "hello").expect("written");
    let mut spec = fixture.container("mount", &["testbox", "cat", "/deep/down/greeting"]);
    spec.mounts =
        vec![Mount { source: volume, target: PathBuf::from("/deep/down"), read_only: true, ..Mount::default() }];
    engine.start_container(spec, &fixture.images).await.expect("starts");
    wait_for_exit(&mut events, "mount").await;
    assert_eq!(fixture.output("mount"), "hello");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn too_much_memory_is_an_oom_kill() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    engine
        .start_container(fixture.container("hungry", &["testbox", "memory", "200"]), &fixture.images)
        .await
        .expect("starts");
    let exit = wait_for_exit(&mut events, "hungry").await;
    assert_eq!((exit.code, exit.oom_killed), (137, true));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_run_inside_and_streams_are_attached() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let mut spec = fixture.container("main", &["testbox", "cat-stdin"]);
    spec.stdin = true;
    engine.start_container(spec, &fixture.images).await.expect("starts");
    let run = |args: &[&str], tty| ExecSpec {
        args: args.iter().map(|&arg| arg.to_owned()).collect(),
        tty,
        ..ExecSpec::default()
    };
    let session = engine.exec("u", "main", run(&["testbox", "echo", "hi"], false)).await.expect("runs");
    assert_eq!(read(session.stdout.expect("stdout")).await, "hi\n");
    assert_eq!(session.exit.await, Ok(0));
    let session = engine.exec("u", "main", run(&["testbox", "exit", "7"], true)).await.expect("runs");
    assert_eq!(session.exit.await, Ok(7));
    assert!(engine.exec("u", "main", run(&["nothing"], false)).await.is_err());
    let attached = engine.attach("u", "main").await.expect("attaches");
    let stdin = attached.stdin.expect("stdin");
    rustix::io::write(&stdin, b"echoed\n").expect("written");
    let mut buffer = [0; 7];
    let stdout = attached.stdout.expect("stdout");
    let count =
        tokio::task::spawn_blocking(move || rustix::io::read(&stdout, &mut buffer).map(|count| (count, buffer)));
    let (count, bytes) = count.await.expect("read").expect("read");
    assert_eq!(&bytes[..count], b"echoed\n");
    engine.kill("u", "main").await.expect("killed");
    assert_eq!(attached.exit.await, Ok(137));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containers_outlive_the_engine_and_leave_nothing_behind() {
    let Some(fixture) = Fixture::new() else { return };
    let first = fixture.engine().await;
    first.create_pod(Fixture::pod("u")).await.expect("a pod");
    let pid = first
        .start_container(fixture.container("long", &["testbox", "sleep"]), &fixture.images)
        .await
        .expect("starts")
        .pid;
    drop(first);
    let second = fixture.engine().await;
    second.adopt().await.expect("adopts");
    let mut events = second.events();
    let pods = second.list().await.expect("lists");
    assert_eq!((pods.len(), pods[0].containers[0].pid), (1, pid), "the same process");
    second.signal("u", "long", 9).await.expect("signalled");
    assert_eq!(wait_for_exit(&mut events, "long").await.code, 137);
    second.start_container(fixture.container("other", &["testbox", "sleep"]), &fixture.images).await.expect("starts");
    purge(&fixture.config).await.expect("purged");
    let root = fixture.config.cgroup_root.display().to_string();
    for entry in std::fs::read_dir("/proc").expect("processes").flatten() {
        let cgroup = std::fs::read_to_string(entry.path().join("cgroup")).unwrap_or_default();
        // An exited shim may not have been reaped yet; its cgroup is already deleted.
        let left = cgroup.lines().any(|line| line.contains(&root) && !line.ends_with("(deleted)"));
        assert!(!left, "{} is left", entry.path().display());
    }
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("mounts");
    assert!(!mounts.contains(&fixture.dir.path().display().to_string()), "a mount is left");
}

#[tokio::test]
async fn the_debug_log_follows_a_container_without_its_environment() {
    let Some(fixture) = Fixture::new() else { return };
    let file = tempfile::NamedTempFile::new().expect("a file");
    let subscriber = tracing_subscriber::fmt().with_env_filter("info,corten_runtime=debug").with_ansi(false);
    let _guard = tracing::subscriber::set_default(subscriber.with_writer(file.reopen().expect("opened")).finish());
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("logged")).await.expect("a pod");
    let spec =
        corten_runtime::ContainerSpec { pod_uid: "logged".to_owned(), ..fixture.container("one", &["testbox", "env"]) };
    engine.start_container(spec, &fixture.images).await.expect("starts");
    wait_for_exit(&mut events, "one").await;
    engine.remove_pod("logged").await.expect("removed");
    let log = std::fs::read_to_string(file.path()).expect("a log");
    let mut lines = log.lines().filter(|line| line.contains("logged"));
    for step in
        ["created pod cgroup", "started shim", "created container cgroup", "container exited", "removing sandbox"]
    {
        assert!(lines.any(|line| line.contains(step)), "no {step:?} in order in:\n{log}");
    }
    assert!(log.contains("started container") && !log.contains("COLOR"), "{log}");
}
