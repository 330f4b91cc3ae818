//! End-to-end tests of builds, the Docker API, the registry and compose, with the real clients. `cargo xtask docker`
//! runs them all; `cargo xtask test` runs the module `smoke`.

mod build;
mod common;
mod compose_cluster;
mod compose_files;
mod examples;
mod networks;
mod registry;
mod smoke;
