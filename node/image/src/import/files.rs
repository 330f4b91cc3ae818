//! The files of an archive or directory, copied into the content store.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use corten_distribution::{Error, Result, digest_hex};

use crate::blobs::Blob;
use crate::compression::decompress;
use crate::lease::Lease;

/// Bytes read after the end of an archive, so that the writer of a pipe can finish its padding.
const MAX_TRAILER_BYTES: u64 = 16 << 20;

pub(super) struct Files {
    /// Protects the blobs from the removal of other images, and removes those that no image refers to in the end.
    lease: Lease,
    /// Names the source in errors.
    pub(super) source: String,
    /// If the source is a directory, its files are copied on demand.
    pub(super) directory: Option<PathBuf>,
    by_name: BTreeMap<String, Blob>,
    /// Old versions of `docker save` write repeated layers as links.
    links: BTreeMap<String, String>,
}

impl Files {
    pub(super) fn new(lease: Lease, source: String) -> Self {
        Self { lease, source, directory: None, by_name: BTreeMap::new(), links: BTreeMap::new() }
    }

    /// Stores every file of a tar stream, in one pass.
    pub(super) fn read_archive(&mut self, input: impl Read) -> Result<()> {
        let source = self.source.clone();
        let invalid = |error: io::Error| {
            let reason = error.to_string().escape_debug().to_string();
            Error::invalid(&source, format!("it is not a complete tar archive: {reason:.80}"))
        };
        let mut tar = tar::Archive::new(decompress(input).map_err(Error::io("read", &source))?);
        for entry in tar.entries().map_err(invalid)? {
            let mut entry = entry.map_err(invalid)?;
            let path = entry.path().map_err(invalid)?.into_owned();
            let name = normalize(&path.to_string_lossy());
            let kind = entry.header().entry_type();
            if kind.is_file() || kind.is_gnu_sparse() {
                let written = self.write(&mut entry).map_err(|error| match error {
                    // From the decompressor, not from the disk.
                    Error::Io { source, .. } if source.raw_os_error().is_none() => invalid(source),
                    other => other,
                })?;
                self.by_name.insert(name, written);
            } else if (kind.is_symlink() || kind.is_hard_link())
                && let Ok(Some(target)) = entry.link_name()
            {
                let base = if kind.is_symlink() { path.parent().unwrap_or(Path::new("")) } else { Path::new("") };
                self.links.insert(name, normalize(&base.join(target).to_string_lossy()));
            }
        }
        // Blobs are verified by digest, so a damaged trailer does no harm.
        let _ = io::copy(&mut tar.into_inner().take(MAX_TRAILER_BYTES), &mut io::sink());
        Ok(())
    }

    /// Stores and holds a blob. One that exists is replaced, so that an import repairs a damaged image.
    pub(super) fn write(&self, content: &mut dyn Read) -> Result<Blob> {
        self.lease.leases.blobs.write_with(content, |path| self.lease.add_parts([&path]))
    }

    pub(super) fn get(&mut self, name: &str) -> Result<Option<Blob>> {
        let name = normalize(name);
        if let Some(written) = self.by_name.get(self.links.get(&name).unwrap_or(&name)) {
            return Ok(Some(written.clone()));
        }
        let Some(path) = self.directory.as_ref().map(|root| root.join(&name)).filter(|path| path.is_file()) else {
            return Ok(None);
        };
        let written = self.write(&mut File::open(&path).map_err(Error::io("open", path))?)?;
        self.by_name.insert(name, written.clone());
        Ok(Some(written))
    }

    pub(super) fn require(&mut self, name: &str) -> Result<Blob> {
        self.get(name)?.ok_or_else(|| self.missing(&format!("{name:?}")))
    }

    /// Ensures that a blob of an OCI layout is in the store, and returns its size.
    pub(super) fn require_blob(&mut self, digest: &str) -> Result<u64> {
        self.get(&format!("blobs/sha256/{}", digest_hex(digest)?))?;
        self.lease.add_blob(digest)?.ok_or_else(|| self.missing(&format!("blob {digest}, or it is corrupt")))
    }

    fn missing(&self, what: &str) -> Error {
        let kind = if self.directory.is_some() { "directory" } else { "archive" };
        Error::invalid(&self.source, format!("the {kind} lacks {what}"))
    }
}

/// A name without `.`, `..` and leading slashes.
fn normalize(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop(),
            part => parts.push(part),
        }
    }
    parts.join("/")
}
