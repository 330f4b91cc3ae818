//! Sessions on a machine without containers.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;

use crate::{Client, Entry, Item, Kind, Layout, Listed, Pass, Place};

fn layout(dir: &Path) -> Layout {
    fs::create_dir_all(dir.join("volumes/a")).unwrap();
    Layout {
        data_dir: dir.into(),
        volumes_dir: dir.join("volumes"),
        docker_dir: dir.join("docker"),
        images_dir: dir.join("images"),
        manifests_dir: dir.join("manifests"),
        config_file: dir.join("config.yaml"),
        pause_file: dir.join("paused"),
        cgroup_root: "/corten-transfer-test".into(),
        reserved_bytes: 0,
    }
}

fn volume(name: &str) -> Place {
    Place::Volume(name.to_owned())
}

fn read(client: &Client, pass: Pass) -> Vec<Item> {
    client.list(0, pass, i64::MAX).unwrap();
    let mut items = Vec::new();
    for item in client.next().unwrap().items {
        let Listed::Entry(entry, _) = item else { panic!("{item:?}") };
        items.push(Item::Entry(entry.clone()));
        let offsets = (0..entry.size).step_by(crate::CHUNK_BYTES);
        items.extend(offsets.map(|offset| Item::Content(client.read(&entry, offset).unwrap().bytes)));
    }
    items
}

fn describe(items: &[Item]) -> Vec<String> {
    let describe = |item: &Item| match item {
        Item::Entry(entry) => format!("{:?}", Entry { changed: (0, 0), inode: 0, ..entry.clone() }),
        Item::Content(bytes) => String::from_utf8_lossy(bytes).replace('\0', ""),
        Item::Hole(_) | Item::Link { .. } => String::new(),
    };
    items.iter().map(describe).collect()
}

#[test]
fn a_copy_keeps_metadata_links_and_holes_and_sets_the_previous_data_aside() {
    let dir = tempfile::tempdir().unwrap();
    let client = Client::local(layout(dir.path())).unwrap();
    let [a, b] = ["a", "b"].map(|name| dir.path().join("volumes").join(name));
    fs::create_dir_all(a.join("d/empty")).unwrap();
    fs::write(a.join("d/file"), "text").unwrap();
    fs::set_permissions(a.join("d/file"), fs::Permissions::from_mode(0o4750)).unwrap();
    fs::set_permissions(&a, fs::Permissions::from_mode(0o1777)).unwrap();
    rustix::fs::setxattr(a.join("d"), "user.note", b"kept", rustix::fs::XattrFlags::empty()).unwrap();
    fs::hard_link(a.join("d/file"), a.join("link")).unwrap();
    symlink(dir.path(), a.join("outside")).unwrap();
    let sparse = File::create(a.join("sparse")).unwrap();
    sparse.write_all_at(b"middle", 1 << 20).and_then(|()| sparse.set_len(3 << 20)).unwrap();
    fs::create_dir(&b).and_then(|()| fs::write(b.join("old"), "old")).unwrap();

    client.open(vec![volume("a")]).unwrap();
    let expected = describe(&read(&client, Pass::Live));
    client.receive(&volume("b"), 0).unwrap();
    client.write(read(&client, Pass::Live)).unwrap();
    assert_eq!(client.finish().unwrap(), None);
    assert!(b.join("old").exists());
    let aside = client.commit(false).unwrap().remove(0).unwrap();

    client.open(vec![volume("b")]).unwrap();
    assert_eq!(describe(&read(&client, Pass::Live)), expected);
    assert_eq!(b.join("link").metadata().unwrap().ino(), b.join("d/file").metadata().unwrap().ino());
    assert!(b.join("sparse").metadata().unwrap().blocks() < 64);
    assert_eq!(fs::read_to_string(aside.join("old")).unwrap(), "old");
}

