//! The agent's image service: the node's own store, its peers and the cluster's registry.

mod cluster;
pub mod holder;
mod local;
mod peers;
pub mod queries;

pub use cluster::ClusterImages;
pub use local::{Images, LoadRegistries, store_call};
pub use peers::Peers;
