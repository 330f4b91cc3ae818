//! The text files of a release, which are the same for every architecture.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::{dependencies, notices, sbom};
use crate::dashboard;
use crate::run::{output, root, step, write};

/// The licence notices of the programs' dependencies.
pub(super) const NOTICES: &str = "third-party-licenses.md";
/// The CycloneDX bill of materials.
pub(super) const SBOM: &str = "sbom.cdx.json";

/// A directory with the manual, [`NOTICES`] and [`SBOM`].
pub(super) struct Documents(pub(super) PathBuf);

impl Documents {
    /// Writes them to a new directory.
    pub(super) fn generate(directory: &Path) -> Result<Self> {
        step("collect the manual, the licences and the bill of materials");
        fs::create_dir(directory)?;
        let manual = ["README.md", "CHANGELOG.md", "SECURITY.md", "LICENSE", "docs"];
        output(Command::new("cp").arg("-r").args(manual).arg(directory).current_dir(root()))?;
        let crates = dependencies::crates()?;
        let web =
            fs::read_to_string(dashboard::dist()?.join("licenses.md")).context("the dashboard has no licenses.md")?;
        write(&directory.join(NOTICES), notices::collect(&crates, &web)?, 0o644)?;
        let lock = serde_json::from_slice(&fs::read(dashboard::web().join("package-lock.json"))?)?;
        write(&directory.join(SBOM), format!("{:#}\n", sbom::render(&crates, &lock)), 0o644)?;
        Ok(Self(directory.to_owned()))
    }

    pub(super) fn copy_to(&self, directory: &Path) -> Result<()> {
        fs::create_dir_all(directory)?;
        output(Command::new("cp").arg("-rT").arg(&self.0).arg(directory)).map(drop)
    }
}
