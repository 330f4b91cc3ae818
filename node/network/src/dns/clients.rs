//! The records of the pods that resolve names as Docker containers do: one file for each, named after its address.
//!
//! The server reads a file for each query, so it knows a pod from its first one, also after a restart. A server may be
//! older than the daemon that writes them, so the format can only gain fields.

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use corten_base::if_found;
use serde::{Deserialize, Serialize};

use crate::links::Namespace;

/// A pod with its own view of DNS.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Client {
    pub(crate) pod: String,
    pub(crate) namespace: String,
    pub(crate) networks: Vec<String>,
    /// The servers for other names, which are queried from the pod's network namespace.
    pub(crate) servers: Vec<IpAddr>,
    /// It may not use the node's servers.
    pub(crate) is_internal: bool,
    pub(crate) netns: Namespace,
}

impl Client {
    pub(super) fn open_netns(&self) -> Option<File> {
        self.netns.open_unchanged()
    }
}

/// The directory of the records.
pub(crate) struct Clients(PathBuf);

impl Clients {
    pub(crate) fn beside(control_socket: &Path) -> Self {
        Self(control_socket.with_extension("clients"))
    }

    pub(crate) fn get(&self, address: IpAddr) -> Option<Client> {
        serde_json::from_slice(&fs::read(self.0.join(address.to_string())).ok()?).ok()
    }

    pub(crate) fn set(&self, address: Ipv4Addr, client: &Client) -> io::Result<()> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        corten_base::write_atomic(&self.0.join(address.to_string()), &serde_json::to_vec(client)?[..], 0o600)
    }

    pub(crate) fn remove(&self, address: Ipv4Addr) -> io::Result<()> {
        if_found(fs::remove_file(self.0.join(address.to_string()))).map(drop)
    }

    pub(super) fn remove_all(&self) -> io::Result<()> {
        if_found(fs::remove_dir_all(&self.0)).map(drop)
    }
}
