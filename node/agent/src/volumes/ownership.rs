//! Applies a pod's `fsGroup` to volumes, with upstream's permission masks.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, chmod, chownat, fstat, openat};

/// Mode bits added to read-only files.
pub(super) const READ_ONLY_FILE_MASK: u32 = 0o440;
/// Mode bits added to read-only directories. With setgid, new files inherit the group.
pub(super) const READ_ONLY_DIR_MASK: u32 = 0o2550;
/// Mode bits added to writable files.
const WRITABLE_FILE_MASK: u32 = 0o660;
/// Mode bits added to writable directories.
const WRITABLE_DIR_MASK: u32 = 0o2770;

/// Maximum recursion depth. Each level uses file descriptors and stack, and the pod controls the nesting.
const MAX_DEPTH: u32 = 256;

/// Sets the mode and group of a newly created directory.
pub(super) fn init_dir(dir: &Path, mode: u32, read_only: bool, group: Option<u32>) -> io::Result<()> {
    let Some(group) = group else {
        return std::fs::set_permissions(dir, std::fs::Permissions::from_mode(mode));
    };
    std::os::unix::fs::chown(dir, None, Some(group))?;
    let bits = if read_only { READ_ONLY_DIR_MASK } else { WRITABLE_DIR_MASK };
    std::fs::set_permissions(dir, std::fs::Permissions::from_mode(mode | bits))
}

/// Applies the group to a directory tree. With `on_mismatch`, does nothing if the root already matches. Safe against
/// concurrent modification: symlinks are not followed, and changes go through the descriptor that was inspected.
pub(super) fn apply_fs_group(dir: &Path, group: u32, on_mismatch: bool) -> io::Result<()> {
    let root = openat(CWD, dir, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let stat = fstat(&root)?;
    if on_mismatch && stat.st_gid == group && stat.st_mode & WRITABLE_DIR_MASK == WRITABLE_DIR_MASK {
        return Ok(());
    }
    // As upstream, files that refuse the change do not stop the pod: an NFS server may squash root, for example.
    let mut refusal = None;
    apply_to_tree(&root, group, 0, &mut refusal)?;
    if let Some(error) = refusal {
        tracing::warn!(dir = %dir.display(), group, %error, "cannot apply fsGroup to some files of a volume");
    }
    Ok(())
}

/// Walks a directory. An error in changing a file is stored in `refusal`, and does not end the walk.
fn apply_to_tree(dir: &OwnedFd, group: u32, depth: u32, refusal: &mut Option<io::Error>) -> io::Result<()> {
    if depth > MAX_DEPTH {
        return Err(io::Error::other(format!("directories are nested more than {MAX_DEPTH} levels deep")));
    }
    let readable = openat(dir, c".", OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    for entry in Dir::read_from(&readable)? {
        let entry = entry?;
        if matches!(entry.file_name().to_bytes(), b"." | b"..") {
            continue;
        }
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let file = match openat(dir, entry.file_name(), flags, Mode::empty()) {
            // Removed concurrently.
            Err(rustix::io::Errno::NOENT) => continue,
            file => file?,
        };
        match FileType::from_raw_mode(fstat(&file)?.st_mode) {
            FileType::Symlink => {}
            FileType::Directory => apply_to_tree(&file, group, depth + 1, refusal)?,
            _ => *refusal = apply_to_file(&file, group).err().or(refusal.take()),
        }
    }
    // Change the directory last, so that an interrupted walk is repeated.
    *refusal = apply_to_file(dir, group).err().or(refusal.take());
    Ok(())
}

fn apply_to_file(file: &OwnedFd, group: u32) -> io::Result<()> {
    let stat = fstat(file)?;
    let bits = if FileType::from_raw_mode(stat.st_mode).is_dir() { WRITABLE_DIR_MASK } else { WRITABLE_FILE_MASK };
    let mode = stat.st_mode & 0o7777;
    if stat.st_gid != group {
        chownat(file, c"", None, Some(Gid::from_raw(group)), AtFlags::EMPTY_PATH)?;
    }
    if mode & bits != bits || stat.st_gid != group {
        // fchmod does not accept O_PATH descriptors, so go through /proc.
        chmod(format!("/proc/self/fd/{}", file.as_raw_fd()), Mode::from_raw_mode(mode | bits))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    #[test]
    fn fs_group_is_applied_recursively_without_following_symlinks() {
        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: needs root");
            return;
        }
        let dir = tempfile::tempdir().expect("a directory");
        let (volume, outside) = (dir.path().join("volume"), dir.path().join("outside"));
        fs::create_dir_all(volume.join("deep/er")).expect("created");
        fs::write(volume.join("deep/file"), "x").expect("written");
        fs::write(&outside, "x").expect("written");
        fs::set_permissions(volume.join("deep/file"), fs::Permissions::from_mode(0o600)).expect("set");
        symlink(&outside, volume.join("deep/link")).expect("linked");
        let gid_and_mode = |path: &Path| {
            let metadata = fs::metadata(path).expect("metadata");
            (metadata.gid(), metadata.mode() & 0o7777)
        };
        let before = gid_and_mode(&outside);
        apply_fs_group(&volume, 4242, true).expect("given");
        assert_eq!(gid_and_mode(&volume).0, 4242);
        assert_eq!(gid_and_mode(&volume.join("deep/er")), (4242, 0o2775));
        assert_eq!(gid_and_mode(&volume.join("deep/file")), (4242, 0o660));
        assert_eq!(gid_and_mode(&outside), before);
        // Only the Always policy changes new files.
        fs::write(volume.join("new"), "x").expect("written");
        std::os::unix::fs::chown(volume.join("new"), None, Some(0)).expect("changed");
        apply_fs_group(&volume, 4242, true).expect("given");
        assert_eq!(gid_and_mode(&volume.join("new")).0, 0);
        apply_fs_group(&volume, 4242, false).expect("given");
        assert_eq!(gid_and_mode(&volume.join("new")).0, 4242);
    }

    #[test]
    fn files_that_refuse_the_group_are_skipped() {
        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: needs root");
            return;
        }
        let dir = tempfile::tempdir().expect("a directory");
        let snapshots = dir.path().join(".snapshot");
        fs::create_dir(&snapshots).expect("created");
        fs::write(dir.path().join("file"), "x").expect("written");
        rustix::mount::mount("tmpfs", &snapshots, "tmpfs", rustix::mount::MountFlags::RDONLY, c"").expect("mounted");
        let result = apply_fs_group(dir.path(), 4242, false);
        let groups = ["", "file", ".snapshot"].map(|name| fs::metadata(dir.path().join(name)).expect("metadata").gid());
        crate::volumes::tree::remove(&snapshots).expect("removed");
        assert_eq!((result.ok(), groups), (Some(()), [4242, 4242, 0]));
    }
}
