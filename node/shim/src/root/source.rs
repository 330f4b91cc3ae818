//! Mount sources of a pod's container: a host path, an image volume or a new tmpfs. Each becomes a detached mount.

use std::fs;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;

use corten_shim::{ImageFiles, Mount, Propagation};
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, UnmountFlags, fsconfig_create, fsconfig_set_string, fsmount,
    fsopen, mount, unmount,
};

use super::{Result, clone_of, clone_of_file, layers, said, said_io};
use crate::sys;
use crate::users::Users;

/// Returns a detached clone of a host path, or `None` for other sources. Must be called before this mount namespace is
/// made private, so that the clone can keep its propagation.
pub(super) fn of_machine(spec: &Mount, users: Option<&Users>) -> Result<Option<OwnedFd>> {
    let path = &spec.source;
    if path.as_os_str().is_empty() || spec.image.is_some() {
        return Ok(None);
    }
    let (tie, wanted) = match spec.propagation {
        Propagation::None => (libc::MS_PRIVATE, None),
        Propagation::HostToContainer => {
            (libc::MS_SLAVE, Some((&["shared:", "master:"][..], "a shared or slave mount")))
        }
        Propagation::Bidirectional => (libc::MS_SHARED, Some((&["shared:"][..], "a shared mount"))),
    };
    if let Some((tags, what)) = wanted
        && let Some(place) = untied(path, tags)?
    {
        return Err(format!("path {path:?} is mounted on {place:?} but it is not {what}"));
    }
    let made = clone_of(path).map_err(said(format!("cannot mount {}", path.display())))?;
    sys::propagate(made.as_fd(), tie).map_err(said_io(format!("cannot set the mount propagation of {}", path.display())))?;
    if let Some(users) = users {
        users.map(made.as_fd(), path)?;
    }
    protect(&made, spec)?;
    Ok(Some(made))
}

/// Returns the mount point of the mount that contains `path`, if its mountinfo entry has none of these propagation
/// tags.
fn untied(path: &Path, tags: &[&str]) -> Result<Option<String>> {
    let failed = |what: &str| said_io(format!("cannot read {what}"));
    let file = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())
        .map_err(said(format!("cannot mount {}", path.display())))?;
    let about = format!("/proc/self/fdinfo/{}", file.as_raw_fd());
    let about = fs::read_to_string(&about).map_err(failed(&about))?;
    let id = about.lines().find_map(|line| line.strip_prefix("mnt_id:")).map(str::trim);
    let table = fs::read_to_string("/proc/self/mountinfo").map_err(failed("/proc/self/mountinfo"))?;
    let own =
        table.lines().map(|line| line.split(' ').collect::<Vec<_>>()).find(|fields| fields.first().copied() == id);
    let Some(own) = own else { return Ok(Some("a mount that is not visible in this namespace".to_owned())) };
    let is_tied = |tag: &&str| tags.iter().any(|wanted| tag.starts_with(wanted));
    let tied = own.iter().skip(6).take_while(|tag| **tag != "-").any(is_tied);
    Ok((!tied).then(|| own.get(4).copied().unwrap_or_default().to_owned()))
}

/// Creates an image volume or tmpfs mount. `dir` is a temporary mount point for the image.
pub(super) fn new(spec: &Mount, dir: &Path, users: Option<&Users>) -> Result<OwnedFd> {
    if let Some(files) = &spec.image {
        return image(files, dir, users).map_err(|why| format!("ImageVolumeMountFailed: {why}"));
    }
    let made = tmpfs().map_err(said("cannot mount a tmpfs"))?;
    protect(&made, spec)?;
    Ok(made)
}

fn protect(mount: &OwnedFd, spec: &Mount) -> Result<()> {
    if spec.read_only {
        sys::read_only(mount.as_fd(), spec.recursive)
            .map_err(said_io(format!("cannot make {} read-only", spec.target.display())))?;
    }
    Ok(())
}

/// Returns a read-only mount of an image or of a subpath in it.
fn image(files: &ImageFiles, dir: &Path, users: Option<&Users>) -> Result<OwnedFd> {
    let all = layers::open(&files.layers, dir, users)?;
    match &all[..] {
        [] => {
            let nothing = tmpfs().map_err(said("cannot mount a tmpfs"))?;
            find(&nothing, &files.path)?;
            return only_look(nothing);
        }
        [layer] => return part(layer, &files.path),
        _ => {}
    }
    // An overlay without an upper directory needs at least two layers.
    let options = sys::c_string(layers::option(&all));
    mount("overlay", dir, "overlay", MountFlags::RDONLY, &*options)
        .map_err(said(format!("cannot mount the image's {} layers", all.len())))?;
    let whole = rustix::fs::open(dir, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
    let part = whole.map_err(said("cannot open the image")).and_then(|whole| part(&whole, &files.path));
    unmount(dir, UnmountFlags::DETACH).map_err(said("cannot unmount the image"))?;
    part
}

fn part(whole: &OwnedFd, path: &Path) -> Result<OwnedFd> {
    only_look(clone_of_file(&find(whole, path)?).map_err(said("cannot mount the image path"))?)
}

/// Opens a path in an image. Symlinks cannot leave the image.
fn find(whole: &OwnedFd, path: &Path) -> Result<OwnedFd> {
    let name = if path.as_os_str().is_empty() { Path::new(".") } else { path };
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    openat2(whole, name, OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), resolve)
        .map_err(said(format!("cannot find {} in the image", name.display())))
}

fn only_look(mount: OwnedFd) -> Result<OwnedFd> {
    sys::only_look(mount.as_fd()).map_err(said_io("cannot make the image read-only"))?;
    Ok(mount)
}

fn tmpfs() -> rustix::io::Result<OwnedFd> {
    let context = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(context.as_fd(), "mode", "1777")?;
    fsconfig_create(context.as_fd())?;
    let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
    fsmount(context.as_fd(), FsMountFlags::FSMOUNT_CLOEXEC, attributes)
}
