//! The options, the saved settings of a machine, and the configuration of the cluster.
//!
//! Architecture invariant: an option is declared only in `options/declarations.rs`. No other list of option names
//! decides how one behaves.
//!
//! Architecture invariant: the modules below are listed in dependency order. `cargo xtask tidy` checks this.

pub mod files;
pub mod formats;
pub mod identity;
pub mod network;
pub mod paths;

pub mod options;

pub mod cluster;
pub mod settings;

mod configuration;

pub mod registries;

pub use configuration::Configuration;
pub use options::{Options, Values};
pub use settings::Settings;
