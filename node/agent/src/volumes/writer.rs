//! Atomic writer for projected volume files.
//!
//! The files are stored in a timestamped directory, `..<time>`. The symlink `..data` points to it, and each visible
//! name is a symlink to `..data/<name>`. An update writes a new directory and swaps `..data` with a single rename, so
//! readers see either all old or all new files. The layout matches upstream, because programs watch `..data` for
//! changes.
//!
//! The only other entries are the mount points of nested mounts, and their parent directories. Updates keep them,
//! because the removal of a mount point detaches its mount from the container.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Component, Path, PathBuf};

use super::ownership;
use super::payload::{File, Payload};

const DATA: &str = "..data";
const NEW_DATA: &str = "..data_tmp";

/// Updates a volume's files to match `payload`. `stamp` must be unique; it names the new directory, if one is needed.
/// Returns whether anything changed.
pub(crate) fn write(volume: &Path, payload: &Payload, stamp: &str, group: Option<u32>) -> io::Result<bool> {
    let data = volume.join(DATA);
    let old = fs::read_link(&data).ok();
    let same = old.as_ref().is_some_and(|old| matches_payload(&volume.join(old), payload, group));
    if !same {
        let dir = format!("..{stamp}");
        write_dir(&volume.join(&dir), payload, group)?;
        let new_data = volume.join(NEW_DATA);
        corten_base::if_found(fs::remove_file(&new_data))?;
        symlink(&dir, &new_data)?;
        fs::rename(&new_data, &data)?;
    }
    // This also completes an interrupted earlier update.
    update_links(volume, Path::new(""))?;
    let current = fs::read_link(&data)?;
    for entry in fs::read_dir(volume)? {
        let entry = entry?;
        let name = entry.file_name();
        if is_internal(Path::new(&name)) && name != DATA && name != *current.as_os_str() {
            let remove = if entry.file_type()?.is_dir() { fs::remove_dir_all } else { fs::remove_file };
            remove(entry.path())?;
        }
    }
    Ok(!same)
}

/// Returns the directory in which a `subPath` of the volume is resolved. Mount points do not hide its files.
pub(super) fn sub_path_root(volume: &Path, sub_path: &Path) -> PathBuf {
    if is_internal(sub_path) { volume.to_owned() } else { volume.join(DATA) }
}

/// Creates the mount point of a nested mount, which the runtime cannot do once the volume is mounted read-only.
pub(super) fn create_mount_point(volume: &Path, path: &Path, is_dir: bool) -> io::Result<()> {
    let is_plain = path.components().all(|component| matches!(component, Component::Normal(_)));
    // A file that is mounted over one of the volume's files needs nothing, and other containers still see the original.
    if !is_plain || is_internal(path) || !is_dir && volume.join(path).exists() {
        return Ok(());
    }
    let mut dir = volume.to_owned();
    for name in if is_dir { path } else { path.parent().unwrap_or(path) } {
        dir.push(name);
        // A link leads into the timestamped directory, which the next update deletes.
        if dir.is_symlink() {
            fs::remove_file(&dir)?;
        }
        if !dir.is_dir() {
            create_dir(&dir, None)?;
        }
    }
    if !is_dir {
        fs::File::create_new(volume.join(path))?;
    }
    update_links(volume, Path::new(""))
}

/// Returns whether a path starts with one of the writer's own names. The API rejects such paths for files.
fn is_internal(path: &Path) -> bool {
    path.as_os_str().as_encoded_bytes().starts_with(b"..")
}

/// Makes the links in a directory of the volume match the current files.
fn update_links(volume: &Path, inner: &Path) -> io::Result<()> {
    let (visible, files) = (volume.join(inner), volume.join(DATA).join(inner));
    if files.is_dir() {
        let up: PathBuf = inner.iter().map(|_| "..").collect();
        for entry in fs::read_dir(&files)? {
            let name = entry?.file_name();
            let linked = symlink(up.join(DATA).join(inner).join(&name), visible.join(&name));
            ignore(io::ErrorKind::AlreadyExists, linked)?;
        }
    }
    for entry in fs::read_dir(&visible)? {
        let entry = entry?;
        let (path, kind) = (inner.join(entry.file_name()), entry.file_type()?);
        if is_internal(&path) {
            continue;
        }
        if kind.is_dir() {
            update_links(volume, &path)?;
        } else if kind.is_symlink() && !entry.path().exists() {
            corten_base::if_found(fs::remove_file(entry.path()))?;
        }
    }
    Ok(())
}

