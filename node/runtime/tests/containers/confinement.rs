//! Container isolation and privilege restrictions.

use std::collections::BTreeSet;
use std::os::unix::fs::{FileTypeExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use corten_runtime::{ExecSpec, Mount, User};

use crate::place::{Place, run};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_of_the_machine_leaks_in() {
    let Some(place) = Place::new() else { return };
    let engine = place.engine().await;
    let mut events = engine.events();
    engine.create_pod(Place::pod("u")).await.expect("a pod");
    let (_, said) = run(&place, &engine, &mut events, place.container("fd", &["testbox", "ls", "/proc/self/fd"])).await;
    assert_eq!(said, "0\n1\n2\n3", "three streams, and the one that lists them");
    let spec = place.container("mounts", &["testbox", "cat", "/proc/self/mountinfo"]);
    let (_, said) = run(&place, &engine, &mut events, spec).await;
    for line in said.lines() {
        let kind = line.split(" - ").nth(1).and_then(|rest| rest.split(' ').next()).unwrap_or_default();
        let known = ["overlay", "proc", "tmpfs", "devpts", "mqueue", "sysfs", "cgroup", "cgroup2"];
        assert!(known.contains(&kind), "{line}");
        assert!(!line.contains(&place.folder.path().display().to_string()), "{line}");
    }
    assert!(said.lines().any(|line| line.contains(" / / rw") && line.contains("overlay")), "{said}");
    let hides = |line: &&str| ["/proc/", "/sys/firmware", "/sys/devices/"].iter().any(|place| line.contains(place));
    let hiding = said.lines().filter(|line| line.contains(" - tmpfs ") && line.contains("nr_inodes=2")).filter(hides);
    let file_systems: BTreeSet<_> = hiding.filter_map(|line| line.split(' ').nth(2)).collect();
    assert_eq!(file_systems.len(), 1, "one empty tmpfs masks all directories: {said}");
    let (_, said) = run(&place, &engine, &mut events, place.container("id", &["testbox", "id"])).await;
    assert!(said.contains("Seccomp:\t2") && said.contains("NoNewPrivs:\t1"), "{said}");
    assert!(said.contains("CapEff:\t00000000a80425fb") && said.contains("CapBnd:\t00000000a80425fb"), "{said}");
    let (_, said) =
        run(&place, &engine, &mut events, place.container("cg", &["testbox", "cat", "/proc/self/cgroup"])).await;
    assert!(said.lines().all(|line| line.ends_with(":/")), "a private cgroup namespace: {said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_those_that_ask_for_it_can_gain_no_privileges() {
    let Some(place) = Place::new() else { return };
    let engine = place.engine().await;
    let mut events = engine.events();
    engine.create_pod(Place::pod("u")).await.expect("a pod");
    for (name, user) in [("root", ""), ("user", "app")] {
        let mut spec = place.container(name, &["testbox", "id"]);
        spec.no_new_privileges = false;
        spec.user.name = user.to_owned();
        let (_, said) = run(&place, &engine, &mut events, spec).await;
        assert!(said.contains("NoNewPrivs:\t0") && said.contains("Seccomp:\t2"), "{name}: {said}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_user_has_no_capabilities_but_its_own_streams() {
    let Some(place) = Place::new() else { return };
    let engine = place.engine().await;
    let mut events = engine.events();
    engine.create_pod(Place::pod("u")).await.expect("a pod");
    let user = User { name: "app".to_owned(), ..User::default() };
    let mut spec = place.container("id", &["testbox", "id"]);
    spec.user = user.clone();
    let (_, said) = run(&place, &engine, &mut events, spec).await;
    assert!(said.contains("CapEff:\t0000000000000000"), "{said}");
    let mut spec = place.container("out", &["testbox", "write", "/dev/stdout", "said"]);
    spec.user = user;
    assert_eq!(run(&place, &engine, &mut events, spec).await, (0, "said".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn devices_are_nodes_of_its_own_and_only_the_harmless_ones_open() {
    let Some(place) = Place::new() else { return };
    // /dev/net/tun is world-accessible unless the device cgroup denies it.
    let number = rustix::fs::makedev(10, 200);
    let mode = rustix::fs::Mode::from_raw_mode(0o666);
    let node = place.layer.join("tun");
    rustix::fs::mknodat(rustix::fs::CWD, &node, rustix::fs::FileType::CharacterDevice, mode, number).expect("made");
    let engine = place.engine().await;
    let mut events = engine.events();
    engine.create_pod(Place::pod("u")).await.expect("a pod");
    let (code, said) = run(&place, &engine, &mut events, place.container("tun", &["testbox", "cat", "/tun"])).await;
    assert_ne!(code, 0);
    assert!(said.contains("Operation not permitted") || said.contains("Permission denied"), "{said}");
    let spec = place.container("null", &["testbox", "write", "/dev/null", "x"]);
    assert_eq!(run(&place, &engine, &mut events, spec).await.0, 0);
    let pid = engine.start_container(place.container("stay", &["testbox", "sleep"])).await.expect("starts").pid;
    let theirs = PathBuf::from(format!("/proc/{}/root/dev/null", pid.expect("it runs")));
    std::fs::set_permissions(&theirs, std::fs::Permissions::from_mode(0o600)).expect("set");
    let ours = std::fs::metadata("/dev/null").expect("there");
    assert!(ours.file_type().is_char_device());
    assert_eq!(ours.permissions().mode() & 0o777, 0o666, "the host's node is unchanged");
    let mut spec = place.container("all", &["testbox", "cat", "/tun"]);
    spec.privileged = true;
    let (_, said) = run(&place, &engine, &mut events, spec).await;
    assert!(!said.contains("not permitted"), "a privileged container may open it: {said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_reads_nothing_that_its_container_calls_dev_null() {
    let Some(place) = Place::new() else { return };
    let engine = place.engine().await;
    engine.create_pod(Place::pod("u")).await.expect("a pod");
    let pid = engine.start_container(place.container("c", &["testbox", "sleep"])).await.expect("starts").pid;
    let null = PathBuf::from(format!("/proc/{}/root/dev/null", pid.expect("it runs")));
    let run = || {
        let args = ["testbox", "id"].map(str::to_owned).into();
        engine.exec("u", "c", ExecSpec { args, tty: false, stdin: false })
    };
    assert_eq!(run().await.expect("runs").exit.await, Ok(0));
    // The last target is the host's /dev/null, reached through the shim's stdin.
    for (target, why) in [
        ("/proc/version", "/dev/null is not the device 1:3"),
        ("/dev/zero", "/dev/null is not the device 1:3"),
        ("/proc/self/fd/0", "Too many levels of symbolic links"),
    ] {
        std::fs::remove_file(&null).expect("removed");
        symlink(target, &null).expect("linked");
        let Err(error) = run().await else { panic!("{target} was opened") };
        assert!(error.message.contains(why), "{target}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_in_an_image_lead_nowhere_else() {
    let Some(place) = Place::new() else { return };
    let outside = place.folder.path().join("outside");
    std::fs::create_dir_all(&outside).expect("made");
    let up = format!("../../../../../../../..{}", outside.display());
    symlink(&up, place.layer.join("data")).expect("linked");
    symlink("../run/resolv.conf", place.layer.join("etc/resolv.conf")).expect("linked");
    std::fs::create_dir_all(place.layer.join("real")).expect("made");
    symlink("/real", place.layer.join("alias")).expect("linked");
    symlink("/proc/self/root/real", place.layer.join("magic")).expect("linked");
    let engine = place.engine().await;
    let mut events = engine.events();
    engine.create_pod(Place::pod("u")).await.expect("a pod");
    let volume = place.folder.path().join("volume");
    std::fs::create_dir_all(&volume).expect("made");
    std::fs::write(volume.join("greeting"), "hello").expect("written");
    let mount = |source: &Path, target: &str| Mount {
        source: source.to_owned(),
        target: PathBuf::from(target),
        read_only: true,
        ..Mount::default()
    };
    let mut spec =
        place.container("cat", &["testbox", "cat", "/data/in/greeting", "/etc/resolv.conf", "/real/greeting"]);
    spec.mounts =
        vec![mount(&volume, "/data/in"), mount(&volume.join("greeting"), "/etc/resolv.conf"), mount(&volume, "/alias")];
    assert_eq!(run(&place, &engine, &mut events, spec).await, (0, "hellohellohello".to_owned()));
    assert_eq!(std::fs::read_dir(&outside).expect("read").count(), 0, "nothing was created outside the root");
    let mut spec = place.container("ro", &["testbox", "write", "/alias/file", "x"]);
    spec.mounts = vec![mount(&volume, "/alias")];
    assert_ne!(run(&place, &engine, &mut events, spec).await.0, 0, "it is read-only");
    let mut spec = place.container("magic", &["testbox", "exit", "0"]);
    spec.mounts = vec![mount(&volume, "/magic/in")];
    let error = engine.start_container(spec).await.expect_err("refused");
    assert!(error.message.contains("cannot create the mount point /magic/in"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_cannot_have_its_own_proc_or_dev() {
    let Some(place) = Place::new() else { return };
    let engine = place.engine().await;
    engine.create_pod(Place::pod("u")).await.expect("a pod");
    for name in ["proc", "dev", "sys"] {
        let link = place.layer.join(name);
        let outside = place.folder.path().join(format!("made-{name}"));
        symlink(format!("../../../../../../../..{}", outside.display()), &link).expect("linked");
        let error =
            engine.start_container(place.container(name, &["testbox", "exit", "0"])).await.expect_err("refused");
        assert!(error.message.contains(&format!("/{name} of the image must be an ordinary folder")), "{error}");
        assert!(!outside.exists(), "created on the host: {}", outside.display());
        std::fs::remove_file(&link).expect("removed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_of_many_layers_mounts() {
    let Some(mut place) = Place::new() else { return };
    place.layer = place.folder.path().join("layer");
    let engine = place.engine().await;
    let mut events = engine.events();
    engine.create_pod(Place::pod("u")).await.expect("a pod");
    let mut spec = place.container("many", &["testbox", "exit", "0"]);
    for number in 0..100 {
        // Names of realistic length that contain the separators of mount options.
        let layer = place.folder.path().join(format!("{number:0>64},:"));
        std::fs::create_dir_all(&layer).expect("made");
        spec.layers.insert(0, layer);
    }
    assert_eq!(run(&place, &engine, &mut events, spec).await.0, 0);
}
