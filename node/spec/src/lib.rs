//! Pod and container types shared by the agent, the runtime and the shim.
//!
//! Where these layers need different data, a type has a parameter: [`Mount`] for the source of an image volume, and the
//! state types for timestamps.

mod container;
mod extensions;
mod hint;
mod mount;
mod pod;
mod resources;
mod security;
mod state;
#[cfg(test)]
mod tests;
mod usage;

pub use container::{ContainerSpec, Device, ExecSpec};
pub use extensions::{ContainerExtensions, PodExtensions};
pub use hint::Hint;
pub use mount::{ImageFiles, Mount, Propagation};
pub use pod::PodSpec;
pub use resources::Resources;
pub use security::{AppArmor, Identity, Seccomp, User};
pub use state::{ContainerState, Event, Exit, PodState, UnixNanos};
pub use usage::{DiskIo, FileSystem, Interface, MachineUsage, PodUsage, Usage};
