//! CNI plugin that connects the pods of an external runtime to the node's network.
//!
//! A CRI runtime creates each pod's network namespace and calls a CNI plugin to connect it. The corten binary acts as
//! that plugin: it asks the running daemon to attach the pod, exactly as for the built-in runtime. Services, DNS and
//! host ports therefore work the same with any runtime, and the runtime learns the pod IP. Attaching after sandbox
//! creation is not an option, because runtimes create no sandbox without a plugin.

mod plugin;
mod server;

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use corten_base::{Program, if_found};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::info::CniDirs;

pub use plugin::plugin;
pub use server::serve;

/// The program that runs [`plugin`]. Its name is also the type of the plugin.
pub const PLUGIN: Program = Program::attached("corten-cni");
/// Configuration file name. Runtimes use the first file in alphabetical order.
const CONFLIST: &str = "00-corten.conflist";
/// Plugin that runtimes additionally need for a pod's `lo`.
const LOOPBACK: &str = "loopback";
/// CNI version supported by all containerd releases.
const VERSION: &str = "0.4.0";

/// Request from the plugin to the daemon.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Request {
    Attach { pod: String, netns: PathBuf },
    Detach { pod: String },
}

/// The daemon's response: pod IPs or an error message.
type Reply = Result<Vec<std::net::IpAddr>, String>;

/// Returns the daemon socket in the installed CNI configuration, if there is one.
fn installed_socket(dirs: &CniDirs) -> Option<PathBuf> {
    let settings = fs::read(dirs.conf_dir.join(CONFLIST)).ok()?;
    let settings: Value = serde_json::from_slice(&settings).ok()?;
    settings["plugins"][0]["socket"].as_str().map(PathBuf::from)
}

/// Installs the plugin and its configuration. `socket` is where the daemon listens.
pub(crate) fn install(dirs: &CniDirs, program: &Path, socket: &Path) -> io::Result<()> {
    if let Some(other) = installed_socket(dirs).filter(|other| other != socket)
        && UnixStream::connect(&other).is_ok()
    {
        // A runtime has a single network for all pods.
        let why = format!("this runtime is already used by another cluster, which listens at {}", other.display());
        return Err(io::Error::new(ErrorKind::AddrInUse, why));
    }
    let named = |path: &Path, error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    for dir in [&dirs.bin_dir, &dirs.conf_dir] {
        fs::create_dir_all(dir).map_err(|error| named(dir, error))?;
    }
    let install_file = |path: PathBuf, create: &dyn Fn(&Path) -> io::Result<()>| {
        // Use a temporary name that runtimes ignore, so that they never see a partial file.
        corten_base::replace_via(&path.with_extension("corten-tmp"), &path, create).map_err(|error| named(&path, error))
    };
    install_file(dirs.bin_dir.join(PLUGIN.name), &|path| symlink(program, path))?;
    let settings =
        json!({"cniVersion": VERSION, "name": "corten", "plugins": [{"type": PLUGIN.name, "socket": socket}]});
    install_file(dirs.conf_dir.join(CONFLIST), &|path| fs::write(path, settings.to_string()))?;
    if !dirs.bin_dir.join(LOOPBACK).exists() {
        tracing::warn!(
            "there is no CNI plugin {LOOPBACK:?} in {}, which most container runtimes need: install it, on Debian by \
             containernetworking-plugins",
            dirs.bin_dir.display()
        );
    }
    Ok(())
}

/// Removes the files that [`install`] created for this socket, if they exist.
pub(crate) fn uninstall(dirs: &CniDirs, socket: &Path) -> io::Result<()> {
    if installed_socket(dirs).is_some_and(|other| other != socket) {
        return Ok(());
    }
    for path in [dirs.conf_dir.join(CONFLIST), dirs.bin_dir.join(PLUGIN.name)] {
        if_found(fs::remove_file(path))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn install_and_uninstall_are_idempotent() {
        let dir = tempfile::tempdir().expect("a directory");
        let dirs = CniDirs { bin_dir: dir.path().join("bin"), conf_dir: dir.path().join("net.d") };
        for _ in 0..2 {
            install(&dirs, Path::new("/usr/bin/corten"), Path::new("/run/corten/cni.sock")).expect("installed");
        }
        assert_eq!(fs::read_link(dirs.bin_dir.join(PLUGIN.name)).expect("a link"), Path::new("/usr/bin/corten"));
        let settings = fs::read_to_string(dirs.conf_dir.join(CONFLIST)).expect("settings");
        assert!(settings.contains(r#""socket":"/run/corten/cni.sock""#), "{settings}");
        for _ in 0..2 {
            uninstall(&dirs, Path::new("/run/corten/cni.sock")).expect("removed");
        }
        assert!([&dirs.bin_dir, &dirs.conf_dir].iter().all(|dir| fs::read_dir(dir).expect("left").count() == 0));
    }

    #[test]
    fn another_cluster_keeps_its_network() {
        let dir = tempfile::tempdir().expect("a directory");
        let dirs = CniDirs { bin_dir: dir.path().join("bin"), conf_dir: dir.path().join("net.d") };
        let (first, second) = (dir.path().join("1.sock"), dir.path().join("2.sock"));
        let install = |socket: &Path| install(&dirs, Path::new("/usr/bin/corten"), socket);
        let listener = std::os::unix::net::UnixListener::bind(&first).expect("a socket");
        install(&first).expect("installed");
        let why = install(&second).expect_err("the first one runs").to_string();
        assert!(why.contains("1.sock"), "{why}");
        uninstall(&dirs, &second).expect("nothing to remove");
        assert_eq!(installed_socket(&dirs), Some(first));
        drop(listener);
        install(&second).expect("the first one is gone");
        assert_eq!(installed_socket(&dirs), Some(second));
    }
}
