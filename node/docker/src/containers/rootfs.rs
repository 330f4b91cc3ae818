//! The layers of a container, and access to its files.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use corten_image::{FileKind, Tree};
use corten_runtime::{BindMount, Mount};

use super::config::items;
use super::record::Record;
use super::tar::{ExtractOptions, extract_tar, write_tar};
use super::{Containers, lease_name};
use crate::error::{Error, Result};

/// The layer between the image and the writable layer. It has the mount points, which thus stay out of diffs.
const INIT_LAYER: &str = "init";
/// Limit for /etc/passwd and /etc/group.
const MAX_DATABASE_BYTES: u64 = 1 << 20;

pub(super) fn upper_dir(dir: &Path) -> PathBuf {
    dir.join("upper")
}

/// Creates the files of a new container in `dir`. `layers` has the image's directories, topmost first.
pub(super) fn create(dir: &Path, layers: &[PathBuf], hostname: &str) -> io::Result<()> {
    fs::write(dir.join("hostname"), format!("{hostname}\n"))?;
    fs::create_dir(upper_dir(dir))?;
    let init = dir.join(INIT_LAYER);
    ["dev", "proc", "sys"].iter().try_for_each(|name| fs::create_dir_all(init.join(name)))?;
    File::create(init.join(".dockerenv"))?;
    let (etc, existing) = (init.join("etc"), Tree::open(layers)?.info(OsStr::new("etc"))?.map(|(info, _)| info));
    if existing.as_ref().is_some_and(|info| info.kind != FileKind::Directory) {
        return Ok(());
    }
    fs::create_dir(&etc)?;
    if let Some(info) = existing {
        lchown(&etc, Some(info.uid), Some(info.gid))?;
        fs::set_permissions(&etc, fs::Permissions::from_mode(info.mode))?;
    }
    ["hostname", "hosts", "resolv.conf"].iter().try_for_each(|name| File::create(etc.join(name)).map(drop))?;
    symlink("/proc/mounts", etc.join("mtab"))
}

/// Returns the overlayfs lower directories, topmost first. Blocks.
pub(super) fn lower_dirs(containers: &Containers, record: &Record, dir: &Path) -> Result<Vec<PathBuf>> {
    let image = containers.config.store.leases().persistent(&lease_name(&record.id))?.add_layers(&record.layers)?;
    Ok([vec![dir.join(INIT_LAYER)], image].concat())
}

/// Opens the root file system without volumes.
pub(super) fn open_tree(dir: &Path, lower: &[PathBuf]) -> io::Result<Tree> {
    Tree::open(&[&[upper_dir(dir)], lower].concat())
}

/// Returns a detached mount of the root file system with its volumes. The caller holds the `files` lock. Blocks.
pub(super) fn mount(containers: &Containers, record: &Record, dir: &Path) -> Result<OwnedFd> {
    if let Some(pid) = record.state.status.pid() {
        return mount_running(pid);
    }
    let mounted = mount_stopped(containers, record, dir);
    containers.volumes.release_mounts(&record.id);
    mounted
}

fn mount_stopped(containers: &Containers, record: &Record, dir: &Path) -> Result<OwnedFd> {
    let mut mounts = system_files(record, dir, dir);
    mounts.retain(|mount| mount.source.exists());
    for mount in record.mounts.iter().filter(|mount| !mount.is_api_socket(&containers.api_socket)) {
        mounts.extend(mount.bind(&containers.volumes, &record.id)?);
    }
    mounts.sort_by_key(|mount| mount.target.components().count());
    let bind = |Mount { source, target, read_only, .. }| BindMount { source, target, read_only };
    let binds: Vec<BindMount> = mounts.into_iter().map(bind).collect();
    let (lower, writable) = (lower_dirs(containers, record, dir)?, record.writable_layer(dir));
    let root = corten_runtime::mount_root(&lower, Some(&writable), &binds)
        .map_err(Error::io("mount the container's file system"))?;
    if record.state.started_at.is_none() {
        // Clients copy files there before the start, which would create it, and which reports a failure.
        let create = || fs::DirBuilder::new().recursive(true).mode(0o755).create(&record.config.working_dir);
        let _ = corten_runtime::in_root(root.as_fd(), create);
    }
    Ok(root)
}

/// Returns the mounts of the files in /etc that the daemon writes. `network_dir` has `hosts` and `resolv.conf`.
pub(super) fn system_files(record: &Record, dir: &Path, network_dir: &Path) -> Vec<Mount> {
    let files = [(dir, "hostname"), (network_dir, "hosts"), (network_dir, "resolv.conf")];
    let mounts = files.into_iter().map(|(dir, name)| Mount {
        source: dir.join(name),
        target: Path::new("/etc").join(name),
        read_only: record.host_config.readonly_rootfs,
        ..Mount::default()
    });
    mounts.filter(|mount| !record.has_mount_at(&mount.target)).collect()
}

