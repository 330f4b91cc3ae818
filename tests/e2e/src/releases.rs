//! The released builds, which `cargo xtask upgrade` makes from the Git history.

use std::path::PathBuf;

use corten_testkit::Sandbox;

/// 0.1.0: one server, with store format 1.
pub const FIRST: &str = "12b0b6e";
/// Also 0.1.0: several servers and workers, with store format 2.
pub const SECOND: &str = "35f9359";
/// 0.2.0, with cluster version 3. It is the first with `corten upgrade` and `corten backup`.
pub const THIRD: &str = "d2c7a973";

/// Returns the binary of a release; `None` as [`Sandbox::new`] does.
#[must_use]
pub fn binary(commit: &str) -> Option<PathBuf> {
    Some(Sandbox::tool("CORTEN_RELEASES")?.join(commit).join("corten"))
}
