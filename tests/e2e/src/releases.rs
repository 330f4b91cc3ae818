//! The released builds, which `cargo xtask upgrade` makes from the Git history. Both call themselves 0.1.0.

use std::path::PathBuf;

use corten_testkit::Sandbox;

/// One server, with store format 1.
pub const FIRST: &str = "12b0b6e";
/// Several servers and workers, with store format 2.
pub const SECOND: &str = "35f9359";

/// Returns the binary of a release; `None` as [`Sandbox::new`] does.
#[must_use]
pub fn binary(commit: &str) -> Option<PathBuf> {
    Some(Sandbox::tool("CORTEN_RELEASES")?.join(commit).join("corten"))
}
