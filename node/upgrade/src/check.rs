//! Decides whether this machine can use a release.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, ensure};
use corten_release::{Artifact, Content, Keys, Manifest, PackageFormat, Signed};
use rustix::fs::{Access, StatVfsMountFlags};

use crate::{Installation, package};

/// The version of this program.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The space that an upgrade leaves free, so that it does not stop the store.
const RESERVE_BYTES: u64 = 64 << 20;

/// The part of a release that this machine uses.
#[derive(Clone, Debug)]
pub struct Needs {
    pub(crate) version: String,
    pub(crate) binary: Content,
    pub(crate) archive: Artifact,
    pub(crate) package: Option<(PackageFormat, Artifact)>,
}

impl Needs {
    /// Returns the files to download.
    pub fn files(&self) -> impl Iterator<Item = &Artifact> {
        [&self.archive].into_iter().chain(self.package.as_ref().map(|(_, artifact)| artifact))
    }

    fn download_bytes(&self) -> u64 {
        self.files().map(|file| file.content.size).fold(0, u64::saturating_add)
    }
}

/// Returns the manifest of a release that one of the keys in the file has signed.
pub fn verify(release: &Signed, key_file: &Path) -> anyhow::Result<Manifest> {
    let path = key_file.display();
    let pem = fs::read(key_file).with_context(|| format!("save the publisher's public key as {path}"))?;
    let keys = Keys::parse(&pem).with_context(|| format!("cannot use {path}"))?;
    release.verify(&keys).with_context(|| format!("the release does not verify with {path}"))
}

impl Installation {
    /// Checks the version, the system and the free space. A server also keeps the files in `cache`.
    pub async fn check(&self, manifest: &Manifest, cache: Option<&Path>) -> anyhow::Result<Needs> {
        let needs = self.needs(manifest).await?;
        corten_release::check_step(VERSION, &manifest.version)?;
        check_glibc(&manifest.server(std::env::consts::ARCH)?.glibc).await?;
        if *self.running().await? == needs.binary {
            return Ok(needs);
        }
        ensure!(
            !self.is_provisional(),
            "it runs another release that is not finalized; finalize or roll back that one"
        );
        let directory = self.installed().parent().unwrap_or(Path::new("/"));
        let path = directory.display();
        rustix::fs::access(directory, Access::WRITE_OK).with_context(|| format!("cannot write to {path}"))?;
        ensure!(!rustix::fs::statvfs(directory)?.f_flag.contains(StatVfsMountFlags::NOEXEC), "{path} is noexec");
        if self.selection().is_some_and(|selection| selection.binary == needs.binary) {
            return Ok(needs);
        }
        // A package manager unpacks a second copy.
        let copies = if needs.package.is_some() { 2 } else { 1 };
        let mut bytes = needs.binary.size.saturating_mul(copies).saturating_add(needs.download_bytes());
        match cache {
            Some(cache) if fs::metadata(cache)?.dev() != fs::metadata(directory)?.dev() => {
                check_space(cache, needs.download_bytes())?;
            }
            Some(_) => bytes = bytes.saturating_add(needs.download_bytes()),
            None => {}
        }
        check_space(directory, bytes).map(|()| needs)
    }

    pub(crate) async fn needs(&self, manifest: &Manifest) -> anyhow::Result<Needs> {
        let server = manifest.server(std::env::consts::ARCH)?;
        let package = package::owner(self.installed()).await?.map(|format| {
            let artifact = server.package(format).with_context(|| {
                let kind = format!("{format:?}").to_lowercase();
                format!("{} belongs to a .{kind} package, and the release has none", self.installed().display())
            });
            artifact.map(|artifact| (format, artifact.clone()))
        });
        Ok(Needs {
            version: manifest.version.clone(),
            binary: server.binary.clone(),
            archive: server.archive.clone(),
            package: package.transpose()?,
        })
    }
}

fn check_space(directory: &Path, bytes: u64) -> anyhow::Result<()> {
    let usage = rustix::fs::statvfs(directory)?;
    let free = usage.f_bavail.saturating_mul(usage.f_frsize);
    let needed = bytes.saturating_add(RESERVE_BYTES);
    let path = directory.display();
    ensure!(free >= needed, "{path} has {} MiB free, and the upgrade needs {} MiB", free >> 20, (needed >> 20) + 1);
    Ok(())
}

/// Without `getconf`, staging finds out by running the binary.
async fn check_glibc(oldest: &str) -> anyhow::Result<()> {
    let output = tokio::process::Command::new("getconf").arg("GNU_LIBC_VERSION").output().await;
    let printed = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    let Some(present) = printed.trim().strip_prefix("glibc ") else { return Ok(()) };
    let numbers = |version: &str| Vec::from_iter(version.split('.').map_while(|number| number.parse::<u32>().ok()));
    ensure!(numbers(present) >= numbers(oldest), "the release needs glibc {oldest:?}, and this system has {present}");
    Ok(())
}
