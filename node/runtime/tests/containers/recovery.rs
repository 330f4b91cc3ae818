//! Recovery and cleanup after crashes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use corten_runtime::{AppArmor, ContainerSpec, Engine, ExecSpec, ImageFiles, Mount, Propagation, Seccomp};

use crate::fixture::{Fixture, run, wait_for_exit};

fn processes_in(cgroup: &str) -> usize {
    let entries = std::fs::read_dir("/proc").expect("processes").flatten();
    let texts = entries.map(|entry| std::fs::read_to_string(entry.path().join("cgroup")).unwrap_or_default());
    texts.filter(|text| text.lines().any(|line| line.contains(cgroup) && !line.ends_with("(deleted)"))).count()
}

fn count(dir: &Path) -> usize {
    std::fs::read_dir(dir).into_iter().flatten().count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_removal_is_finished() {
    let Some(fixture) = Fixture::new() else { return };
    let root = fixture.config.cgroup_root.display().to_string();
    let first = fixture.engine().await;
    first.create_pod(Fixture::pod("u")).await.expect("a pod");
    first.start_container(fixture.container("long", &["testbox", "sleep"]), &fixture.images).await.expect("starts");
    let dir = fixture.config.run_dir.join("pods/u");
    std::fs::rename(dir.join("pod.json"), dir.join("removing.json")).expect("marked for removal");
    drop(first);
    let second = fixture.engine().await;
    assert!(second.list().await.expect("lists").is_empty());
    assert!(!dir.exists());
    assert_eq!(count(&fixture.config.data_dir.join("containers")), 0);
    assert_eq!(processes_in(&root), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broken_pod_is_recreated() {
    let Some(fixture) = Fixture::new() else { return };
    let first = fixture.engine().await;
    let state = first.create_pod(Fixture::pod("u")).await.expect("a pod");
    let netns = state.netns.expect("a network namespace");
    let shim: i32 = netns.components().nth(2).and_then(|part| part.as_os_str().to_str()?.parse().ok()).expect("a pid");
    first.start_container(fixture.container("long", &["testbox", "sleep"]), &fixture.images).await.expect("starts");
    let mut events = first.events();
    rustix::process::kill_process(rustix::process::Pid::from_raw(shim).expect("a pid"), rustix::process::Signal::KILL)
        .expect("killed");
    let event = tokio::time::timeout(Duration::from_secs(5), events.recv()).await.expect("an event");
    assert_eq!(event, Some(corten_runtime::Event::PodLost { pod_uid: "u".to_owned() }));
    let listed = first.list().await.expect("lists");
    assert!(listed[0].broken);
    drop(first);
    // Add the leftovers of a power loss.
    std::fs::create_dir_all(fixture.config.data_dir.join("containers/lost/upper")).expect("created");
    std::fs::create_dir_all(fixture.config.run_dir.join("pods/half")).expect("created");
    let second = fixture.engine().await;
    assert!(!fixture.config.data_dir.join("containers/lost").exists());
    assert!(!fixture.config.run_dir.join("pods/half").exists());
    let again = second.create_pod(Fixture::pod("u")).await.expect("a pod");
    assert!(!again.broken && again.containers.is_empty());
    let mut events = second.events();
    second
        .start_container(fixture.container("long", &["testbox", "exit", "4"]), &fixture.images)
        .await
        .expect("the same id is free");
    assert_eq!(wait_for_exit(&mut events, "long").await.code, 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_operations_leave_nothing_behind() {
    let Some(fixture) = Fixture::new() else { return };
    let root = fixture.config.cgroup_root.display().to_string();
    let engine = fixture.engine().await;
    let mut tasks = Vec::new();
    for number in 0..24 {
        let engine: Arc<Engine> = Arc::clone(&engine);
        let mut spec = fixture.container(&format!("c{number}"), &["testbox", "sleep"]);
        let uid = format!("u{}", number % 2);
        spec.pod_uid.clone_from(&uid);
        let images = fixture.images.clone();
        tasks.push(tokio::spawn(async move {
            match number % 4 {
                0 | 1 => drop(engine.create_pod(Fixture::pod(&uid)).await),
                2 => drop(engine.remove_pod(&uid).await),
                _ => {}
            }
            let id = spec.id.clone();
            let _ = engine.start_container(spec, &images).await;
            let _ = engine.kill(&uid, &id).await;
            let _ = engine.remove_container(&uid, &id).await;
        }));
    }
    for task in tasks {
        tokio::time::timeout(Duration::from_secs(60), task).await.expect("in time").expect("no panic");
    }
    for uid in ["u0", "u1"] {
        engine.remove_pod(uid).await.expect("removed");
    }
    assert_eq!(count(&fixture.config.data_dir.join("containers")), 0);
    assert_eq!(count(&fixture.config.run_dir.join("pods")), 0);
    assert_eq!(processes_in(&format!("{root}/pods/burstable/pod")), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_pid_namespace_children_end_with_their_container() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    let mut pod = Fixture::pod("u");
    pod.host_pid = true;
    engine.create_pod(pod).await.expect("a pod");
    engine.start_container(fixture.container("main", &["testbox", "sleep"]), &fixture.images).await.expect("starts");
    let command = ["testbox", "sleep"].map(str::to_owned).to_vec();
    let spec = ExecSpec { args: command, ..ExecSpec::default() };
    let session = engine.exec("u", "main", spec).await.expect("runs");
    engine.signal("u", "main", 9).await.expect("signalled");
    assert_eq!(wait_for_exit(&mut events, "main").await.code, 137);
    let code = tokio::time::timeout(Duration::from_secs(5), session.exit).await.expect("it ends as well");
    assert_eq!(code, Ok(137));
}

/// Enables a feature in a container spec.
type EnableFeature = fn(&mut ContainerSpec);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn features_that_an_older_shim_lacks_are_rejected() {
    let Some(mut fixture) = Fixture::new() else { return };
    fixture.images.insert(ImageFiles::default().id, Vec::new());
    let engine = fixture.engine().await;
    let mut events = engine.events();
    let features: [(&str, EnableFeature); 6] = [
        ("a custom seccomp profile", |spec| spec.seccomp = Seccomp::File("/none".into())),
        ("supplementalGroupsPolicy Strict", |spec| spec.user.strict = true),
        ("recursiveReadOnly", |spec| spec.mounts[0].recursive = true),
        ("mountPropagation Bidirectional", |spec| spec.mounts[0].propagation = Propagation::Bidirectional),
        ("an AppArmor profile", |spec| spec.app_armor = AppArmor::Profile("strict".to_owned())),
        ("an image as a volume", |spec| spec.mounts[0].image = Some(ImageFiles::default())),
    ];
    let container = |id: &str| {
        let mut spec = fixture.container(id, &["testbox", "id"]);
        spec.mounts = vec![Mount { target: "/v".into(), ..Mount::default() }];
        spec
    };
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let mut spec = container("new");
    features[1].1(&mut spec);
    features[5].1(&mut spec);
    assert_eq!(run(&fixture, &engine, &mut events, spec).await.0, 0, "a pod with the current shim");
    let file = fixture.config.run_dir.join("pods/u/pod.json");
    let mut stored: serde_json::Value = serde_json::from_slice(&std::fs::read(&file).expect("read")).expect("JSON");
    stored.as_object_mut().expect("an object").remove("shim").expect("a version");
    std::fs::write(&file, stored.to_string()).expect("written");
    assert_eq!(run(&fixture, &engine, &mut events, container("old")).await.0, 0, "no new feature is needed");
    for (what, enable) in features {
        let mut spec = container("refused");
        enable(&mut spec);
        let error = engine.start_container(spec, &fixture.images).await.expect_err("refused");
        let expected = format!("container \"c\" needs {what}, but its pod was created by an older corten");
        assert!(error.message.starts_with(&expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_purge_honors_grace_periods() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let grace = Duration::from_secs(30);
    for (uid, id, grace, program) in [
        ("u", "well-behaved", grace, "serve"),
        ("v", "stubborn", Duration::from_secs(1), "stubborn"),
        ("w", "hasty", Duration::ZERO, "stubborn"),
    ] {
        engine.create_pod(corten_runtime::PodSpec { grace, ..Fixture::pod(uid) }).await.expect("a pod");
        let mut spec = fixture.container(id, &["testbox", program]);
        spec.pod_uid = uid.to_owned();
        engine.start_container(spec, &fixture.images).await.expect("starts");
    }
    let listening = async {
        while !fixture.output("well-behaved").contains("serves") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(5), listening).await.expect("it is up");
    drop(engine);
    assert_eq!(corten_runtime::running_pods(&fixture.config).await, 3);
    let start = std::time::Instant::now();
    corten_runtime::purge(&fixture.config).await.expect("purged");
    let took = start.elapsed().as_secs_f64();
    assert!(fixture.output("well-behaved").contains("got SIGTERM"), "{}", fixture.output("well-behaved"));
    assert!(fixture.output("stubborn").contains("ignored SIGTERM"), "{}", fixture.output("stubborn"));
    assert!((1.0..6.0).contains(&took), "stopped concurrently, within their grace periods: {took} s");
    assert_eq!(corten_runtime::running_pods(&fixture.config).await, 0);
    assert_eq!(processes_in(&fixture.config.cgroup_root.display().to_string()), 0);
}

/// Kills the processes in the cgroup of a pod's shim, `delay` after the shim starts listening.
fn kill_shim(config: &corten_runtime::EngineConfig, delay: Duration) {
    let root = config.cgroup_root.strip_prefix("/").expect("an absolute path").join("pods/burstable/podu/shim");
    let socket = config.run_dir.join("pods/u").join(corten_shim::SOCKET);
    while !socket.exists() {
        std::hint::spin_loop();
    }
    let start = std::time::Instant::now();
    let dirs = std::fs::read_dir("/sys/fs/cgroup").expect("cgroups").flatten().map(|entry| entry.path().join(&root));
    let mut texts = dirs.chain([Path::new("/sys/fs/cgroup").join(&root)]);
    let pids = texts.find_map(|dir| std::fs::read_to_string(dir.join("cgroup.procs")).ok()).unwrap_or_default();
    while start.elapsed() < delay {
        std::hint::spin_loop();
    }
    for pid in pids.lines().filter_map(|line| rustix::process::Pid::from_raw(line.parse().ok()?)) {
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shim_that_dies_during_pod_creation_is_reported() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    for attempt in 0..60 {
        let config = fixture.config.clone();
        let killer = std::thread::spawn(move || kill_shim(&config, Duration::from_micros(attempt * 50)));
        let created = engine.create_pod(Fixture::pod("u")).await;
        killer.join().expect("killed");
        if created.is_ok() {
            let event = tokio::time::timeout(Duration::from_secs(5), events.recv()).await;
            let lost = corten_runtime::Event::PodLost { pod_uid: "u".to_owned() };
            assert_eq!(event.expect("an event"), Some(lost), "attempt {attempt}");
        }
        engine.remove_pod("u").await.expect("removed");
    }
}