#[test]
fn the_captured_state_is_read_although_the_files_change_again() {
    let dir = tempfile::tempdir().unwrap();
    let client = Client::local(layout(dir.path())).unwrap();
    let a = dir.path().join("volumes/a");
    ["kept", "changed", "removed"].iter().for_each(|name| fs::write(a.join(name), "1").unwrap());
    client.open(vec![volume("a")]).unwrap();
    read(&client, Pass::First);
    fs::write(a.join("changed"), "2").and_then(|()| fs::remove_file(a.join("removed"))).unwrap();
    assert_eq!(client.capture(Duration::from_secs(5)).unwrap().differs, [true]);
    let expected = describe(&read(&client, Pass::Live));
    fs::write(a.join("changed"), "3").and_then(|()| fs::write(a.join("later"), "3")).unwrap();
    assert_eq!(describe(&read(&client, Pass::Captured)), expected);
    drop(client);
    assert_eq!(fs::read_dir(dir.path().join("volumes")).unwrap().count(), 1, "nothing stays staged");
}

#[test]
fn a_capture_outwaits_a_burst_of_changes_only_in_the_image_store() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("images")).unwrap();
    let [volume, images] = [volume("a"), Place::Images].map(|place| {
        let client = Client::local(layout(dir.path())).unwrap();
        client.open(vec![place]).unwrap();
        read(&client, Pass::First);
        client
    });
    let change = || {
        for path in ["volumes/a", "images"] {
            File::open(dir.path().join(path)).unwrap().set_modified(UNIX_EPOCH).unwrap();
        }
    };
    change();
    std::thread::scope(|scope| {
        let [volume, images] =
            [volume, images].map(|client| scope.spawn(move || client.capture(Duration::from_secs(5))));
        let mut changes_left = 20;
        while changes_left > 0 {
            change();
            std::thread::sleep(Duration::from_millis(100));
            changes_left -= i32::from(volume.is_finished());
        }
        assert!(volume.join().unwrap().is_err_and(|error| format!("{error:#}").contains("keeps changing it")));
        assert_eq!(images.join().unwrap().unwrap().differs, [true]);
    });
}

#[test]
fn no_path_leads_outside_a_volume() {
    let dir = tempfile::tempdir().unwrap();
    let client = Client::local(layout(dir.path())).unwrap();
    let entry = |path: &'static str, kind| Entry { path: path.into(), kind, mode: 0o755, ..Entry::default() };
    let outside = Kind::Symlink(Bytes::from(dir.path().to_str().unwrap().to_owned()));
    for path in ["link/escaped", "../escaped", "link", "/escaped/x", "..", "."] {
        client.receive(&volume("b"), 0).unwrap();
        let entries = [entry("", Kind::Directory), entry("link", outside.clone()), entry(path, Kind::File)];
        assert!(client.write(entries.map(Item::Entry).into()).is_err(), "{path}");
    }
    assert!(client.commit(false).is_err() && client.receive(&volume("../b"), 0).is_err());
    assert!(!dir.path().join("escaped").exists() && !dir.path().join("volumes/b").exists());

    fs::write(dir.path().join("secret"), "secret").unwrap();
    symlink(dir.path(), dir.path().join("volumes/a/link")).unwrap();
    client.open(vec![volume("a")]).unwrap();
    assert_eq!(read(&client, Pass::Live).len(), 2);
    let inode = dir.path().join("secret").metadata().unwrap().ino();
    for path in ["link/secret", "../../secret"] {
        assert!(client.read(&Entry { size: 6, inode, ..entry(path, Kind::File) }, 0).is_err(), "{path}");
    }
}

#[test]
fn a_volume_with_both_a_directory_and_an_image_is_not_read() {
    let dir = tempfile::tempdir().unwrap();
    let client = Client::local(layout(dir.path())).unwrap();
    fs::write(dir.path().join("volumes/a.img"), "").unwrap();
    let error = client.open(vec![volume("a")]).unwrap_err().to_string();
    assert!(error.ends_with("exists both with and without .img: rename the unused one"), "{error}");
}
