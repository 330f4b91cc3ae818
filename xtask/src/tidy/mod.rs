//! `cargo xtask tidy`: checks the layering of the crates and of their modules, their test targets, and that
//! the product has no second copy of a shared mechanism.

mod client;
mod crates;
mod modules;
mod strings;
mod test_targets;
mod tokens;

use anyhow::{Result, ensure};

use crate::metadata::packages;
use crate::run::step;

/// Fails if a crate or module depends on one that it may not use, or if the tests would not be built as intended.
pub(crate) fn check() -> Result<()> {
    step("tidy");
    let packages = packages()?;
    let mut violations = crates::violations(&packages);
    violations.extend(client::violations(&packages));
    violations.extend(test_targets::violations(&packages)?);
    for target in packages.iter().flat_map(|package| &package.targets) {
        let mut files = target.files()?;
        files.retain(|file| !file.is_test);
        violations.extend(modules::violation(&files));
        violations.extend(files.iter().flat_map(strings::violations));
    }
    ensure!(violations.is_empty(), "the workspace is not tidy:\n  {}", violations.join("\n  "));
    Ok(())
}