fn ignore(kind: io::ErrorKind, result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == kind => Ok(()),
        result => result,
    }
}

/// Returns a file's mode with the `fsGroup` bits applied.
fn mode_of(file: &File, group: Option<u32>) -> u32 {
    if group.is_some() { file.mode | ownership::READ_ONLY_FILE_MASK } else { file.mode }
}

/// Returns whether a directory contains exactly these files.
fn matches_payload(dir: &Path, payload: &Payload, group: Option<u32>) -> bool {
    let mut found = 0;
    let mut dirs = vec![PathBuf::new()];
    while let Some(inner) = dirs.pop() {
        let Ok(entries) = fs::read_dir(dir.join(&inner)) else { return false };
        for entry in entries {
            let Ok(entry) = entry else { return false };
            let path = inner.join(entry.file_name());
            let Ok(metadata) = entry.metadata() else { return false };
            if metadata.is_dir() {
                dirs.push(path);
                continue;
            }
            let Some(file) = path.to_str().and_then(|path| payload.get(path)) else { return false };
            let unchanged = metadata.permissions().mode() & 0o777 == mode_of(file, group)
                && metadata.uid() == file.owner.unwrap_or_else(current_user)
                && group.is_none_or(|group| metadata.gid() == group)
                && fs::read(dir.join(&path)).is_ok_and(|data| data == file.data);
            if !unchanged {
                return false;
            }
            found += 1;
        }
    }
    found == payload.len()
}

fn current_user() -> u32 {
    rustix::process::geteuid().as_raw()
}

fn write_dir(dir: &Path, payload: &Payload, group: Option<u32>) -> io::Result<()> {
    create_dir(dir, group)?;
    for (path, file) in payload {
        let parents = Path::new(path).ancestors().skip(1).filter(|parent| !parent.as_os_str().is_empty());
        let mut missing: Vec<&Path> = parents.take_while(|parent| !dir.join(parent).exists()).collect();
        missing.reverse();
        for parent in missing {
            create_dir(&dir.join(parent), group)?;
        }
        let mode = mode_of(file, group);
        let mut open = OpenOptions::new().write(true).create_new(true).mode(0o600).open(dir.join(path))?;
        open.write_all(&file.data)?;
        if file.owner.is_some() || group.is_some() {
            std::os::unix::fs::fchown(&open, file.owner, group)?;
        }
        // Set the mode explicitly: `open` applies the umask.
        open.set_permissions(fs::Permissions::from_mode(mode))?;
    }
    Ok(())
}

