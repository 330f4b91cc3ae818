//! Clusters for tests.
//!
//! - [`Cluster`]: API server, controllers and scheduler in this process, with an in-memory store, hollow nodes and
//!   virtual time. A test takes milliseconds.
//! - [`ControlPlane`]: the same components, to be started and stopped individually.
//! - [`Machine`]: a node of such a cluster that runs the real node agent with a fake runtime, images and network.
//! - [`Sandbox`]: the real binary with real containers, in an isolated network namespace. All its resources carry its
//!   name and are removed on drop, or swept later if that fails.
//! - [`DevicePlugin`]: a device plugin for either kind of node.

mod cluster;
mod control_plane;
mod device_plugin;
mod hollow;
mod link;
mod machine;
mod program;
mod sandbox;

pub use cluster::Cluster;
pub use control_plane::ControlPlane;
pub use corten_client::Informers;
pub use corten_hollow::{FakeImages, FakeNetwork, FakeRuntime};
pub use device_plugin::DevicePlugin;
pub use link::{Link, LinkFaults};
pub use machine::Machine;
pub use program::{Output, Program};
pub use sandbox::{Background, Capture, Lan, Sandbox, eventually, sweep, url_host};
