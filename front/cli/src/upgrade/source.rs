//! Reads a release from a directory or a web server.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use corten_http::{Proxies, Trust, describe};
use corten_release::{Artifact, CHECKSUMS, Content, MANIFEST, MAX_DESCRIPTION_BYTES, Manifest, SIGNATURE, Signed};
use tempfile::TempPath;
use url::Url;

const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The endings of a release's files, which a URL may name in place of their directory.
const FILE_ENDINGS: [&str; 6] = [MANIFEST, CHECKSUMS, SIGNATURE, ".tar.gz", ".deb", ".rpm"];

/// A release whose signature has not been verified.
pub(crate) struct Release {
    source: Source,
    pub(crate) signed: Signed,
    pub(crate) manifest: Manifest,
}

enum Source {
    Directory(PathBuf),
    Web(Url, reqwest::Client),
}

/// A file of a release on this machine.
pub(crate) enum LocalFile {
    Original(PathBuf),
    Download(TempPath),
}

impl Release {
    pub(crate) async fn open(location: &str) -> anyhow::Result<Self> {
        let source = Source::new(location)?;
        let read = async |name: &str| {
            let mut bytes = Vec::new();
            let limit = MAX_DESCRIPTION_BYTES as u64;
            source.fetch(name, limit).await?.open()?.take(limit + 1).read_to_end(&mut bytes)?;
            anyhow::Ok(bytes)
        };
        let manifest = read(MANIFEST).await.with_context(|| format!("{location:?} is not a release"))?;
        let signature = read(SIGNATURE).await.context("the release is not signed")?;
        let signed = Signed::new(&manifest, &read(CHECKSUMS).await?, &signature);
        Ok(Self { manifest: signed.unverified()?, signed, source })
    }

    /// Returns a file that matches the manifest.
    pub(crate) async fn fetch(&self, artifact: &Artifact) -> anyhow::Result<LocalFile> {
        ensure!(self.manifest.artifacts().any(|own| own == artifact), "the release has no {:?}", artifact.name);
        let file = self.source.fetch(&artifact.name, artifact.content.size).await?;
        artifact.content.check(&artifact.name, &Content::of(file.open()?)?)?;
        Ok(file)
    }
}

impl LocalFile {
    pub(crate) fn open(&self) -> io::Result<File> {
        match self {
            Self::Original(path) => File::open(path),
            Self::Download(path) => File::open(path),
        }
    }
}

impl Source {
    fn new(location: &str) -> anyhow::Result<Self> {
        if location.contains("://") {
            let builder = corten_http::client_builder(Trust::System.tls_config(&[]), Proxies::environment());
            let client = builder.connect_timeout(STALL_TIMEOUT).read_timeout(STALL_TIMEOUT).build()?;
            return Ok(Self::Web(directory_url(location)?, client));
        }
        let path = Path::new(location);
        let metadata = path.metadata().with_context(|| {
            format!("cannot read {location:?}, which must be the URL or directory of a release, or one of its files")
        })?;
        Ok(Self::Directory(if metadata.is_dir() { path.to_owned() } else { path.with_file_name("") }))
    }

    /// A download ends soon after `limit` bytes.
    async fn fetch(&self, name: &str, limit: u64) -> anyhow::Result<LocalFile> {
        let (directory, client) = match self {
            Self::Directory(directory) => {
                let path = directory.join(name);
                let metadata = path.metadata().with_context(|| format!("cannot read {}", path.display()))?;
                ensure!(metadata.is_file(), "{} is not a file", path.display());
                return Ok(LocalFile::Original(path));
            }
            Self::Web(directory, client) => (directory, client),
        };
        let download = async {
            let failed = |error: reqwest::Error| anyhow!("{}", describe(&error.without_url()));
            let mut response = client.get(directory.join(name)?).send().await.map_err(failed)?;
            ensure!(response.status().is_success(), "the server responded with {}", response.status());
            let mut file = tempfile::NamedTempFile::new()?;
            let mut size = 0;
            while size <= limit
                && let Some(chunk) = response.chunk().await.map_err(failed)?
            {
                file.write_all(&chunk).context("cannot write to the temporary directory")?;
                size += chunk.len() as u64;
            }
            Ok(LocalFile::Download(file.into_temp_path()))
        };
        download.await.with_context(|| format!("cannot download {name}"))
    }
}

fn directory_url(text: &str) -> anyhow::Result<Url> {
    let mut url = Url::parse(text).with_context(|| format!("{text:?} is not a URL"))?;
    ensure!(matches!(url.scheme(), "http" | "https"), "{text:?} must start with https:// or http://, or be a path");
    ensure!(url.query().is_none(), "the URL of a release cannot have a query, because it has several files");
    if !url.path().ends_with('/') && !FILE_ENDINGS.iter().any(|ending| url.path().ends_with(ending)) {
        url.set_path(&format!("{}/", url.path()));
    }
    Ok(url.join(".")?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_the_directory_or_a_file_in_it() {
        for path in ["v0.3.0", "v0.3.0/", "v0.3.0/SHA256SUMS", "v0.3.0/corten_0.3.0_arm64.deb"] {
            assert_eq!(directory_url(&format!("https://a.test/{path}")).unwrap().as_str(), "https://a.test/v0.3.0/");
        }
        assert!(directory_url("s3://bucket/v1").is_err());
        assert!(directory_url("https://a.test/v1?token=1").is_err());
    }
}
