//! Clusters for tests.
//!
//! - [`Cluster`]: API server, controllers and scheduler in this process, with an in-memory store, hollow nodes and
//!   virtual time. A test takes milliseconds.
//! - [`ControlPlane`]: the same components, to be started and stopped individually.
//! - [`Machine`]: a node of such a cluster that runs the real node agent with a fake runtime, images and network.
//! - [`Sandbox`]: the real binary with real containers, in an isolated network namespace. All its resources carry its
//!   name and are removed on drop, or swept later if that fails.
//! - [`DevicePlugin`]: a device plugin for either kind of node.

#[cfg(feature = "in-process")]
mod cluster;
#[cfg(feature = "in-process")]
mod control_plane;
mod device_plugin;
#[cfg(feature = "in-process")]
mod hollow;
#[cfg(feature = "in-process")]
mod link;
#[cfg(feature = "in-process")]
mod machine;
mod program;
mod sandbox;

#[cfg(feature = "in-process")]
pub use cluster::Cluster;
#[cfg(feature = "in-process")]
pub use control_plane::ControlPlane;
#[cfg(feature = "in-process")]
pub use corten_client::Informers;
#[cfg(feature = "in-process")]
pub use corten_hollow::{FakeImages, FakeNetwork, FakeRuntime};
pub use device_plugin::DevicePlugin;
#[cfg(feature = "in-process")]
pub use link::{Link, LinkFaults};
#[cfg(feature = "in-process")]
pub use machine::Machine;
pub use program::{Output, Program};
pub use sandbox::{Background, Capture, Lan, Sandbox, eventually, sweep, url_host};
