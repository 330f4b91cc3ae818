//! The two signed releases of the installation test: the one that is installed, and one to upgrade to.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use corten_release::{Artifact, CHECKSUMS, MANIFEST, Manifest, SIGNATURE, Server};

use super::guest::Guest;
use crate::architecture::Architecture;
use crate::dist;
use crate::run::{run, target};

#[derive(Clone, Copy)]
pub(super) enum Release {
    First,
    /// Differs in one byte at the end of its binary.
    Next,
}

/// Makes both from the release in a directory, or else from a new build, and signs them with a new key.
pub(super) fn build(architecture: Architecture, given: Option<&str>) -> Result<()> {
    dist::generate_key(&private_key())?;
    match given {
        Some(directory) => Release::First.sign(&["--merge", directory]),
        None if architecture == Architecture::host()? => Release::First.sign(&["--native", "--no-pgo"]),
        None => Release::First.sign(&[&format!("--target={architecture}")]),
    }?;
    let (server, unpacked) = (Release::First.server(architecture)?, tempfile::tempdir_in(target())?);
    let archive = Release::First.directory().join(&server.archive.name);
    run(Command::new("tar").args(["--strip-components=1", "-xf"]).arg(archive).arg("-C").arg(unpacked.path()))?;
    let binary = unpacked.path().join("corten");
    File::options().append(true).open(&binary)?.write_all(b"\n")?;
    Release::Next.sign(&[&format!("--target={architecture}={}", binary.display()), "--glibc", &server.glibc])
}

pub(super) fn check(directory: &str) -> Result<()> {
    ensure!(Path::new(directory).join(MANIFEST).exists(), "{directory} is not a release: it has no {MANIFEST}");
    Ok(())
}

pub(super) fn public_key() -> PathBuf {
    private_key().with_extension("pub")
}

fn private_key() -> PathBuf {
    target().join("vm/release.key")
}

impl Release {
    pub(super) fn server(self, architecture: Architecture) -> Result<Server> {
        let manifest: Manifest = serde_json::from_slice(&fs::read(self.directory().join(MANIFEST))?)?;
        Ok(manifest.server(&architecture.to_string())?.clone())
    }

    /// Copies the files that every installation needs, and the selected packages, to a directory of the guest.
    pub(super) fn upload(self, guest: &Guest, to: &str, select: fn(Server) -> Vec<Option<Artifact>>) -> Result<()> {
        let packages: Option<Vec<_>> = select(self.server(guest.system.architecture)?).into_iter().collect();
        let packages = packages.context("the release lacks a package")?;
        let mut names =
            ["install.sh", CHECKSUMS, SIGNATURE, MANIFEST].into_iter().chain(packages.iter().map(|it| &*it.name));
        names.try_for_each(|name| guest.upload(&self.directory().join(name), &format!("{to}/{name}")))
    }

    fn sign(self, arguments: &[&str]) -> Result<()> {
        let (key, out) =
            (format!("--key={}", private_key().display()), format!("--out={}", self.directory().display()));
        dist::run(&[arguments, &[&key, &out]].concat())
    }

    fn directory(self) -> PathBuf {
        target().join(match self {
            Self::First => "vm/release",
            Self::Next => "vm/next-release",
        })
    }
}
