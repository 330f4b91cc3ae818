//! The built-in container runtime. Each pod runs under a shim that outlives this process.
//!
//! ```text
//! <run-dir>/pods/<uid>/                 pod.json (removing.json during removal), the shim's socket, exit files, and a
//!                                       record container-<id> for every container, which also claims its directory;
//!                                       ids-<first> if the pod has a user namespace; bundle-<id> while a container
//!                                       with hooks runs
//! <data-dir>/containers/<id>/           overlay upper and work directories of a container
//! ```
//! The shim sets up a container's namespaces, mounts and capabilities. This crate creates the cgroups, and starts the
//! shims and sends them requests. `Engine` has the semantics of CRI's runtime service. `oci` is a runc-compatible
//! runtime.

mod app_armor;
#[cfg(test)]
#[path = "../build/settings.rs"]
mod build_settings;
mod capabilities;
mod cdi;
mod cgroup;
mod connect;
mod devices;
mod disk_io;
mod engine;
mod freezer;
mod machine;
pub mod oci;
mod pod_cgroups;
mod process;
mod purge;
mod rootfs;
mod shim;
mod state_dirs;
mod types;
mod used_images;

pub use app_armor::default_app_armor_profile;
pub use capabilities::for_container as container_capabilities;
pub use cdi::CDI_DIRS;
pub use cgroup::{can_limit_memory, cgroup_root};
pub use connect::{connect, in_network_namespace};
pub use corten_shim::{
    ContainerOptions, ExecOptions, Executable, Limit, LogLimits, MASKED_PATHS, PodOptions, READ_ONLY_PATHS,
    SharedMemory, Tmpfs, WritableLayer, normalize,
};
pub use corten_spec::{
    AppArmor, ContainerSpec, ContainerState, Device, Event, ExecSpec, Exit, FileSystem, Identity, ImageFiles,
    Interface, MachineUsage, Mount, PodSpec, PodState, PodUsage, Propagation, Resources, Seccomp, Usage, User,
};
pub use engine::Engine;
pub use freezer::Freezer;
pub use pod_cgroups::{PodCgroups, move_to_auxiliary_cgroup, pod_of_process};
pub use purge::{purge, running_pods};
pub use rootfs::{BindMount, clone_root_of, in_root, mount_root};
pub use types::{EngineConfig, Error, ImageLayers, Result, Session};
pub use used_images::used_images;
