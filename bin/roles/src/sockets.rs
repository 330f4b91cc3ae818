//! Listening Unix sockets that only root, or one group, can use.

use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;

use anyhow::{Context, bail};
use tokio::net::UnixListener;

/// Binds a socket that only its owner can use, replacing a stale one.
pub fn bind(path: &Path) -> anyhow::Result<UnixListener> {
    remove_stale_socket(path)?;
    let listener = UnixListener::bind(path).with_context(|| format!("cannot listen on {}", path.display()))?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))
        .with_context(|| format!("cannot set the permissions of {}", path.display()))?;
    Ok(listener)
}

/// Like [`bind`], and lets a group use the socket too.
pub(crate) fn bind_for_group(path: &Path, group: Option<&str>) -> anyhow::Result<UnixListener> {
    let (gid, listener) = (group.map(group_id).transpose()?, bind(path)?);
    if gid.is_some() {
        std::os::unix::fs::lchown(path, None, gid)
            .and_then(|()| std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660)))
            .with_context(|| format!("cannot set the group of {}", path.display()))?;
    }
    Ok(listener)
}

/// Resolves a group's name in /etc/group, or its number.
pub fn group_id(group: &str) -> anyhow::Result<u32> {
    let database = std::fs::read_to_string("/etc/group").unwrap_or_default();
    let entry = database.lines().find_map(|line| line.strip_prefix(group)?.strip_prefix(':')?.split(':').nth(1));
    let found = entry.unwrap_or(group).parse().ok();
    found.with_context(|| format!("there is no group {group:?} in /etc/group: create it, or give a numeric ID"))
}

/// Removes a stale socket. Fails if the path is a live socket or another type of file.
pub fn remove_stale_socket(path: &Path) -> anyhow::Result<()> {
    match std::fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error).with_context(|| format!("cannot stat {}", path.display())),
        Ok(found) if !found.file_type().is_socket() => bail!("{} already exists and is not a socket", path.display()),
        Ok(_) => {}
    }
    match std::os::unix::net::UnixStream::connect(path) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            std::fs::remove_file(path).with_context(|| format!("cannot remove {}", path.display()))
        }
        _ => bail!("another program listens on {}", path.display()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stale_sockets_are_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name);
        let live = std::os::unix::net::UnixListener::bind(path("live")).expect("a socket");
        drop(std::os::unix::net::UnixListener::bind(path("left")).expect("a socket"));
        std::fs::write(path("file"), "text").expect("written");
        std::fs::create_dir(path("directory")).expect("created");
        std::os::unix::fs::symlink(path("left"), path("link")).expect("linked");
        for name in ["live", "file", "directory", "link"] {
            assert!(remove_stale_socket(&path(name)).is_err() && path(name).exists(), "{name}");
        }
        for name in ["left", "nothing"] {
            remove_stale_socket(&path(name)).expect(name);
            assert!(!path(name).exists(), "{name}");
        }
        drop(live);
    }
}
