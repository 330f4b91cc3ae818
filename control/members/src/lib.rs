//! The servers of a cluster: their replication, the routes that add and remove them, and the fence against old epochs.

mod fence;
mod replication;
mod routes;

pub use fence::Fence;
pub use replication::{peer_config, replicate};
pub use routes::{JoinRequest, JoinResponse, ReadFiles, serve};
