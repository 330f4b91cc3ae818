//! End-to-end tests of builds, the Docker API, the registry and compose, with the real clients. `cargo xtask docker`
//! runs them all.

mod build;
mod ci_builds;
mod cli;
mod common;
mod comparison;
mod compose_applications;
mod compose_behaviour;
mod compose_cluster;
mod compose_commands;
mod compose_comparison;
mod compose_files;
mod compose_socket;
mod examples;
mod images;
mod kubeconfigs;
mod networks;
mod recovery;
mod registry;
mod remote_builds;
mod server;
mod smoke;
mod socket;
