//! Unpacks a release beside the installed binary, and later installs it.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use corten_base::blocking;
use corten_release::{Artifact, Content, Manifest};
use tokio::time::{sleep, timeout};

use crate::{Installation, Needs, Selection, package};

const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

impl Installation {
    /// Creates an empty directory for the downloads.
    pub fn prepare(&self) -> anyhow::Result<()> {
        self.discard()?;
        let directory = self.directory();
        let created = fs::DirBuilder::new().mode(0o755).create(&directory);
        created.with_context(|| format!("cannot create {}", directory.display()))
    }

    /// Returns where a file of the release is saved.
    #[must_use]
    pub fn download_path(&self, artifact: &Artifact) -> PathBuf {
        self.directory().join(&artifact.name)
    }

    /// Verifies the downloads, unpacks the binary, and checks that it runs here.
    pub async fn stage(&self, needs: &Needs, cluster_version: u32) -> anyhow::Result<()> {
        let files = Vec::from_iter(needs.files().map(|file| (self.download_path(file), file.clone())));
        let archive = self.download_path(&needs.archive);
        let (staged, binary) = (self.staged(), needs.binary.clone());
        blocking(move || {
            files.iter().try_for_each(|(path, artifact)| verify(path, artifact))?;
            unpack(&archive, &staged, &binary).with_context(|| format!("cannot unpack {}", archive.display()))?;
            anyhow::Ok(fs::remove_file(&archive)?)
        })
        .await??;
        probe(&self.staged(), &needs.version).await.context("the new binary does not run here")?;
        corten_base::sync_dir(self.installed().parent().unwrap_or(Path::new("/")))?;
        self.select(&Selection::new(self.installed(), needs.binary.clone(), cluster_version)?)
    }

    /// Makes the release, which this process runs, the installed one. It completes an interrupted installation.
    pub async fn install(&self, manifest: &Manifest) -> anyhow::Result<()> {
        let needs = self.needs(manifest).await?;
        let installed = self.installed().to_owned();
        match &needs.package {
            Some((format, artifact)) if self.is_provisional() || self.download_path(artifact).exists() => {
                let (path, artifact) = (self.download_path(artifact), artifact.clone());
                let path = blocking(move || verify(&path, &artifact).map(|()| path)).await??;
                package::install(*format, &path).await?;
            }
            None if self.is_provisional() && self.staged().exists() => {
                fs::rename(self.staged(), &installed)
                    .and_then(|()| corten_base::sync_dir(installed.parent().unwrap_or(Path::new("/"))))
                    .with_context(|| format!("cannot replace {}", installed.display()))?;
            }
            _ => {}
        }
        let found = blocking(move || Content::of(File::open(installed)?)).await??;
        ensure!(found == needs.binary, "{} is not the binary of the release", self.installed().display());
        self.mark_installed();
        self.discard()
    }
}

fn verify(path: &Path, artifact: &Artifact) -> anyhow::Result<()> {
    let read = || File::open(path).and_then(|file| file.sync_all().and_then(|()| Content::of(file)));
    let found = read().with_context(|| format!("cannot read {}", path.display()))?;
    Ok(artifact.content.check(&artifact.name, &found)?)
}

fn unpack(archive: &Path, destination: &Path, binary: &Content) -> anyhow::Result<()> {
    let mut archive = tar::Archive::new(flate2::bufread::GzDecoder::new(BufReader::new(File::open(archive)?)));
    for entry in archive.entries()? {
        let entry = entry?;
        let path = entry.path()?;
        if entry.header().entry_type().is_file() && path.ends_with("corten") && path.components().count() == 2 {
            let mut file = File::options().write(true).create_new(true).mode(0o755).open(destination)?;
            let found = Content::copy(entry.take(binary.size.saturating_add(1)), &mut file)?;
            binary.check("its binary", &found)?;
            return Ok(file.sync_all()?);
        }
    }
    bail!("it has no DIRECTORY/corten")
}

