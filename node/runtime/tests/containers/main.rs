//! Tests that run real containers of the testbox image. They need root and `cargo xtask testbox`, and are skipped with
//! a message otherwise.

mod app_armor;
mod basics;
mod bundles;
mod confinement;
mod host;
mod image_volumes;
mod limits;
mod mounts;
mod pid_space;
mod place;
mod recovery;
mod settings;
mod streams;
mod system_calls;
mod trouble;
mod unresponsive;
mod users;
