//! Discovery, validation and opening of plugin sockets.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, OFlags, fstat, openat};

use super::{KUBELET_ROOT, permission_denied};
use crate::beneath::open_beneath;

/// Directory of registration sockets, under the data directory.
pub(super) const REGISTRY: &str = "plugins_registry";

/// A registration socket. A socket recreated under the same name compares unequal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Socket {
    /// Path relative to the registration directory.
    pub(super) name: String,
    inode: u64,
    /// Modification time: seconds and nanoseconds.
    mtime: (i64, i64),
}

impl Socket {
    /// Returns the path relative to the data directory.
    pub(super) fn path(&self) -> PathBuf {
        Path::new(REGISTRY).join(&self.name)
    }
}

/// Lists the sockets in a directory tree, ignoring symlinks. Calls `enter` for each subdirectory before reading it.
pub(super) fn list(dir: &Path, enter: impl Fn(&Path)) -> io::Result<Vec<Socket>> {
    let (mut sockets, mut left) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(inner) = left.pop() {
        let entries = match fs::read_dir(dir.join(&inner)) {
            Ok(entries) => entries,
            Err(error) if inner.as_os_str().is_empty() => return Err(error),
            // The directory was removed in the meantime.
            Err(_) => continue,
        };
        for entry in entries.flatten() {
            let (Ok(metadata), Ok(name)) = (entry.metadata(), entry.file_name().into_string()) else { continue };
            let path = inner.join(&name);
            if name.starts_with('.') {
                continue;
            }
            if metadata.is_dir() {
                enter(&dir.join(&path));
                left.push(path);
            } else if metadata.file_type().is_socket() {
                let (name, mtime) = (path.to_string_lossy().into_owned(), (metadata.mtime(), metadata.mtime_nsec()));
                sockets.push(Socket { name, inode: metadata.ino(), mtime });
            }
        }
    }
    Ok(sockets)
}

/// Validates a plugin's endpoint and returns it relative to the data directory. It must be in a plugin directory, so
/// that it cannot be a pod's or another program's socket.
pub(super) fn endpoint(named: &str, data_dir: &Path) -> Result<PathBuf, String> {
    let path = Path::new(named);
    let inside = path.strip_prefix(KUBELET_ROOT).or_else(|_| path.strip_prefix(data_dir)).unwrap_or(Path::new(""));
    let plain = inside.components().all(|part| matches!(part, Component::Normal(_)));
    let first = inside.components().next().map(|part| part.as_os_str().to_string_lossy().into_owned());
    if plain && first.is_some_and(|first| first.contains("plugins")) {
        return Ok(inside.to_owned());
    }
    Err(format!("endpoint {named:?} is not in a plugin directory: it must be below {KUBELET_ROOT}/plugins"))
}

/// Opens a socket under a directory, for connecting to it. Symlinks cannot escape the directory.
pub(super) fn open(dir: &Path, path: &Path) -> io::Result<OwnedFd> {
    let root = openat(CWD, dir, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let socket = open_beneath(&root, path)?;
    if FileType::from_raw_mode(fstat(&socket)?.st_mode) != FileType::Socket {
        return Err(permission_denied(format!("{} is not a socket", path.display())));
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn endpoints_outside_plugin_directories_are_rejected() {
        let data = Path::new("/data/agent");
        for (named, expected) in [
            ("/var/lib/kubelet/plugins/x.example/csi.sock", Some("plugins/x.example/csi.sock")),
            ("/var/lib/kubelet/csi-plugins/x/csi.sock", Some("csi-plugins/x/csi.sock")),
            ("/var/lib/kubelet/plugins_registry/x.sock", Some("plugins_registry/x.sock")),
            ("/data/agent/plugins/x/csi.sock", Some("plugins/x/csi.sock")),
            ("/var/lib/kubelet/pods/u/volumes/kubernetes.io~empty-dir/v/x.sock", None),
            ("/var/lib/kubelet/plugins/../pods/u/x.sock", None),
            ("/var/lib/kubelet/../../run/docker.sock", None),
            ("/run/containerd/containerd.sock", None),
            ("plugins/x/csi.sock", None),
            ("/var/lib/kubelet", None),
            ("/", None),
        ] {
            assert_eq!(endpoint(named, data).ok(), expected.map(PathBuf::from), "{named}");
        }
    }

    #[test]
    fn symlinks_cannot_escape_the_directory() {
        let dir = tempfile::tempdir().expect("a directory");
        let (data, outside) = (dir.path().join("data"), dir.path().join("outside.sock"));
        let dir = data.join("plugins/x");
        fs::create_dir_all(&dir).expect("created");
        let _other = UnixListener::bind(&outside).expect("bound");
        let _inside = UnixListener::bind(dir.join("own.sock")).expect("bound");
        fs::write(dir.join("file"), "").expect("written");
        symlink("own.sock", dir.join("near")).expect("linked");
        symlink(&outside, dir.join("far")).expect("linked");
        symlink("../../../outside.sock", dir.join("up")).expect("linked");
        for (name, works) in
            [("own.sock", true), ("near", true), ("far", false), ("up", false), ("file", false), ("none", false)]
        {
            assert_eq!(open(&data, &Path::new("plugins/x").join(name)).is_ok(), works, "{name}");
        }
        // Symlinks are never registrations, even if their target is valid.
        let names: Vec<String> = list(&dir, |_| ()).expect("listed").into_iter().map(|socket| socket.name).collect();
        assert_eq!(names, ["own.sock"]);
    }

    #[test]
    fn a_recreated_socket_is_a_new_registration() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("x.sock");
        let first = UnixListener::bind(&path).expect("bound");
        let before = list(dir.path(), |_| ()).expect("listed");
        assert_eq!(list(dir.path(), |_| ()).expect("listed"), before);
        drop(first);
        fs::remove_file(&path).expect("removed");
        std::thread::sleep(std::time::Duration::from_millis(20));
        let _second = UnixListener::bind(&path).expect("bound");
        assert_ne!(list(dir.path(), |_| ()).expect("listed"), before);
    }
}