/// Finds a wrong architecture and missing libraries before anything is stopped.
async fn probe(program: &Path, version: &str) -> anyhow::Result<()> {
    let mut command = tokio::process::Command::new(program);
    command.args(["version", "--output", "json"]).stdin(Stdio::null()).kill_on_drop(true);
    let run = async {
        loop {
            match command.output().await {
                // A child that another thread forked still has the descriptor with which the file was written.
                Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {
                    sleep(Duration::from_millis(20)).await;
                }
                result => return result,
            }
        }
    };
    let output = timeout(PROBE_TIMEOUT, run).await.context("`corten version` did not end")??;
    ensure!(output.status.success(), "`corten version` {}", package::describe_failure(&output));
    let printed: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    ensure!(printed["version"] == version, "it has version {}, and the release has {version}", printed["version"]);
    Ok(())
}

#[cfg(test)]
mod tests {
    use corten_release::Server;

    use super::*;
    use crate::{Phase, VERSION};

    /// Downloads a release with this binary, and stages it.
    async fn stage(installation: &Installation, binary: &[u8], cut: usize) -> anyhow::Result<Manifest> {
        let mut builder = tar::Builder::new(flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast()));
        for (path, content) in [("top/docs/corten", &b"a page"[..]), ("top/corten", binary)] {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            builder.append_data(&mut header, path, content)?;
        }
        let bytes = builder.into_inner()?.finish()?;
        let archive = Artifact { name: "corten.tar.gz".to_owned(), content: Content::of(&bytes[..])? };
        let server = Server { binary: Content::of(binary)?, glibc: "2.2".to_owned(), archive, deb: None, rpm: None };
        let servers = [(std::env::consts::ARCH.to_owned(), server)].into();
        let manifest = Manifest { format: 1, version: VERSION.to_owned(), commit: "abc".to_owned(), servers };
        let needs = installation.needs(&manifest).await?;
        installation.prepare()?;
        fs::write(installation.download_path(&needs.archive), &bytes[..bytes.len() - cut])?;
        installation.stage(&needs, 3).await.map(|()| manifest)
    }

    fn script(version: &str) -> Vec<u8> {
        format!("#!/bin/sh\necho '{{\"version\": \"{version}\"}}'\n").into_bytes()
    }

    #[tokio::test]
    async fn the_installed_binary_changes_only_when_the_staged_one_installs_itself() {
        let directory = tempfile::tempdir().unwrap();
        let old = Installation::of(directory.path().join("corten"));
        fs::write(old.installed(), "old").unwrap();
        let manifest = stage(&old, &script(VERSION), 0).await.unwrap();
        assert_eq!(old.selection().unwrap().phase, Phase::Staged);
        assert!(old.install(&manifest).await.unwrap_err().to_string().contains("is not the binary of the release"));
        assert_eq!(fs::read(old.installed()).unwrap(), b"old");

        let new = Installation::of(old.staged());
        new.install(&manifest).await.unwrap();
        assert_eq!(fs::read(old.installed()).unwrap(), script(VERSION));
        assert_eq!(new.cluster_version_limit(), None);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[tokio::test]
    async fn a_binary_that_cannot_run_is_never_selected() {
        let directory = tempfile::tempdir().unwrap();
        let installation = Installation::of(directory.path().join("corten"));
        fs::write(installation.installed(), "old").unwrap();
        for (binary, cut, cause) in [
            (script(VERSION), 10, "corten.tar.gz is truncated"),
            (script("9.9.9"), 0, "it has version \"9.9.9\""),
            (b"\x7fELF\x02\x01\x01\0for another machine".to_vec(), 0, "does not run here"),
            (b"#!/bin/sh\necho no libfoo.so >&2; exit 127".to_vec(), 0, "(exit status: 127): no libfoo.so"),
        ] {
            let error = format!("{:#}", stage(&installation, &binary, cut).await.unwrap_err());
            assert!(error.contains(cause), "{error}");
            assert_eq!(installation.selection(), None);
        }
    }
}
