//! Builds releases of a stand-in program, and installs them.

mod assembly;
mod installation;
mod machine;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use tempfile::TempDir;

use super::documents::{Documents, NOTICES, SBOM};
use super::generate_key;
use super::options::Options;
use crate::architecture::Architecture;
use crate::run::{output, root, write};

/// A directory with the keys `ours` and `theirs`, and their public keys in `ours.pub` and `theirs.pub`.
struct Publisher(TempDir);

impl Publisher {
    fn new() -> Self {
        let publisher = Self(tempfile::tempdir().unwrap());
        for name in ["ours", "theirs"] {
            generate_key(&publisher.path(name)).unwrap();
        }
        publisher
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Compiles the stand-in, and returns the options that package it.
    fn program(&self, version: &str) -> String {
        let program = self.path(&format!("corten-{version}"));
        let mut gcc = Command::new("gcc");
        gcc.arg(format!("-DVERSION=\"{version}\"")).arg(root().join("xtask/src/dist/tests/stand-in.c"));
        output(gcc.arg("-o").arg(&program)).unwrap();
        let glibc = output(Command::new("getconf").arg("GNU_LIBC_VERSION")).unwrap();
        format!("--target {}={} --{}", Architecture::host().unwrap(), program.display(), glibc.trim())
    }

    /// Builds a signed release in the directory that has the name of its version.
    fn release(&self, version: &str) {
        self.dist(&format!("{} --key ./ours --out ./{version}", self.program(version))).unwrap();
    }

    /// Runs `cargo xtask dist` with small documents. `./` stands for this directory.
    fn dist(&self, line: &str) -> Result<()> {
        let line = line.replace("./", &self.path("").display().to_string());
        super::build(&Options::parse(&Vec::from_iter(line.split(' ')))?, |directory: &Path| {
            [NOTICES, SBOM].into_iter().try_for_each(|name| write(&directory.join(name), name, 0o644))?;
            Ok(Documents(directory.to_owned()))
        })
    }

    fn sh(&self, script: &str) -> String {
        output(Command::new("sh").args(["-ec", script]).current_dir(self.path(""))).unwrap()
    }
}
