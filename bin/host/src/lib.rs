//! The cluster process, and the commands that work on this machine: its options, checks, files and systemd units.
//!
//! Architecture invariant: no Kubernetes logic here. `cluster` starts the roles of corten-roles.
//!
//! The modules below are listed in dependency order.

#[macro_use(say)]
extern crate corten_cli;

mod address;
mod allocator;
mod cluster_files;
mod control;
mod descriptors;
mod docker_link;
mod known_servers;
mod kubeconfig;
mod listeners;
mod logging;
mod mounts;
mod network_namespace;
mod orphans;
mod report;
mod signals;
mod systemd;

mod checks;
mod instance;
mod layers;
mod other_servers;
mod preflight;

mod cluster;
mod machine;
mod remove;

mod daemon;

mod commands;

mod invocation;

pub use commands::Command;
pub use invocation::run_as_other_program;
pub use machine::ThisMachine;
