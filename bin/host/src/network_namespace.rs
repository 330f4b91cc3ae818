//! Identifies, claims and enters network namespaces.

use std::fs::File;
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixListener};

use anyhow::{Context, anyhow};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

const CURRENT_PATH: &str = "/proc/self/ns/net";

/// Name of the abstract socket that marks a namespace as used by a cluster.
const CLAIM_SOCKET: &str = "corten";

/// Claims the current network namespace until the listener is dropped, because the links and rules of two clusters
/// would conflict. Abstract socket names are per namespace and are released when the process exits.
pub(crate) fn claim() -> anyhow::Result<UnixListener> {
    let name = SocketAddr::from_abstract_name(CLAIM_SOCKET).context("invalid abstract socket name")?;
    UnixListener::bind_addr(&name).map_err(|error| match error.kind() {
        ErrorKind::AddrInUse => {
            anyhow!("another cluster runs in this network namespace: stop it first (`corten down`)")
        }
        _ => anyhow!("cannot claim this network namespace: {error}"),
    })
}

/// Returns the inode number of the current network namespace.
pub(crate) fn current_id() -> anyhow::Result<u64> {
    std::fs::metadata(CURRENT_PATH).map(|meta| meta.ino()).with_context(|| format!("cannot read {CURRENT_PATH}"))
}

/// Opens another process's network namespace. The descriptor stays valid after that process exits.
pub(crate) fn open(pid: i32) -> anyhow::Result<File> {
    let path = format!("/proc/{pid}/ns/net");
    File::open(&path).with_context(|| format!("cannot open {path}"))
}

/// Moves the calling thread into the namespace. Threads that it spawns later inherit it.
pub(crate) fn enter(namespace: &File) -> anyhow::Result<()> {
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
        .context("cannot enter the cluster's network namespace")
}
