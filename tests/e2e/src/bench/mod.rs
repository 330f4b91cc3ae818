//! Speed and memory benchmarks, which produce the figures in benches/README.md.

mod api;
mod dashboard;
mod docker;
mod extensions;
mod figures;
mod first_light;
mod ingress;
mod load;
mod machine;
mod network;
mod node;
mod oci;
mod runtime;
mod scheduler;
mod store;
mod traffic;
mod watch;
mod workloads;

pub use api::api;
pub use dashboard::{DashboardArgs, dashboard};
pub use docker::docker;
pub use extensions::{ExtensionsArgs, extensions};
pub use first_light::first_light;
pub use ingress::ingress;
pub use load::Protocol;
pub use network::network;
pub use node::node;
pub use oci::{LifecycleArgs, lifecycles};
pub use runtime::runtime;
pub use scheduler::scheduler;
pub use store::{StoreArgs, store};
pub use workloads::workloads;