fn create_dir(path: &Path, group: Option<u32>) -> io::Result<()> {
    fs::DirBuilder::new().mode(0o755).create(path)?;
    let mode = if group.is_some() { 0o755 | ownership::READ_ONLY_DIR_MASK } else { 0o755 };
    if group.is_some() {
        std::os::unix::fs::chown(path, None, group)?;
    }
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(files: &[(&str, &str)]) -> Payload {
        files
            .iter()
            .map(|(path, text)| ((*path).to_owned(), File { data: text.as_bytes().to_vec(), mode: 0o640, owner: None }))
            .collect()
    }

    fn names(volume: &Path) -> Vec<String> {
        let entries = fs::read_dir(volume).expect("a directory");
        let mut names: Vec<String> =
            entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned()).collect();
        names.sort();
        names
    }

    #[test]
    fn updates_are_atomic_and_remove_old_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let volume = dir.path();
        assert!(write(volume, &payload(&[("a", "1"), ("sub/deep/b", "2")]), "t1", None).expect("written"));
        assert_eq!(names(volume), ["..data", "..t1", "a", "sub"]);
        assert_eq!(fs::read_to_string(volume.join("sub/deep/b")).expect("a file"), "2");
        assert_eq!(fs::metadata(volume.join("a")).expect("a file").mode() & 0o7777, 0o640);
        assert!(!write(volume, &payload(&[("a", "1"), ("sub/deep/b", "2")]), "t2", None).expect("nothing to do"));
        assert_eq!(names(volume), ["..data", "..t1", "a", "sub"]);
        assert!(write(volume, &payload(&[("a", "3"), ("c", "4")]), "t3", None).expect("written"));
        assert_eq!(names(volume), ["..data", "..t3", "a", "c"]);
        assert_eq!(fs::read_to_string(volume.join("a")).expect("a file"), "3");
        assert!(write(volume, &Payload::new(), "t4", None).expect("written"));
        assert_eq!(names(volume), ["..data", "..t4"]);
    }

    #[test]
    fn updates_keep_mount_points_and_the_files_beside_them() {
        let dir = tempfile::tempdir().expect("a directory");
        let volume = dir.path();
        write(volume, &payload(&[("a", "1"), ("sub/b", "2"), ("sub/old", "3")]), "t1", None).expect("written");
        let mount_points = [("tls", true), ("new/deep/file", false), ("sub/tls", true), ("sub/file", false)];
        for (path, is_dir) in mount_points.into_iter().chain(mount_points).chain([("a", false)]) {
            create_mount_point(volume, Path::new(path), is_dir).expect(path);
        }
        let inodes = || mount_points.map(|(path, _)| fs::symlink_metadata(volume.join(path)).expect(path).ino());
        let read = |path: &str| fs::read_to_string(volume.join(path)).expect(path);
        let before = inodes();
        assert_eq!(["a", "sub/b"].map(read), ["1", "2"]);
        write(volume, &payload(&[("sub/b", "4"), ("sub/c", "5"), ("tls", "6")]), "t2", None).expect("written");
        assert_eq!(inodes(), before);
        assert_eq!(names(volume), ["..data", "..t2", "new", "sub", "tls"]);
        assert_eq!(names(&volume.join("sub")), ["b", "c", "file", "tls"]);
        assert_eq!(["sub/b", "sub/c"].map(read), ["4", "5"]);
        assert!(sub_path_root(volume, Path::new("tls")).join("tls").is_file());
    }

    #[test]
    fn mount_points_stay_inside_the_volume() {
        let dir = tempfile::tempdir().expect("a directory");
        let volume = dir.path().join("volume");
        fs::create_dir(&volume).expect("created");
        write(&volume, &Payload::new(), "t1", None).expect("written");
        for path in ["../outside", "a/../../outside", "..data/a"] {
            create_mount_point(&volume, Path::new(path), true).expect(path);
        }
        assert_eq!(names(dir.path()), ["volume"]);
        assert_eq!(names(&volume), ["..data", "..t1"]);
    }

    #[test]
    fn interrupted_update_is_completed() {
        let dir = tempfile::tempdir().expect("a directory");
        let volume = dir.path();
        write(volume, &payload(&[("a", "1")]), "t1", None).expect("written");
        fs::remove_file(volume.join("a")).expect("removed");
        fs::create_dir(volume.join("..t0")).expect("created");
        symlink("..t0", volume.join(NEW_DATA)).expect("created");
        assert!(!write(volume, &payload(&[("a", "1")]), "t2", None).expect("written"));
        assert_eq!(names(volume), ["..data", "..t1", "a"]);
    }

    #[test]
    fn fs_group_gets_read_access() {
        let dir = tempfile::tempdir().expect("a directory");
        let volume = dir.path();
        let payload: Payload = [("a".to_owned(), File { data: Vec::new(), mode: 0o400, owner: None })].into();
        let group = rustix::process::getegid().as_raw();
        write(volume, &payload, "t1", Some(group)).expect("written");
        assert_eq!(fs::metadata(volume.join("a")).expect("a file").mode() & 0o7777, 0o440);
        assert_eq!(fs::metadata(volume.join("..data/")).expect("a directory").mode() & 0o7777, 0o2755);
        assert!(!write(volume, &payload, "t2", Some(group)).expect("nothing to do"));
    }
}
