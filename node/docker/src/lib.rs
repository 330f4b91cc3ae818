//! The Docker Engine API and the BuildKit endpoints, on the node's runtime, image store and network.
//!
//! ```text
//! <data-dir>/containers/<id>/   record, writable layer, log, hosts, hostname and resolv.conf of a container
//! <data-dir>/volumes/<name>/    record and files of a volume
//! <data-dir>/networks/          network definitions
//! <data-dir>/build/             build cache
//! ```
//!
//! Spec: Docker Engine API 1.51. Architecture invariant: nothing is opened before the first request, unless containers
//! exist.
//!
//! The modules below are listed in dependency order.

// Shared types.
mod config;
mod error;
mod ids;

mod api_socket;
mod records;
mod time;

mod filters;

mod http;

mod events;

// One service per resource, each with its endpoints.
mod images;
mod networks;
mod volumes;

mod build;
mod containers;

// All services together, and the endpoints that span them.
mod daemon;

mod system;

mod router;

mod server;

pub use api_socket::{DEFAULT_SOCKET, is_socket_of};
pub use build::in_pod::BuildPod;
pub use config::{Config, LocalPods};
pub use corten_build::Confinement;
pub use server::Server;
