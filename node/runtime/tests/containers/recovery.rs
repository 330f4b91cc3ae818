//! Recovery and cleanup after crashes.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use corten_runtime::{AppArmor, ContainerSpec, Engine, ImageFiles, Mount, Propagation, Seccomp};

use crate::place::{Place, ended, run};

fn processes_in(cgroup: &str) -> usize {
    let entries = std::fs::read_dir("/proc").expect("processes").flatten();
    let texts = entries.map(|entry| std::fs::read_to_string(entry.path().join("cgroup")).unwrap_or_default());
    texts.filter(|text| text.lines().any(|line| line.contains(cgroup) && !line.ends_with("(deleted)"))).count()
}

fn count(dir: &Path) -> usize {
    std::fs::read_dir(dir).into_iter().flatten().count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_that_was_cut_short_is_finished() {
    let Some(place) = Place::new() else { return };
    let root = place.config.cgroup_root.display().to_string();
    let first = place.engine().await;
    first.create_pod(Place::pod("u")).await.expect("a pod");
    first.start_container(place.container("long", &["testbox", "sleep"])).await.expect("starts");
    let dir = place.config.run_dir.join("pods/u");
    std::fs::rename(dir.join("pod.json"), dir.join("removing.json")).expect("marked for removal");
    drop(first);
    let second = place.engine().await;
    assert!(second.list().await.expect("lists").is_empty());
    assert!(!dir.exists());
    assert_eq!(count(&place.config.data_dir.join("containers")), 0);
    assert_eq!(processes_in(&root), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pod_that_was_not_made_to_the_end_is_made_anew() {
    let Some(place) = Place::new() else { return };
    let first = place.engine().await;
    let state = first.create_pod(Place::pod("u")).await.expect("a pod");
    let netns = state.netns.expect("a network namespace");
    let shim: i32 = netns.components().nth(2).and_then(|part| part.as_os_str().to_str()?.parse().ok()).expect("a pid");
    first.start_container(place.container("long", &["testbox", "sleep"])).await.expect("starts");
    let mut events = first.events();
    rustix::process::kill_process(rustix::process::Pid::from_raw(shim).expect("a pid"), rustix::process::Signal::KILL)
        .expect("killed");
    let event = tokio::time::timeout(Duration::from_secs(5), events.recv()).await.expect("an event");
    assert_eq!(event, Some(corten_runtime::Event::PodLost { pod_uid: "u".to_owned() }));
    let listed = first.list().await.expect("lists");
    assert!(listed[0].broken);
    drop(first);
    // Add the leftovers of a power loss.
    std::fs::create_dir_all(place.config.data_dir.join("containers/lost/upper")).expect("made");
    std::fs::create_dir_all(place.config.run_dir.join("pods/half")).expect("made");
    let second = place.engine().await;
    assert!(!place.config.data_dir.join("containers/lost").exists());
    assert!(!place.config.run_dir.join("pods/half").exists());
    let again = second.create_pod(Place::pod("u")).await.expect("a pod");
    assert!(!again.broken && again.containers.is_empty());
    let mut events = second.events();
    second.start_container(place.container("long", &["testbox", "exit", "4"])).await.expect("the same id is free");
    assert_eq!(ended(&mut events, "long").await.code, 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_at_once_leaves_nothing() {
    let Some(place) = Place::new() else { return };
    let root = place.config.cgroup_root.display().to_string();
    let engine = place.engine().await;
    let mut tasks = Vec::new();
    for number in 0..24 {
        let engine: Arc<Engine> = Arc::clone(&engine);
        let mut spec = place.container(&format!("c{number}"), &["testbox", "sleep"]);
        let uid = format!("u{}", number % 2);
        spec.pod_uid.clone_from(&uid);
        tasks.push(tokio::spawn(async move {
            match number % 4 {
                0 | 1 => drop(engine.create_pod(Place::pod(&uid)).await),
                2 => drop(engine.remove_pod(&uid).await),
                _ => {}
            }
            let id = spec.id.clone();
            let _ = engine.start_container(spec).await;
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
    assert_eq!(count(&place.config.data_dir.join("containers")), 0);
    assert_eq!(count(&place.config.run_dir.join("pods")), 0);
    assert_eq!(processes_in(&format!("{root}/pods/burstable/pod")), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_pid_namespace_children_end_with_their_container() {
    let Some(place) = Place::new() else { return };
    let engine = place.engine().await;
    let mut events = engine.events();
    let mut pod = Place::pod("u");
    pod.host_pid = true;
    engine.create_pod(pod).await.expect("a pod");
    engine.start_container(place.container("main", &["testbox", "sleep"])).await.expect("starts");
    let command = ["testbox", "sleep"].map(str::to_owned).to_vec();
    let spec = corten_runtime::ExecSpec { args: command, tty: false, stdin: false };
    let session = engine.exec("u", "main", spec).await.expect("runs");
    engine.signal("u", "main", 9).await.expect("signalled");
    assert_eq!(ended(&mut events, "main").await.code, 137);
    let code = tokio::time::timeout(Duration::from_secs(5), session.exit).await.expect("it ends as well");
    assert_eq!(code, Ok(137));
}

/// Enables a feature in a container spec.
type Ask = fn(&mut ContainerSpec);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_pod_is_not_asked_for_what_it_would_leave_out() {
    let Some(place) = Place::new() else { return };
    let engine = place.engine().await;
    let mut events = engine.events();
    let asks: [(&str, Ask); 6] = [
        ("a custom seccomp profile", |spec| spec.seccomp = Seccomp::File("/none".into())),
        ("supplementalGroupsPolicy Strict", |spec| spec.user.strict = true),
        ("recursiveReadOnly", |spec| spec.mounts[0].recursive = true),
        ("mountPropagation Bidirectional", |spec| spec.mounts[0].propagation = Propagation::Bidirectional),
        ("an AppArmor profile", |spec| spec.app_armor = AppArmor::Profile("strict".to_owned())),
        ("an image as a volume", |spec| spec.mounts[0].image = Some(ImageFiles::default())),
    ];
    let container = |id: &str| {
        let mut spec = place.container(id, &["testbox", "id"]);
        spec.mounts = vec![Mount { target: "/v".into(), ..Mount::default() }];
        spec
    };
    engine.create_pod(Place::pod("u")).await.expect("a pod");
    let mut spec = container("new");
    asks[1].1(&mut spec);
    asks[5].1(&mut spec);
    assert_eq!(run(&place, &engine, &mut events, spec).await.0, 0, "a pod with the current shim");
    let file = place.config.run_dir.join("pods/u/pod.json");
    let mut kept: serde_json::Value = serde_json::from_slice(&std::fs::read(&file).expect("read")).expect("JSON");
    kept.as_object_mut().expect("an object").remove("shim").expect("a version");
    std::fs::write(&file, kept.to_string()).expect("written");
    assert_eq!(run(&place, &engine, &mut events, container("old")).await.0, 0, "no new feature is needed");
    for (what, ask) in asks {
        let mut spec = container("refused");
        ask(&mut spec);
        let error = engine.start_container(spec).await.expect_err("refused");
        let wanted = format!("container \"c\" needs {what}, but its pod was created by an older corten");
        assert!(error.message.starts_with(&wanted), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whatever_is_purged_may_end_by_itself_first() {
    let Some(place) = Place::new() else { return };
    let engine = place.engine().await;
    let grace = Duration::from_secs(30);
    for (uid, id, grace, program) in [
        ("u", "well-behaved", grace, "serve"),
        ("v", "stubborn", Duration::from_secs(1), "stubborn"),
        ("w", "hasty", Duration::ZERO, "stubborn"),
    ] {
        engine.create_pod(corten_runtime::PodSpec { grace, ..Place::pod(uid) }).await.expect("a pod");
        let mut spec = place.container(id, &["testbox", program]);
        spec.pod_uid = uid.to_owned();
        engine.start_container(spec).await.expect("starts");
    }
    let listening = async {
        while !place.said("well-behaved").contains("serves") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(5), listening).await.expect("it is up");
    drop(engine);
    assert_eq!(corten_runtime::running_pods(&place.config).await, 3);
    let start = std::time::Instant::now();
    corten_runtime::purge(&place.config).await.expect("purged");
    let took = start.elapsed().as_secs_f64();
    assert!(place.said("well-behaved").contains("got SIGTERM"), "{}", place.said("well-behaved"));
    assert!(place.said("stubborn").contains("ignored SIGTERM"), "{}", place.said("stubborn"));
    assert!((1.0..6.0).contains(&took), "stopped concurrently, within their grace periods: {took} s");
    assert_eq!(corten_runtime::running_pods(&place.config).await, 0);
    assert_eq!(processes_in(&place.config.cgroup_root.display().to_string()), 0);
}

/// Kills the processes in the cgroup of a pod's shim, `delay` after the shim starts listening.
fn kill_shim(config: &corten_runtime::EngineConfig, delay: Duration) {
    let root = config.cgroup_root.strip_prefix("/").expect("an absolute path").join("pods/burstable/podu/shim");
    let socket = config.run_dir.join("pods/u").join(corten_shim::SOCKET);
    while !socket.exists() {
        std::hint::spin_loop();
    }
    let start = std::time::Instant::now();
    let places = std::fs::read_dir("/sys/fs/cgroup").expect("cgroups").flatten().map(|entry| entry.path().join(&root));
    let mut texts = places.chain([Path::new("/sys/fs/cgroup").join(&root)]);
    let pids = texts.find_map(|place| std::fs::read_to_string(place.join("cgroup.procs")).ok()).unwrap_or_default();
    while start.elapsed() < delay {
        std::hint::spin_loop();
    }
    for pid in pids.lines().filter_map(|line| rustix::process::Pid::from_raw(line.parse().ok()?)) {
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shim_that_dies_while_its_pod_is_made_is_told_of() {
    let Some(place) = Place::new() else { return };
    let engine = place.engine().await;
    let mut events = engine.events();
    for attempt in 0..60 {
        let config = place.config.clone();
        let killer = std::thread::spawn(move || kill_shim(&config, Duration::from_micros(attempt * 50)));
        let made = engine.create_pod(Place::pod("u")).await;
        killer.join().expect("killed");
        if made.is_ok() {
            let event = tokio::time::timeout(Duration::from_secs(5), events.recv()).await;
            let lost = corten_runtime::Event::PodLost { pod_uid: "u".to_owned() };
            assert_eq!(event.expect("an event"), Some(lost), "attempt {attempt}");
        }
        engine.remove_pod("u").await.expect("removed");
    }
}
