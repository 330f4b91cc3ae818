//! NFS volumes. As upstream, they are mounted with the host's `mount` program, which handles NFS options and mount
//! helpers.

use std::io;
use std::path::Path;
use std::time::Duration;

use corten_base::try_blocking;
use tokio::process::Command;

use super::{create_private_dir, tree};

/// Plugin directory of NFS volumes within a pod's `volumes`.
pub(super) const PLUGIN: &str = "kubernetes.io~nfs";
/// Timeout of the `mount` command.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(120);

/// An NFS export and its mount options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Source {
    server: String,
    path: String,
    options: Vec<String>,
}

impl Source {
    pub(super) fn new(server: &str, path: &str, options: Vec<String>) -> Self {
        Self { server: server.to_owned(), path: path.to_owned(), options }
    }

    /// Returns the arguments for `mount`. Values from the pod must never be interpreted as command-line options.
    fn arguments(&self) -> Result<Vec<String>, String> {
        let Self { server, path, options } = self;
        if server.is_empty() || server.starts_with('-') || !path.starts_with('/') {
            return Err(format!("invalid NFS server {server:?} or path {path:?}"));
        }
        // IPv6 addresses need brackets.
        let server =
            if server.contains(':') && !server.starts_with('[') { format!("[{server}]") } else { server.clone() };
        let mut args = vec!["-t".to_owned(), "nfs".to_owned()];
        if !options.is_empty() {
            args.extend(["-o".to_owned(), options.join(",")]);
        }
        args.extend(["--".to_owned(), format!("{server}:{path}")]);
        Ok(args)
    }

    /// Mounts the export on `dir`, creating the directory if needed. Idempotent.
    pub(super) async fn mount(&self, dir: &Path) -> Result<(), String> {
        let args = self.arguments()?;
        let mount_point = dir.to_owned();
        // Do not access an existing mount: its server may be unreachable.
        let mounted = try_blocking(move || {
            if tree::is_mount(&mount_point) { Ok(true) } else { create_private_dir(&mount_point).map(|()| false) }
        })
        .await;
        if mounted.map_err(|error| corten_base::chain(&error))? {
            return Ok(());
        }
        let mut command = Command::new("mount");
        let output = command.args(args).arg(dir).env("LC_ALL", "C").kill_on_drop(true).output();
        let reason = match tokio::time::timeout(MOUNT_TIMEOUT, output).await {
            Ok(Ok(output)) if output.status.success() => return Ok(()),
            Ok(Ok(output)) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => {
                "this machine has no `mount` program".to_owned()
            }
            Ok(Err(error)) => format!("cannot run `mount`: {error}"),
            Err(_) => format!("no response from the server after {MOUNT_TIMEOUT:?}"),
        };
        let Self { server, path, .. } = self;
        let hint = if has_helper() { "" } else { " (this machine lacks mount.nfs: install nfs-common or nfs-utils)" };
        Err(format!("mount of {server}:{path} failed: {reason}{hint}"))
    }
}

fn has_helper() -> bool {
    ["/sbin/mount.nfs", "/usr/sbin/mount.nfs"].iter().any(|path| Path::new(path).exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_values_are_never_parsed_as_options() {
        let command_line = |server: &str, path: &str, options: &[&str]| {
            let options = options.iter().map(|&option| option.to_owned()).collect();
            Source::new(server, path, options).arguments().map(|args| args.join(" ")).ok()
        };
        assert_eq!(command_line("nas", "/export", &[]).as_deref(), Some("-t nfs -- nas:/export"));
        assert_eq!(command_line("nas", "/x", &["ro", "hard"]).as_deref(), Some("-t nfs -o ro,hard -- nas:/x"));
        assert_eq!(command_line("fd00::1", "/x", &[]).as_deref(), Some("-t nfs -- [fd00::1]:/x"));
        for (server, path) in [("-oexec", "/x"), ("", "/x"), ("nas", "x"), ("nas", "")] {
            assert_eq!(command_line(server, path, &[]), None, "{server} {path}");
        }
    }

    #[tokio::test]
    async fn missing_mount_helper_is_reported() {
        if !rustix::process::geteuid().is_root() {
            eprintln!("skipped: needs root");
            return;
        }
        if has_helper() {
            return;
        }
        let dir = tempfile::tempdir().expect("a directory");
        let source = Source::new("127.0.0.1", "/export", Vec::new());
        let why = source.mount(&dir.path().join("volume")).await.expect_err("there is no server");
        assert!(why.starts_with("mount of 127.0.0.1:/export failed: ") && why.contains("install nfs-common"), "{why}");
    }
}