/// [`mount`] for a running container, which needs no lock for a short read.
pub(super) fn mount_running(pid: i32) -> Result<OwnedFd> {
    corten_runtime::clone_root_of(pid).map_err(Error::io("open the container's file system"))
}

/// Opens a detached mount for reading.
pub(super) fn tree_of(root: &OwnedFd) -> io::Result<Tree> {
    Tree::open(&[format!("/proc/self/fd/{}", root.as_raw_fd()).into()])
}

/// Returns the colon-separated fields of the line of /etc/passwd or /etc/group with this name or ID.
fn look_up(tree: &Tree, database: &str, key: &str) -> Option<Vec<String>> {
    let path = tree.resolve(Path::new(database)).ok()?;
    let mut text = Vec::new();
    tree.descend(path.parent()?)
        .ok()?
        .file(path.file_name()?)
        .ok()?
        .take(MAX_DATABASE_BYTES)
        .read_to_end(&mut text)
        .ok()?;
    let text = String::from_utf8_lossy(&text);
    let mut lines = text.lines().map(|line| line.split(':').map(str::to_owned).collect::<Vec<_>>());
    lines.find(|fields| fields.len() > 3 && (fields[0] == key || fields[2] == key))
}

fn group_id(tree: &Tree, group: &str) -> Result<u32> {
    let found = group.parse().ok().or_else(|| look_up(tree, "/etc/group", group)?[2].parse().ok());
    found.ok_or_else(|| Error::bad_request(format!("unable to find group {group}: no matching entries in group file")))
}

/// Resolves `GroupAdd`. Blocks.
pub(super) fn additional_groups(record: &Record, dir: &Path, lower: &[PathBuf]) -> Result<Vec<u32>> {
    let names = items(&record.host_config.group_add);
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let tree = open_tree(dir, lower).map_err(Error::io("open the container's layers"))?;
    names.iter().map(|name| group_id(&tree, name)).collect()
}

/// Resolves `user[:group]` to IDs. Blocks.
pub(super) fn owner(tree: &Tree, user: &str) -> Result<(u32, u32)> {
    let (name, group) = user.split_once(':').map_or((user, None), |(name, group)| (name, Some(group)));
    let field = |index: usize| look_up(tree, "/etc/passwd", name)?[index].parse().ok();
    let unknown = || Error::bad_request(format!("unable to find user {name}: no matching entries in passwd file"));
    let uid = name.parse().ok().or_else(|| field(2)).ok_or_else(unknown)?;
    Ok((uid, group.map_or_else(|| Ok(field(3).unwrap_or(0)), |group| group_id(tree, group))?))
}

/// Opens a directory of an image.
fn image_directory(layers: &[PathBuf], path: &Path) -> io::Result<Tree> {
    let root = Tree::open(layers)?;
    root.descend(&root.resolve(path)?)
}

/// Refuses a working directory that is a file in the image. Blocks.
pub(super) fn check_working_dir(layers: &[PathBuf], path: &str) -> Result<()> {
    let kind = || {
        let root = Tree::open(layers).ok()?;
        let resolved = root.resolve(Path::new(path)).ok()?;
        Some(root.descend(resolved.parent()?).ok()?.info(resolved.file_name()?).ok()??.0.kind)
    };
    if !path.is_empty() && kind().is_some_and(|kind| kind != FileKind::Directory) {
        return Err(Error::bad_request(format!("invalid working directory: {path} is not a directory")));
    }
    Ok(())
}

/// Copies a directory of the image, with its owner and mode, into a volume that is empty. `volume` returns the volume's
/// directory, if that exists; it is called only if the image has `path`. Blocks.
pub(super) fn populate_volume(
    layers: &[PathBuf],
    path: &Path,
    volume: impl FnOnce() -> Result<Option<PathBuf>>,
) -> Result<()> {
    let exists = |tree: &Tree| tree.info(OsStr::new(".")).is_ok_and(|info| info.is_some());
    let Some(source) = image_directory(layers, path).ok().filter(exists) else { return Ok(()) };
    let is_empty = |volume: &PathBuf| fs::read_dir(volume).is_ok_and(|mut entries| entries.next().is_none());
    let Some(volume) = volume()?.filter(is_empty) else { return Ok(()) };
    let copy = || {
        let (reader, writer) = io::pipe()?;
        std::thread::scope(|scope| {
            let written = scope.spawn(|| write_tar(&source, OsStr::new("."), Path::new("."), writer));
            let extracted =
                extract_tar(&File::open(&volume)?.into(), Path::new("/"), reader, ExtractOptions::default());
            extracted.and(written.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    };
    copy().map_err(Error::io(format_args!("copy {} into its volume", path.display())))
}
