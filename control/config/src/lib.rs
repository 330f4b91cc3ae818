//! The options, the saved settings of a machine, and the configuration of the cluster.
//!
//! Architecture invariant: an option is declared only in `options/declarations.rs`. No other list of option names
//! decides how one behaves.
//!
//! Architecture invariant: this crate knows no component. `corten-roles` converts the options to their settings.

pub mod cluster;
mod configuration;
pub mod files;
pub mod formats;
pub mod identity;
mod live;
pub mod network;
mod node_options;
pub mod options;
pub mod paths;
pub mod settings;

pub use configuration::Configuration;
pub use live::{LiveConfig, Phase, not_applied};
pub use node_options::NodeOptions;
pub use options::{Options, Values};
pub use settings::Settings;
