//! The record of the network that a node must not leave.

use std::net::IpAddr;
use std::path::Path;

use corten_config::{Settings, files};
use serde::{Deserialize, Serialize};

pub(crate) const PIN_FILE: &str = "node-address.json";
const VERSION: u32 = 1;

/// A node IP and where it was last seen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pin {
    version: u32,
    pub(super) address: IpAddr,
    /// `None` until a node of this release has run with the address.
    pub(super) interface: Option<String>,
}

impl Pin {
    pub(super) fn new(address: IpAddr, interface: Option<String>) -> Self {
        Self { version: VERSION, address, interface }
    }

    /// Returns the pin of a start; `None` for a single machine whose address was detected.
    pub(super) fn of(settings: &Settings) -> Option<Self> {
        let address = settings.node.ip;
        let is_implied = settings.node.is_worker() || settings.sources.given().0.contains_key("node-ip");
        let bytes = std::fs::read(settings.paths.data_dir.join(PIN_FILE)).unwrap_or_default();
        match serde_json::from_slice::<Self>(&bytes) {
            Ok(pin) if pin.version <= VERSION && pin.address == address => Some(pin),
            saved => (saved.is_ok() || is_implied).then(|| Self::new(address, None)),
        }
    }

    /// A node must run on a full disk too, so a failure is only logged. Blocks.
    pub(super) fn save(&self, data_dir: &Path) {
        if let Err(error) =
            files::replace(&data_dir.join(PIN_FILE), serde_json::json!(self).to_string().as_bytes(), 0o644)
        {
            tracing::warn!(error = format!("{error:#}"), "cannot record the node's interface");
        }
    }
}
