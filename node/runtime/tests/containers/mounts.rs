//! Host path mounts, mount propagation and image volumes.

use std::path::{Path, PathBuf};

use corten_runtime::{ExecSpec, ImageFiles, Mount, Propagation};
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags, mount, mount_change, unmount};

use crate::fixture::{Fixture, read, run};

/// A tmpfs on the host that is unmounted on drop.
struct Tmpfs(PathBuf);

impl Tmpfs {
    fn mount_at(path: PathBuf) -> Self {
        std::fs::create_dir_all(&path).expect("created");
        mount("tmpfs", &path, "tmpfs", MountFlags::empty(), c"").expect("mounted");
        Self(path)
    }

    fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        let _ = unmount(&self.0, UnmountFlags::DETACH);
    }
}

fn volume(source: &Path) -> Mount {
    Mount { source: source.to_owned(), target: PathBuf::from("/v"), ..Mount::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn submounts_are_read_only_only_if_recursive() {
    let Some(fixture) = Fixture::new() else { return };
    let outer = fixture.dir.path().join("volume");
    let _below = Tmpfs::mount_at(outer.join("below"));
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    for (name, file, recursive, works) in [
        ("top", "/v/file", false, false),
        ("below", "/v/below/file", false, true),
        ("all", "/v/below/other", true, false),
    ] {
        let mut spec = fixture.container(name, &["testbox", "write", file, "x"]);
        spec.mounts = vec![Mount { read_only: true, recursive, ..volume(&outer) }];
        let (code, output) = run(&fixture, &engine, &mut events, spec).await;
        assert_eq!(code == 0, works, "{name}: {output}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn host_mounts_propagate_according_to_the_mode() {
    let Some(fixture) = Fixture::new() else { return };
    let shared = Tmpfs::mount_at(fixture.dir.path().join("shared"));
    mount_change(shared.path(), MountPropagationFlags::SHARED).expect("shared");
    let engine = fixture.engine().await;
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let kinds = [
        ("none", Propagation::None, None),
        ("one", Propagation::HostToContainer, Some(" master:")),
        ("both", Propagation::Bidirectional, Some(" shared:")),
    ];
    for (name, propagation, _) in kinds {
        let mut spec = fixture.container(name, &["testbox", "sleep"]);
        spec.mounts = vec![Mount { propagation, ..volume(shared.path()) }];
        engine.start_container(spec, &fixture.images).await.expect("starts");
    }
    let later = Tmpfs::mount_at(shared.path().join("later"));
    std::fs::write(later.path().join("greeting"), "hello").expect("written");
    let cat = async |name: &str, path: &str| {
        let args = ["testbox", "cat", path].map(str::to_owned).into();
        let session = engine.exec("u", name, ExecSpec { args, ..ExecSpec::default() }).await.expect("runs");
        read(session.stdout.expect("stdout")).await
    };
    for (name, _, tag) in kinds {
        let seen = cat(name, "/v/later/greeting").await;
        assert_eq!(seen, if tag.is_some() { "hello" } else { "" }, "{name}");
        let mounts = cat(name, "/proc/self/mountinfo").await;
        let entry = mounts.lines().find(|line| line.contains(" /v ")).expect("its mount");
        let tags = [" master:", " shared:"].map(|kind| entry.contains(kind));
        assert_eq!(tags, [tag == Some(" master:"), tag == Some(" shared:")], "{entry}");
    }
    for name in ["none", "one", "both"] {
        engine.kill("u", name).await.expect("killed");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn propagation_from_a_private_mount_is_rejected() {
    let Some(fixture) = Fixture::new() else { return };
    let alone = Tmpfs::mount_at(fixture.dir.path().join("alone"));
    mount_change(alone.path(), MountPropagationFlags::PRIVATE).expect("private");
    let engine = fixture.engine().await;
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    for (propagation, what) in
        [(Propagation::HostToContainer, "a shared or slave mount"), (Propagation::Bidirectional, "a shared mount")]
    {
        let mut spec = fixture.container("c", &["testbox", "sleep"]);
        spec.mounts = vec![Mount { propagation, ..volume(alone.path()) }];
        let error = engine.start_container(spec, &fixture.images).await.expect_err("refused");
        let path = alone.path();
        assert_eq!(error.message, format!("path {path:?} is mounted on {path:?} but it is not {what}"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn image_volumes_are_read_only_and_executable() {
    let Some(mut fixture) = Fixture::new() else { return };
    let layers = ["top", "bottom"].map(|name| fixture.dir.path().join(name));
    for layer in &layers {
        std::fs::create_dir_all(layer.join("data")).expect("created");
        std::fs::write(layer.join("data").join(layer.file_name().expect("a name")), "x").expect("written");
    }
    let engine = fixture.engine().await;
    let mut events = engine.events();
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let mount_image = |fixture: &mut Fixture, layers: &[PathBuf], part: &str| {
        fixture.images.insert("tools".to_owned(), layers.to_vec());
        let image = Some(ImageFiles { id: "tools".to_owned(), path: PathBuf::from(part) });
        vec![Mount { image, read_only: true, ..volume(Path::new("")) }]
    };
    for (name, args, layers, part, expected) in [
        ("whole", ["ls", "/v/data"], &layers[..], "", (0, "bottom\ntop")),
        ("part", ["ls", "/v"], &layers[..], "data", (0, "bottom\ntop")),
        ("one", ["ls", "/v"], &layers[..1], "data", (0, "top")),
        ("file", ["cat", "/v"], &layers[..1], "data/top", (0, "x")),
        ("empty", ["ls", "/v"], &[], "", (0, "")),
    ] {
        let mut spec = fixture.container(name, &["testbox", args[0], args[1]]);
        spec.mounts = mount_image(&mut fixture, layers, part);
        let (code, output) = run(&fixture, &engine, &mut events, spec).await;
        assert_eq!((code, output.as_str()), expected, "{name}");
    }
    let containers = engine.list().await.expect("pods").remove(0).containers;
    assert!(
        !containers.is_empty() && containers.iter().all(|container| container.mounted == ["tools"]),
        "{containers:?}"
    );
    for (name, path, layers) in [("write", "/v/data/new", &layers[..]), ("fill", "/v/new", &[])] {
        let mut spec = fixture.container(name, &["testbox", "write", path, "x"]);
        spec.mounts = mount_image(&mut fixture, layers, "");
        assert_ne!(run(&fixture, &engine, &mut events, spec).await.0, 0, "{name}: it is read-only");
    }
    let mut spec = fixture.container("run", &["/v/testbox", "id"]);
    let programs = [fixture.layer.clone()];
    spec.mounts = mount_image(&mut fixture, &programs, "");
    assert_eq!(run(&fixture, &engine, &mut events, spec).await.0, 0, "its programs run");
    // A subpath never resolves on the host, even for an image without layers.
    for (layers, part) in [(&layers[..], "none"), (&layers[..1], "etc"), (&[], "etc"), (&[], "proc/self/root")] {
        let mut spec = fixture.container("missing", &["testbox", "id"]);
        spec.mounts = mount_image(&mut fixture, layers, part);
        let error = engine.start_container(spec, &fixture.images).await.expect_err("nothing there");
        let expected = format!("ImageVolumeMountFailed: cannot find {part} in the image: ");
        assert!(error.reason == "CreateContainerError" && error.message.starts_with(&expected), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_working_directory_is_created_in_a_read_only_root() {
    let Some(fixture) = Fixture::new() else { return };
    let engine = fixture.engine().await;
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let mut spec = fixture.container("c", &["testbox", "sleep"]);
    (spec.cwd, spec.read_only_root) = ("/new/work".into(), true);
    let pid = engine.start_container(spec, &fixture.images).await.expect("starts").pid.expect("runs");
    let cwd = PathBuf::from(format!("/proc/{pid}/cwd"));
    assert_eq!(std::fs::read_link(&cwd).expect("a directory"), Path::new("/new/work"));
    let error = std::fs::write(cwd.join("file"), "").expect_err("the root is read-only");
    assert_eq!(error.kind(), std::io::ErrorKind::ReadOnlyFilesystem);
}
