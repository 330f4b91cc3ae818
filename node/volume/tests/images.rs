//! Images on the real kernel. The tests need root and btrfs-progs.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::process::Command;

use corten_volume::{Error, Images, Volume};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};

const MIB: u64 = 1 << 20;
type Result = anyhow::Result<()>;

/// A directory of images, which are unmounted with it.
struct Node {
    images: Images,
    dir: tempfile::TempDir,
}

impl Node {
    fn new() -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        Ok(Self { images: Images::new(&dir.path().join("volumes"), 0), dir })
    }

    fn create(&self, name: &str) -> anyhow::Result<Volume> {
        self.images.stage(260 * MIB)?.commit(name)?;
        Ok(self.images.open(name)?)
    }

    fn files(&self, directory: &str) -> Vec<String> {
        let entries = fs::read_dir(self.dir.path().join(directory)).into_iter().flatten().flatten();
        let mut names = Vec::from_iter(entries.map(|entry| entry.file_name().to_string_lossy().into_owned()));
        names.sort();
        names
    }

    fn allocated(&self, name: &str) -> anyhow::Result<u64> {
        Ok(self.images.path(name).metadata()?.blocks() * 512)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let mounts = self.files("volume-mounts").into_iter().map(|name| format!("volume-mounts/{name}"));
        for path in mounts.chain(["volumes".to_owned()]) {
            let _ = unmount(self.dir.path().join(path), UnmountFlags::DETACH);
        }
        corten_volume::remove_unused_devices();
    }
}

/// Writes until the file system is full, and returns the length.
fn fill(path: &Path) -> anyhow::Result<u64> {
    let mut file = File::create(path)?;
    let chunk = vec![7; 1 << 20];
    let error = (0..2000).find_map(|_| file.write_all(&chunk).err());
    assert_eq!(error.map(|error| error.kind()), Some(ErrorKind::StorageFull));
    file.sync_all()?;
    Ok(file.metadata()?.len())
}

#[test]
fn deleting_a_small_file_of_a_full_volume_makes_room_to_overwrite_a_large_one() -> Result {
    let node = Node::new()?;
    let volume = node.create("a")?;
    let [small, large] = ["small", "large"].map(|name| volume.data().join(name));
    let chunk = vec![1; 1 << 20];
    fs::write(&small, chunk.repeat(8))?;
    let length = fill(&large)?;
    // An overwrite reserves metadata, for which the last append may have left no room.
    fs::remove_file(&small)?;
    let file = File::options().write(true).open(&large)?;
    // With copy-on-write, the other blocks of each extent would keep its space in use.
    for offset in (0..length - MIB).step_by(2 << 20) {
        file.write_all_at(&chunk, offset)?;
    }
    Ok(file.sync_all()?)
}

#[test]
fn a_full_volume_can_be_expanded_while_in_use() -> Result {
    let node = Node::new()?;
    let volume = node.create("a")?;
    assert_eq!(volume.data().metadata()?.mode() & 0o7777, 0o777);
    let length = fill(&volume.data().join("first"))?;
    assert!((200 * MIB..260 * MIB).contains(&length), "{length}");
    let file = File::options().write(true).open(volume.data().join("first"))?;

    assert!(matches!(node.images.grow("a", 1 << 60), Err(Error::NoSpace(_))));
    assert_eq!(node.images.path("a").metadata()?.len(), 260 * MIB);
    node.images.grow("a", 360 * MIB)?;
    node.images.grow("a", 300 * MIB)?;
    file.write_all_at(&[1; 4096], MIB)?;
    file.sync_all()?;
    assert!(fill(&volume.data().join("second"))? > 90 * MIB);
    assert!(node.allocated("a")? >= 360 * MIB);

    drop(file);
    node.images.remove("a")?;
    assert_eq!([node.files("volumes"), node.files("volume-mounts")].concat(), [""; 0]);
    Ok(())
}

#[test]
fn neither_fstrim_nor_a_full_disk_affects_a_volume() -> Result {
    let node = Node::new()?;
    let disk = node.dir.path().join("volumes");
    fs::create_dir(&disk)?;
    mount("tmpfs", &disk, "tmpfs", MountFlags::empty(), c"size=300m")?;
    let volume = node.create("a")?;
    assert!(matches!(node.images.stage(260 * MIB), Err(Error::NoSpace(_))));
    assert_eq!(node.files("volumes"), ["a.img"]);
    let trimmed = Command::new("fstrim").arg(volume.data()).output()?;
    assert!(String::from_utf8_lossy(&trimmed.stderr).contains("not supported"), "{trimmed:?}");
    assert!(node.allocated("a")? >= 260 * MIB);
    fill(&disk.join("other"))?;
    assert!(fill(&volume.data().join("data"))? > 200 * MIB);
    Ok(())
}

