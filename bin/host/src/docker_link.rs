//! The symbolic link from Docker's default socket to this cluster's. Only the cluster in the default run directory has
//! one. dockerd and systemd's socket unit replace a link when they start.

use std::path::Path;
use std::{fs, io};

use corten_config::paths::{Paths, RUN_DIR};
use corten_docker::DEFAULT_SOCKET;

/// Creates the link, unless the path is taken or dockerd is installed.
pub(crate) fn create(paths: &Paths) {
    let link = Path::new(DEFAULT_SOCKET);
    if !is_wanted(paths) || is_dockerd_installed() {
        return remove(paths);
    }
    // A bind mount of the missing socket leaves an empty directory.
    let _ = fs::remove_dir(link);
    match std::os::unix::fs::symlink(paths.docker_socket(), link) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            tracing::warn!(%error, "cannot link {DEFAULT_SOCKET} to the Docker socket; clients need DOCKER_HOST");
        }
        _ => {}
    }
}

/// Frees the path if `--docker-socket` names it, and only this cluster's link or an empty directory is there.
pub(crate) fn make_way(paths: &Paths) {
    if serves_default_socket(paths) {
        remove(paths);
        let _ = fs::remove_dir(DEFAULT_SOCKET);
    }
}

/// Removes the link if it is this cluster's.
pub(crate) fn remove(paths: &Paths) {
    if paths.run_dir == Path::new(RUN_DIR)
        && fs::read_link(DEFAULT_SOCKET).is_ok_and(|target| target == paths.docker_socket())
    {
        // A link that remains does no harm.
        let _ = fs::remove_file(DEFAULT_SOCKET);
    }
}

fn is_wanted(paths: &Paths) -> bool {
    paths.run_dir == Path::new(RUN_DIR) && paths.external_runtime.is_none() && !serves_default_socket(paths)
}

fn serves_default_socket(paths: &Paths) -> bool {
    let resolved = |socket: &Path| Some(socket.parent()?.canonicalize().ok()?.join(socket.file_name()?));
    let socket = paths.public_docker_socket.as_deref().and_then(resolved);
    socket.is_some() && socket == resolved(Path::new(DEFAULT_SOCKET))
}

/// While dockerd is stopped, its users must get an error rather than another engine.
fn is_dockerd_installed() -> bool {
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let directories = std::env::split_paths(&search_path).chain(["/usr/bin", "/usr/sbin"].map(Into::into));
    directories.map(|directory| directory.join("dockerd")).chain(["/snap/docker".into()]).any(|path| path.exists())
}
