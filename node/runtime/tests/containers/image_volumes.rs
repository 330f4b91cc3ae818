//! The `VOLUME`s of images.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::PathBuf;

use corten_runtime::{ContainerSpec, Engine, Mount, PodSpec};
use rustix::fs::{CWD, FileType, Mode, XattrFlags};

use crate::fixture::Fixture;

/// Starts a container with a read-only root and returns that root.
async fn start(fixture: &Fixture, engine: &Engine, volumes: &[&str], mounts: Vec<Mount>) -> PathBuf {
    let image_volumes = volumes.iter().map(|path| (*path).to_owned()).collect();
    let spec =
        ContainerSpec { image_volumes, mounts, read_only_root: true, ..fixture.container("c", &["testbox", "sleep"]) };
    format!("/proc/{}/root", engine.start_container(spec, &fixture.images).await.expect("starts").pid.expect("runs"))
        .into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_volume_is_a_writable_copy_that_ends_with_its_container() {
    let Some(fixture) = Fixture::new() else { return };
    let data = fixture.layer.join("srv/data");
    fs::create_dir_all(&data).expect("created");
    fs::write(data.join("seed"), "seed").expect("written");
    fs::hard_link(data.join("seed"), data.join("twin")).expect("linked");
    symlink("/nowhere", data.join("link")).expect("linked");
    symlink("/srv/data", fixture.layer.join("data")).expect("linked");
    rustix::fs::mknodat(CWD, data.join("fifo"), FileType::Fifo, Mode::RUSR, 0).expect("created");
    rustix::fs::setxattr(data.join("seed"), "user.note", b"kept", XattrFlags::empty()).expect("set");
    chown(&data, Some(999), Some(998)).expect("changed");
    fs::set_permissions(&data, fs::Permissions::from_mode(0o2770)).expect("changed");
    let engine = fixture.engine().await;
    for (user_namespace, first_id) in [(false, 0), (true, corten_shim::IDS_PER_POD)] {
        engine.create_pod(PodSpec { user_namespace, ..Fixture::pod("u") }).await.expect("a pod");
        let root = start(&fixture, &engine, &["/data/", "../new/./dir", "/"], Vec::new()).await;
        let volume = root.join("srv/data");
        for name in ["", "seed", "link", "fifo"] {
            let describe = |path: PathBuf, first_id: u32| {
                let file = fs::symlink_metadata(path).expect(name);
                (
                    file.dev(),
                    file.mode(),
                    file.uid() - first_id,
                    file.gid() - first_id,
                    file.nlink(),
                    file.modified().ok(),
                )
            };
            assert_eq!(describe(volume.join(name), first_id), describe(data.join(name), 0), "{name}");
        }
        assert_eq!(rustix::fs::getxattr(volume.join("seed"), "user.note", &mut [0_u8; 8]), Ok(4));
        assert_eq!(fs::read_to_string(volume.join("twin")).expect("copied"), "seed");
        fs::write(volume.join("seed"), "changed").expect("writable");
        fs::write(root.join("new/dir/file"), "").expect("writable");
        assert_eq!(fs::metadata(root.join("new/dir")).expect("created").uid(), first_id);
        fs::write(root.join("file"), "").expect_err("the root is read-only");
        engine.remove_pod("u").await.expect("removed");
        assert!(!fixture.config.data_dir.join("containers/c").exists());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_volume_hides_no_mount_and_no_data_of_the_pod() {
    let Some(fixture) = Fixture::new() else { return };
    let host = fixture.dir.path().join("host");
    fs::create_dir_all(host.join("used")).expect("created");
    fs::write(host.join("used/file"), "").expect("written");
    let engine = fixture.engine().await;
    engine.create_pod(Fixture::pod("u")).await.expect("a pod");
    let mounts = ["/same", "/parent", "/outer/inner"].map(|target| Mount {
        source: host.clone(),
        target: target.into(),
        ..Mount::default()
    });
    let root = start(&fixture, &engine, &["/same/", "/outer", "/parent/used", "/parent/new"], mounts.into()).await;
    for target in ["same", "parent", "outer/inner"] {
        assert!(root.join(target).join("used/file").exists(), "{target}");
    }
    fs::write(root.join("parent/new/file"), "").expect("writable");
    assert!(!host.join("new/file").exists(), "the image's volume is mounted inside the pod's");
}
