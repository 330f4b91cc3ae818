//! The state of an attached copy that the kernel does not keep. Its file is written before the step that it describes.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};

use corten_api::replication::Endpoint;
use corten_base::if_found;
use serde::{Deserialize, Serialize};

use crate::identity::Identity;

/// The port of a relay is this plus the number of its device.
const FIRST_PORT: u16 = 7700;
/// The most copies on one node.
pub(crate) const MAX_MINORS: u16 = 256;
const EXTENSION: &str = "json";

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Attachment {
    /// The name of the copy's file.
    pub(crate) file: String,
    pub(crate) minor: u16,
    pub(crate) identity: Identity,
    /// Whether the device may be mounted, and its users have not been killed since.
    pub(crate) has_writers: bool,
    pub(crate) link: Option<Attempt>,
}

/// An attempt to connect.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Attempt {
    pub(crate) peer: Endpoint,
    /// On loopback: where DRBD listens, and where it connects to.
    pub(crate) addresses: [SocketAddrV4; 2],
    pub(crate) pid: Option<u32>,
}

impl Attachment {
    pub(crate) fn load(dir: &Path, volume: &str) -> io::Result<Option<Self>> {
        if_found(std::fs::read(path(dir, volume)))?.map(|bytes| Ok(serde_json::from_slice(&bytes)?)).transpose()
    }

    pub(crate) fn save(&self, dir: &Path, volume: &str) -> io::Result<()> {
        corten_base::write_atomic(&path(dir, volume), &serde_json::to_vec(self)?[..], 0o600)
    }

    pub(crate) fn remove(dir: &Path, volume: &str) -> io::Result<()> {
        std::fs::remove_file(path(dir, volume))
    }

    /// `address` is that of the node in the pod network.
    pub(crate) fn endpoint(&self, address: Ipv4Addr) -> Endpoint {
        let certificate = self.identity.certificate.clone();
        Endpoint { address: SocketAddrV4::new(address, FIRST_PORT + self.minor), certificate }
    }
}

/// Returns the names of the volumes that have a file.
pub(crate) fn volumes(dir: &Path) -> Vec<String> {
    let paths = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let files = paths.filter(|path| path.extension().is_some_and(|extension| extension == EXTENSION));
    files.filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned())).collect()
}

fn path(dir: &Path, volume: &str) -> PathBuf {
    dir.join(format!("{volume}.{EXTENSION}"))
}
