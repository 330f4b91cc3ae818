//! Discovery, validation and opening of plugin sockets.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, OFlags, fstat, openat};

use super::{KUBELET, refused};
use crate::volumes::beneath;

/// Directory of registration sockets, under the data directory.
pub(super) const REGISTRY: &str = "plugins_registry";

/// A registration socket. A socket recreated under the same name compares unequal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Socket {
    /// Path relative to the registration directory.
    pub(super) name: String,
    inode: u64,
    /// Modification time: seconds and nanoseconds.
    made: (i64, i64),
}

impl Socket {
    /// Returns the path relative to the data directory.
    pub(super) fn path(&self) -> PathBuf {
        Path::new(REGISTRY).join(&self.name)
    }
}

/// Lists the sockets in a directory tree, ignoring symlinks. Calls `enter` for each subdirectory before reading it.
pub(super) fn list(folder: &Path, enter: impl Fn(&Path)) -> io::Result<Vec<Socket>> {
    let (mut sockets, mut left) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(inner) = left.pop() {
        let entries = match fs::read_dir(folder.join(&inner)) {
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
                enter(&folder.join(&path));
                left.push(path);
            } else if metadata.file_type().is_socket() {
                let (name, made) = (path.to_string_lossy().into_owned(), (metadata.mtime(), metadata.mtime_nsec()));
                sockets.push(Socket { name, inode: metadata.ino(), made });
            }
        }
    }
    Ok(sockets)
}

/// Validates a plugin's endpoint and returns it relative to the data directory. It must be in a plugin directory, so
/// that it cannot be a pod's or another program's socket.
pub(super) fn endpoint(named: &str, data_dir: &Path) -> Result<PathBuf, String> {
    let path = Path::new(named);
    let inside = path.strip_prefix(KUBELET).or_else(|_| path.strip_prefix(data_dir)).unwrap_or(Path::new(""));
    let plain = inside.components().all(|part| matches!(part, Component::Normal(_)));
    let first = inside.components().next().map(|part| part.as_os_str().to_string_lossy().into_owned());
    if plain && first.is_some_and(|first| first.contains("plugins")) {
        return Ok(inside.to_owned());
    }
    Err(format!("endpoint {named:?} is not in a plugin directory: it must be below {KUBELET}/plugins"))
}

/// Opens a socket under a directory, for connecting to it. Symlinks cannot escape the directory.
pub(super) fn open(folder: &Path, path: &Path) -> io::Result<OwnedFd> {
    let root = openat(CWD, folder, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
    let socket = beneath(&root, path)?;
    if FileType::from_raw_mode(fstat(&socket)?.st_mode) != FileType::Socket {
        return Err(refused(format!("{} is not a socket", path.display())));
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn plugins_cannot_name_the_sockets_of_others() {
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
    fn no_link_leads_to_the_sockets_of_others() {
        let dir = tempfile::tempdir().expect("a folder");
        let (data, outside) = (dir.path().join("data"), dir.path().join("outside.sock"));
        let folder = data.join("plugins/x");
        fs::create_dir_all(&folder).expect("made");
        let _other = UnixListener::bind(&outside).expect("bound");
        let _own = UnixListener::bind(folder.join("own.sock")).expect("bound");
        fs::write(folder.join("file"), "").expect("written");
        symlink("own.sock", folder.join("near")).expect("linked");
        symlink(&outside, folder.join("far")).expect("linked");
        symlink("../../../outside.sock", folder.join("up")).expect("linked");
        for (name, works) in
            [("own.sock", true), ("near", true), ("far", false), ("up", false), ("file", false), ("none", false)]
        {
            assert_eq!(open(&data, &Path::new("plugins/x").join(name)).is_ok(), works, "{name}");
        }
        // Symlinks are never registrations, even if their target is valid.
        let names: Vec<String> = list(&folder, |_| ()).expect("listed").into_iter().map(|socket| socket.name).collect();
        assert_eq!(names, ["own.sock"]);
    }

    #[test]
    fn a_socket_that_was_made_anew_is_another() {
        let dir = tempfile::tempdir().expect("a folder");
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
