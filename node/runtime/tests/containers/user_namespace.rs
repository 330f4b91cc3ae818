//! Pods in user namespaces.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use corten_runtime::{ExecSpec, Mount, PodSpec, User};

use crate::fixture::{Fixture, read, run};

fn pod() -> PodSpec {
    PodSpec { user_namespace: true, ..Fixture::pod("u") }
}

fn volume(source: &Path) -> Mount {
    Mount { source: source.to_owned(), target: PathBuf::from("/v"), ..Mount::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_is_unprivileged_on_the_host_and_files_keep_their_owners() {
    let Some(fixture) = Fixture::new() else { return };
    let data = fixture.dir.path().join("volume");
    std::fs::create_dir_all(&data).expect("created");
    std::fs::write(data.join("secret"), "hello").expect("written");
    std::fs::set_permissions(data.join("secret"), std::os::unix::fs::PermissionsExt::from_mode(0o600)).expect("set");
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(pod()).await.expect("a pod");
    let (_, output) =
        run(&fixture, &engine, &mut events, fixture.container("map", &["testbox", "cat", "/proc/self/uid_map"])).await;
    assert_eq!(output.split_whitespace().collect::<Vec<_>>(), ["0", "65536", "65536"]);
    let (_, output) = run(&fixture, &engine, &mut events, fixture.container("id", &["testbox", "id"])).await;
    assert!(output.contains("Uid:\t0\t0") && output.contains("CapEff:\t00000000a80425fb"), "{output}");
    // In both the root file system and a volume, root's files appear as owned by root.
    let mut spec = fixture.container("write", &["testbox", "write", "/v/new", "x"]);
    spec.mounts = vec![volume(&data)];
    assert_eq!(run(&fixture, &engine, &mut events, spec).await, (0, String::new()));
    assert_eq!(std::fs::metadata(data.join("new")).expect("there").uid(), 0, "on disk it is root's");
    let mut spec = fixture.container("own", &["testbox", "write", "/etc/passwd", "x"]);
    spec.mounts = vec![volume(&data)];
    assert_eq!(run(&fixture, &engine, &mut events, spec).await.0, 0, "a file of the image");
    let mut spec = fixture.container("stay", &["testbox", "sleep"]);
    spec.mounts = vec![volume(&data)];
    let pid = engine.start_container(spec, &fixture.images).await.expect("starts").pid.expect("it runs");
    assert_eq!(std::fs::metadata(format!("/proc/{pid}")).expect("there").uid(), 65536, "on the host");
    let args = ["testbox", "cat", "/v/secret"].map(str::to_owned).into();
    let session = engine.exec("u", "stay", ExecSpec { args, ..ExecSpec::default() }).await.expect("runs");
    assert_eq!(read(session.stdout.expect("stdout")).await, "hello");
    let mut spec = fixture.container("out", &["testbox", "write", "/dev/stdout", "said"]);
    spec.user = User { name: "app".to_owned(), ..User::default() };
    assert_eq!(run(&fixture, &engine, &mut events, spec).await, (0, "said".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn devices_keep_their_host_owners() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    engine.create_pod(pod()).await.expect("a pod");
    for (name, privileged) in [("usual", false), ("all", true)] {
        let mut spec = fixture.container(name, &["testbox", "sleep"]);
        spec.privileged = privileged;
        let pid = engine.start_container(spec, &fixture.images).await.expect("starts").pid.expect("it runs");
        let entries = std::fs::read_dir(format!("/proc/{pid}/root/dev")).expect("read").flatten();
        let devices: Vec<_> = entries.filter(|entry| entry.metadata().is_ok_and(|meta| meta.rdev() != 0)).collect();
        assert!(devices.len() > 5, "{name}: {devices:?}");
        for device in devices {
            let owner = device.metadata().expect("there").uid();
            assert!(owner < 65536, "{name}: the pod's root owns {device:?}");
        }
        let args = ["testbox", "write", "/dev/null", "x"].map(str::to_owned).into();
        let session = engine.exec("u", name, ExecSpec { args, ..ExecSpec::default() }).await.expect("runs");
        assert_eq!(session.exit.await, Ok(0), "{name}: /dev/null is world-writable");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mount_can_be_nested_in_an_idmapped_volume() {
    let Some(fixture) = Fixture::new() else { return };
    let [outer, inner] = ["outer", "inner"].map(|name| fixture.dir.path().join(name));
    std::fs::create_dir_all(&outer).expect("created");
    std::fs::create_dir_all(&inner).expect("created");
    std::fs::write(inner.join("token"), "hello").expect("written");
    // Writable only by its owner, which is not the pod's root.
    std::os::unix::fs::chown(&outer, Some(1000), Some(1000)).expect("given");
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(pod()).await.expect("a pod");
    let mut spec = fixture.container("cat", &["testbox", "cat", "/v/secrets/account/token", "/v/token"]);
    let below = |source: &Path, target: &str| Mount { target: PathBuf::from(target), ..volume(source) };
    spec.mounts = vec![volume(&outer), below(&inner, "/v/secrets/account"), below(&inner.join("token"), "/v/token")];
    assert_eq!(run(&fixture, &engine, &mut events, spec).await, (0, "hellohello".to_owned()));
    for created in ["secrets", "secrets/account", "token"] {
        let meta = std::fs::metadata(outer.join(created)).expect("there");
        assert_eq!((meta.uid(), meta.gid()), (0, 0), "{created}: on disk it is root's");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_system_without_idmapped_mounts_is_reported() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    engine.create_pod(pod()).await.expect("a pod");
    let mut spec = fixture.container("c", &["testbox", "id"]);
    spec.mounts = vec![volume(Path::new("/sys/kernel"))];
    let error = engine.start_container(spec, &fixture.images).await.expect_err("refused");
    let expected = "a pod with hostUsers: false cannot use /sys/kernel: its file system cannot do id-mapped mounts";
    assert_eq!((error.reason.as_str(), error.message.as_str()), ("CreateContainerError", expected));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unmasked_container_has_no_masks_in_proc() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(pod()).await.expect("a pod");
    for (name, unmasked) in [("masked", false), ("unmasked", true)] {
        let mut spec = fixture.container(name, &["testbox", "cat", "/proc/self/mountinfo"]);
        spec.unmasked = unmasked;
        let (_, output) = run(&fixture, &engine, &mut events, spec).await;
        let hidden =
            output.lines().filter_map(|line| line.split(' ').nth(4)).any(|target| target.starts_with("/proc/"));
        assert_eq!(hidden, !unmasked, "{output}");
    }
}