#[test]
fn a_snapshot_keeps_its_state_and_can_be_copied() -> Result {
    let node = Node::new()?;
    let volume = node.create("a")?;
    let file = volume.data().join("file");
    fs::write(&file, "before")?;
    std::os::unix::fs::chown(&file, Some(12), Some(34))?;
    fs::set_permissions(volume.data(), fs::Permissions::from_mode(0o750))?;
    let start = corten_base::Timestamp::now().as_second();
    volume.create_snapshot("one")?;
    fs::write(&file, "after")?;
    node.images.close("a")?;
    let volume = node.images.open("a")?;
    let time = volume.snapshots()?["one"] / 1_000_000_000;
    assert!((start - 1..=corten_base::Timestamp::now().as_second()).contains(&time), "{time}");

    let staged = node.images.stage(260 * MIB)?;
    assert!(matches!(staged.fill(&volume.snapshot_path("none")?), Err(Error::Program { program: "btrfs send", .. })));
    staged.fill(&volume.snapshot_path("one")?)?;
    staged.commit("b")?;
    volume.delete_snapshot("one")?;
    volume.delete_snapshot("one")?;
    assert!(volume.snapshots()?.is_empty());
    let copy = node.images.open("b")?.data();
    assert_eq!(fs::read_to_string(copy.join("file"))?, "before");
    assert_eq!((copy.metadata()?.mode() & 0o777, copy.join("file").metadata()?.gid()), (0o750, 34));
    fs::write(copy.join("file"), "writable")?;
    assert!(matches!(volume.delete_snapshot("../data"), Err(Error::InvalidName(_))));
    Ok(())
}

#[test]
fn a_snapshot_that_would_lack_a_nested_subvolume_is_refused() -> Result {
    let node = Node::new()?;
    let volume = node.create("a")?;
    assert!(Command::new("btrfs").args(["subvolume", "create"]).arg(volume.data().join("inner")).status()?.success());
    assert!(matches!(volume.create_snapshot("one"), Err(Error::NestedSubvolumes)));
    assert!(matches!(volume.temporary_snapshot(), Err(Error::NestedSubvolumes)));
    Ok(())
}

#[test]
fn an_image_that_is_still_in_use_is_not_attached_twice() -> Result {
    let node = Node::new()?;
    let path = node.create("a")?.data().join("file");
    let mut file = File::create(&path)?;
    node.images.close("a")?;
    node.images.open("a")?;
    // A second file system on the same image would not see this.
    file.write_all(b"unsynced")?;
    assert_eq!(fs::read_to_string(&path)?, "unsynced");
    Ok(())
}

#[test]
fn an_existing_image_is_never_formatted_or_replaced() -> Result {
    let node = Node::new()?;
    fs::write(node.create("a")?.data().join("file"), "a")?;
    assert!(node.images.stage(260 * MIB)?.commit("a").is_err());
    fs::write(node.images.path("damaged"), vec![1; 1 << 20])?;
    let error = corten_base::chain(&node.images.open("damaged").unwrap_err());
    assert!(error.contains("it is damaged"), "{error}");
    assert!(fs::read(node.images.path("damaged"))? == vec![1; 1 << 20]);
    assert!(matches!(node.images.open("none"), Err(Error::Missing(_))));
    assert_eq!(node.files("volumes"), ["a.img", "damaged.img"]);

    // The operator gives a mounted volume the data of another one.
    let data = node.create("b")?.data();
    fs::rename(node.images.path("a"), node.images.path("b"))?;
    node.images.open("b")?;
    assert_eq!(fs::read_to_string(data.join("file"))?, "a");
    Ok(())
}

#[test]
fn only_abandoned_temporary_data_is_removed() -> Result {
    let node = Node::new()?;
    let volume = node.create("a")?;
    let snapshot = volume.temporary_snapshot()?;
    let abandoned = snapshot.path.with_file_name("abandoned");
    assert!(
        Command::new("btrfs")
            .args(["subvolume", "snapshot", "-r"])
            .args([&volume.data(), &abandoned])
            .status()?
            .success()
    );
    let staged = node.images.stage(260 * MIB)?;
    fs::write(node.images.path(".new-abandoned"), "")?;
    volume.remove_abandoned()?;
    node.images.remove_abandoned()?;
    assert!(snapshot.path.exists() && !abandoned.exists() && staged.volume().data().exists());
    assert_eq!(node.files("volumes").len(), 2);
    drop((snapshot, staged));
    assert_eq!([node.files("volumes"), node.files("volume-mounts/a/temporary")].concat(), ["a.img"]);
    Ok(())
}
