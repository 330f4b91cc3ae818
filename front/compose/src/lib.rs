//! Runs Compose files as cluster workloads.
//!
//! - `load` reads the files into one validated project.
//! - `translate` turns a project into Kubernetes objects. Pure.
//! - `object` reads these objects, and those in the cluster, through their types.
//! - `cluster` applies and watches objects.
//! - `commands` has the command line, one file per command.
//!
//! Architecture invariant: the cluster holds all state, so only the commands that deploy or build the files need them.

#[macro_use(say)]
extern crate corten_cli;

mod cluster;
mod commands;
mod images;
mod json;
mod load;
mod names;
mod object;
mod paths;
mod translate;

pub use commands::app::{Arguments as AppArguments, run as app};
pub use commands::deploy::{Arguments as DeployArguments, run as deploy};
pub use commands::{Arguments, Connection, DockerApi, Host, run};
pub use images::{Images, LocalImage, Registries};
pub use load::check::check_file;
