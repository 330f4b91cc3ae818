//! Hollow nodes: the real node agent on simulated machines.
//!
//! A [`Machine`]'s containers, images and network links are in-memory maps. They outlive the agent, so a restarted
//! agent finds the previous state. Tests use a few machines with injected faults; [`Fleet`] runs thousands in one
//! process.

mod fleet;
mod images;
mod machine;
mod network;
mod runtime;

pub use corten_agent::Manifests;
pub use corten_agent::ports::PodState;
pub use fleet::{Fleet, FleetConfig, LABEL};
pub use images::FakeImages;
pub use machine::{Machine, Options};
pub use network::FakeNetwork;
pub use runtime::FakeRuntime;
