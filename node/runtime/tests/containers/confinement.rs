//! Container isolation and privilege restrictions.

use std::collections::BTreeSet;
use std::os::unix::fs::{FileTypeExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use corten_runtime::{ExecSpec, Mount, User};

use crate::fixture::{Fixture, IMAGE, run};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_host_state_leaks_into_a_container() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let (_, output) =
        run(&fixture, &engine, &mut events, fixture.container("fd", &["testbox", "ls", "/proc/self/fd"])).await;
    assert_eq!(output, "0\n1\n2\n3", "three streams, and the one that lists them");
    let spec = fixture.container("mounts", &["testbox", "cat", "/proc/self/mountinfo"]);
    let (_, output) = run(&fixture, &engine, &mut events, spec).await;
    for line in output.lines() {
        let kind = line.split(" - ").nth(1).and_then(|rest| rest.split(' ').next()).unwrap_or_default();
        let known = ["overlay", "proc", "tmpfs", "devpts", "mqueue", "sysfs", "cgroup", "cgroup2"];
        assert!(known.contains(&kind), "{line}");
        assert!(!line.contains(&fixture.dir.path().display().to_string()), "{line}");
    }
    assert!(output.lines().any(|line| line.contains(" / / rw") && line.contains("overlay")), "{output}");
    let is_mask = |line: &&str| ["/proc/", "/sys/firmware", "/sys/devices/"].iter().any(|prefix| line.contains(prefix));
    let masks =
        output.lines().filter(|line| line.contains(" - tmpfs ") && line.contains("nr_inodes=2")).filter(is_mask);
    let file_systems: BTreeSet<_> = masks.filter_map(|line| line.split(' ').nth(2)).collect();
    assert_eq!(file_systems.len(), 1, "one empty tmpfs masks all directories: {output}");
    let (_, output) = run(&fixture, &engine, &mut events, fixture.container("id", &["testbox", "id"])).await;
    assert!(output.contains("Seccomp:\t2") && output.contains("NoNewPrivs:\t1"), "{output}");
    assert!(output.contains("CapEff:\t00000000a80425fb") && output.contains("CapBnd:\t00000000a80425fb"), "{output}");
    let (_, output) =
        run(&fixture, &engine, &mut events, fixture.container("cg", &["testbox", "cat", "/proc/self/cgroup"])).await;
    assert!(output.lines().all(|line| line.ends_with(":/")), "a private cgroup namespace: {output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn seccomp_does_not_force_no_new_privileges() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    for (name, user) in [("root", ""), ("user", "app")] {
        let mut spec = fixture.container(name, &["testbox", "id"]);
        spec.no_new_privileges = false;
        spec.user.name = user.to_owned();
        let (_, output) = run(&fixture, &engine, &mut events, spec).await;
        assert!(output.contains("NoNewPrivs:\t0") && output.contains("Seccomp:\t2"), "{name}: {output}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_non_root_user_has_no_capabilities_and_owns_its_stdio() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let user = User { name: "app".to_owned(), ..User::default() };
    let mut spec = fixture.container("id", &["testbox", "id"]);
    spec.user = user.clone();
    let (_, output) = run(&fixture, &engine, &mut events, spec).await;
    assert!(output.contains("CapEff:\t0000000000000000"), "{output}");
    let mut spec = fixture.container("out", &["testbox", "write", "/dev/stdout", "said"]);
    spec.user = user;
    assert_eq!(run(&fixture, &engine, &mut events, spec).await, (0, "said".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn device_nodes_are_private_and_only_default_devices_open() {
    let Some(fixture) = Fixture::new() else { return };
    // /dev/net/tun is world-accessible unless the device cgroup denies it.
    let number = rustix::fs::makedev(10, 200);
    let mode = rustix::fs::Mode::from_raw_mode(0o666);
    let node = fixture.layer.join("tun");
    rustix::fs::mknodat(rustix::fs::CWD, &node, rustix::fs::FileType::CharacterDevice, mode, number).expect("created");
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let (code, output) =
        run(&fixture, &engine, &mut events, fixture.container("tun", &["testbox", "cat", "/tun"])).await;
    assert_ne!(code, 0);
    assert!(output.contains("Operation not permitted") || output.contains("Permission denied"), "{output}");
    let spec = fixture.container("null", &["testbox", "write", "/dev/null", "x"]);
    assert_eq!(run(&fixture, &engine, &mut events, spec).await.0, 0);
    let pid = engine
        .start_container(fixture.container("stay", &["testbox", "sleep"]), &fixture.images)
        .await
        .expect("starts")
        .pid;
    let container_null = PathBuf::from(format!("/proc/{}/root/dev/null", pid.expect("it runs")));
    std::fs::set_permissions(&container_null, std::fs::Permissions::from_mode(0o600)).expect("set");
    let host_null = std::fs::metadata("/dev/null").expect("there");
    assert!(host_null.file_type().is_char_device());
    assert_eq!(host_null.permissions().mode() & 0o777, 0o666, "the host's node is unchanged");
    let mut spec = fixture.container("all", &["testbox", "cat", "/tun"]);
    spec.privileged = true;
    let (_, output) = run(&fixture, &engine, &mut events, spec).await;
    assert!(!output.contains("not permitted"), "a privileged container may open it: {output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exec_rejects_a_replaced_dev_null() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let pid = engine
        .start_container(fixture.container("c", &["testbox", "sleep"]), &fixture.images)
        .await
        .expect("starts")
        .pid;
    let null = PathBuf::from(format!("/proc/{}/root/dev/null", pid.expect("it runs")));
    let run = || {
        let args = ["testbox", "id"].map(str::to_owned).into();
        engine.exec("u", "c", ExecSpec { args, ..ExecSpec::default() })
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
async fn image_symlinks_cannot_escape_the_root() {
    let Some(fixture) = Fixture::new() else { return };
    let outside = fixture.dir.path().join("outside");
    std::fs::create_dir_all(&outside).expect("created");
    let up = format!("../../../../../../../..{}", outside.display());
    symlink(&up, fixture.layer.join("data")).expect("linked");
    symlink("../run/resolv.conf", fixture.layer.join("etc/resolv.conf")).expect("linked");
    std::fs::create_dir_all(fixture.layer.join("real")).expect("created");
    symlink("/real", fixture.layer.join("alias")).expect("linked");
    symlink("/proc/self/root/real", fixture.layer.join("magic")).expect("linked");
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let volume = fixture.dir.path().join("volume");
    std::fs::create_dir_all(&volume).expect("created");
    std::fs::write(volume.join("greeting"), "hello").expect("written");
    let mount = |source: &Path, target: &str| Mount {
        source: source.to_owned(),
        target: PathBuf::from(target),
        read_only: true,
        ..Mount::default()
    };
    let mut spec =
        fixture.container("cat", &["testbox", "cat", "/data/in/greeting", "/etc/resolv.conf", "/real/greeting"]);
    spec.mounts =
        vec![mount(&volume, "/data/in"), mount(&volume.join("greeting"), "/etc/resolv.conf"), mount(&volume, "/alias")];
    assert_eq!(run(&fixture, &engine, &mut events, spec).await, (0, "hellohellohello".to_owned()));
    assert_eq!(std::fs::read_dir(&outside).expect("read").count(), 0, "nothing was created outside the root");
    let mut spec = fixture.container("ro", &["testbox", "write", "/alias/file", "x"]);
    spec.mounts = vec![mount(&volume, "/alias")];
    assert_ne!(run(&fixture, &engine, &mut events, spec).await.0, 0, "it is read-only");
    let mut spec = fixture.container("magic", &["testbox", "exit", "0"]);
    spec.mounts = vec![mount(&volume, "/magic/in")];
    let error = engine.start_container(spec, &fixture.images).await.expect_err("refused");
    assert!(error.message.contains("cannot create the mount point /magic/in"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_cannot_have_its_own_proc_or_dev() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    for name in ["proc", "dev", "sys"] {
        let link = fixture.layer.join(name);
        let outside = fixture.dir.path().join(format!("made-{name}"));
        symlink(format!("../../../../../../../..{}", outside.display()), &link).expect("linked");
        let error = engine
            .start_container(fixture.container(name, &["testbox", "exit", "0"]), &fixture.images)
            .await
            .expect_err("refused");
        assert!(error.message.contains(&format!("/{name} of the image must be an ordinary directory")), "{error}");
        assert!(!outside.exists(), "created on the host: {}", outside.display());
        std::fs::remove_file(&link).expect("removed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_of_many_layers_mounts() {
    let Some(mut fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let spec = fixture.container("many", &["testbox", "exit", "0"]);
    for number in 0..100 {
        // Names of realistic length that contain the separators of mount options.
        let layer = fixture.dir.path().join(format!("{number:0>64},:"));
        std::fs::create_dir_all(&layer).expect("created");
        fixture.images.get_mut(IMAGE).expect("the image").insert(0, layer);
    }
    assert_eq!(run(&fixture, &engine, &mut events, spec).await.0, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_gets_the_file_capabilities_of_its_program_without_privilege_escalation() {
    let Some(fixture) = Fixture::new() else { return };
    let program = fixture.layer.join("ping");
    std::fs::copy(fixture.layer.join("testbox"), &program).expect("copied");
    // The attribute that `setcap cap_net_raw+ep` writes.
    let attribute = [0x0200_0001_u32, 1 << 13, 0, 0, 0].map(u32::to_le_bytes).concat();
    rustix::fs::setxattr(&program, "security.capability", &attribute, rustix::fs::XattrFlags::empty()).expect("set");
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    for (name, expected) in [("ping", "CapEff:\t0000000000002000"), ("testbox", "CapEff:\t0000000000000000")] {
        let mut spec = fixture.container(name, &[name, "id"]);
        spec.user.name = "app".to_owned();
        let (_, output) = run(&fixture, &engine, &mut events, spec).await;
        assert!(output.contains(expected) && output.contains("NoNewPrivs:\t1"), "{name}: {output}");
    }
}
