//! Revocation of credentials by user name.
//!
//! A revocation gives a name a new random [`Generation`]. From then on, only credentials that carry it are valid, so
//! no decision compares times or needs a list of the issued certificates.
//!
//! Architecture invariant: lists are only merged, and the later record of a name wins. An older list, such as that of a
//! restored snapshot or a lagging server, cannot undo a revocation.

pub mod certificate;
mod connection;
mod list;
mod record;

pub use connection::{Connection, Revocable};
pub use list::{Revocations, Version};
pub use record::{Generation, List, Revocation};

/// The path of the kubelet API below which a node confirms a generation.
pub const NODE_PATH: &str = "/corten/revocations/";

/// The key in the `extra` of a service account that names the user who requested its token.
pub const REQUESTER_KEY: &str = "corten.dev/requester";

/// Returns the user name of a node.
#[must_use]
pub fn node_user(node: &str) -> String {
    format!("system:node:{node}")
}
