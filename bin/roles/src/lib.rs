//! The roles of a machine, [`ControlPlane`] and [`Node`]: each starts and connects its components.
//!
//! Architecture invariant: no feature is implemented here. A node reaches the control plane only through its
//! [`NodeConnection`].

mod control_plane;
mod dashboard;
mod datastore;
mod disk_reserve;
mod fallback;
#[cfg(test)]
mod formats;
mod history;
mod ingress;
mod node;
pub mod options;
mod revocation;
mod scheduling;
pub mod sockets;
mod transfer;

pub use control_plane::{ControlPlane, ControlPlaneConfig, FilesFor};
pub use datastore::CLUSTER_ID_FILE;
pub use node::{Node, NodeConfig, NodeConnection, OpeningNode};
pub use revocation::{REVOCATIONS_FILE, SaveCredentials, worker_revocations};
pub use transfer::transfer_layout;
