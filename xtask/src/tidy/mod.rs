//! `cargo xtask tidy`: checks the layering of the crates, that of the modules in some of them, and their
//! test targets.

mod client;
mod crates;
mod modules;
mod test_targets;
mod tokens;

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::metadata::{packages, rust_files};
use crate::run::step;

/// The crates whose top-level modules are layered.
const LAYERED_CRATES: &[&str] = &[
    "corten-agent",
    "corten-apiserver",
    "corten-config",
    "corten-docker",
    "corten-host",
    "corten-image",
    "corten-store",
];

/// Fails if a crate or module depends on one that it may not use, or if the tests would not be built as intended.
pub(crate) fn check() -> Result<()> {
    step("tidy");
    let packages = packages()?;
    let mut violations = crates::violations(&packages);
    violations.extend(client::violations(&packages));
    violations.extend(test_targets::violations(&packages)?);
    for name in LAYERED_CRATES {
        let layered = packages.iter().find(|package| package.name == *name);
        let layered = layered.with_context(|| format!("{name} is not in the workspace"))?;
        violations.extend(module_violations(&layered.directory.join("src"))?);
    }
    ensure!(violations.is_empty(), "the workspace is not tidy:\n  {}", violations.join("\n  "));
    Ok(())
}

fn module_violations(src: &Path) -> Result<Vec<String>> {
    let read = |file: &Path| fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()));
    let lib = src.join("lib.rs");
    let layers = modules::Layers::parse(&read(&lib)?);
    let mut violations = Vec::new();
    for file in rust_files(src)?.into_iter().filter(|file| *file != lib) {
        let source = read(&file)?;
        let forbidden = layers.forbidden_references(file.strip_prefix(src)?, &source);
        violations.extend(forbidden.iter().map(|name| {
            format!("{} may not use crate::{name}, which is not a module in an earlier group of lib.rs", file.display())
        }));
    }
    Ok(violations)
}
