//! Stages, selects and installs a release beside the installed binary.
//!
//! Architecture invariant: the installed binary is unchanged until the upgrade is finalized, and is then replaced by one
//! rename. So every interruption leaves a binary that starts.

mod check;
mod download;
mod installation;
mod package;
mod selection;
mod stage;

pub use check::{Needs, VERSION, verify};
pub use download::save_download;
pub use installation::Installation;
pub use selection::{Phase, Selection};
