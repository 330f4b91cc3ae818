//! The roles of a machine, [`ControlPlane`] and [`Node`]: each starts and connects its components.
//!
//! Architecture invariant: no Kubernetes logic here, and neither role refers to the other. A node reaches the control
//! plane only through its [`NodeConnection`].

mod control_plane;
mod dialer;
mod node;
mod registry;
pub mod sockets;

pub use control_plane::{ControlPlane, ControlPlaneConfig};
pub use node::resolver::{HOST_RESOLV_CONF, dns_process};
pub use node::{BuiltinRuntime, DockerConfig, Node, NodeConfig, NodeConnection, OpeningNode, RuntimeConfig};
