//! `cargo xtask tidy`: checks the layering of the crates and of their modules, and their test targets.

mod client;
mod crates;
mod modules;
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
    }
    ensure!(violations.is_empty(), "the workspace is not tidy:\n  {}", violations.join("\n  "));
    Ok(())
}
