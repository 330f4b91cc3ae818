//! Tests that run real containers of the testbox image. They need root and `cargo xtask testbox`, and are skipped with
//! a message otherwise.

mod app_armor;
mod basics;
mod bundles;
mod cdi;
mod confinement;
mod failures;
mod fixture;
mod host;
mod image_volumes;
mod layers;
mod limits;
mod mounts;
mod pid_namespace;
mod recovery;
mod seccomp;
mod streams;
mod sysctls;
mod unresponsive;
mod user_namespace;
