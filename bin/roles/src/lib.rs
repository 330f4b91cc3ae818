//! The roles of a machine, [`ControlPlane`] and [`Node`]: each starts and connects its components.
//!
//! Architecture invariant: no Kubernetes logic here, and neither role refers to the other. A node reaches the control
//! plane only through its [`NodeConnection`].

mod alerts;
mod backup;
mod backup_schedule;
mod builds;
mod config;
mod control_plane;
mod dashboard;
mod datastore;
mod dialer;
mod disk_reserve;
mod election;
mod fallback;
mod fence;
mod health;
mod history;
mod image_copies;
pub mod image_users;
mod ingress;
mod json_lines;
mod maintenance;
pub mod members;
mod node;
mod records;
mod registry;
mod repositories;
mod revocation;
mod scheduling;
pub mod sockets;
mod transfer;
mod turns;
mod why;

pub use alerts::reset_alerts;
pub use config::LiveConfig;
pub use config::worker::follow as follow_cluster_options;
pub use control_plane::{ClusterFiles, ControlPlane, ControlPlaneConfig, FilesFor};
pub use datastore::{CLUSTER_ID_FILE, SECRETS_PREFIX};
pub use health::Health;
pub use maintenance::{Follower, RELEASE_FILES};
pub use node::servers::{api_servers, server_address};
pub use node::{Node, NodeConfig, NodeConnection, OpeningNode};
pub use revocation::{REVOCATIONS_FILE, worker_revocations};
pub use transfer::transfer_layout;
