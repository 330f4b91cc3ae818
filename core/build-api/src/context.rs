//! The entries of an uploaded context. They are compared by content, so a fresh checkout uploads nothing, and a changed
//! file with its old size and time is noticed.

use std::io::{self, Read, Write};

use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::CHUNK_BYTES;

/// Limit for the files of an uploaded context.
pub const MAX_CONTEXT_BYTES: u64 = 2 << 30;
/// Limit for its files, directories and links.
pub const MAX_ENTRIES: usize = 250_000;

/// A digest of an entry's path, kind, mode and content.
pub type Fingerprint = [u8; 16];

/// A file, a directory or a symlink.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Relative, with `/` between names.
    pub path: String,
    /// Its kind.
    pub kind: EntryKind,
    /// Permission bits.
    pub mode: u32,
    /// Nanoseconds since 1970. They are not part of the fingerprint.
    pub modified: u64,
}

/// The kind of an [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum EntryKind {
    /// A directory.
    Directory,
    /// A file of this size.
    File(u64),
    /// A symlink to this target.
    Symlink(String),
}

impl Entry {
    /// Returns the size of a file, and otherwise 0.
    #[must_use]
    pub fn size(&self) -> u64 {
        if let EntryKind::File(size) = self.kind { size } else { 0 }
    }
}

/// Computes a [`Fingerprint`].
pub struct Hasher(Sha256);

impl Hasher {
    /// Starts with an entry's metadata.
    #[must_use]
    pub fn new(entry: &Entry) -> Self {
        Self(Sha256::new_with_prefix(serde_json::json!([entry.path, entry.kind, entry.mode]).to_string()))
    }

    /// Adds content.
    pub fn update(&mut self, content: &[u8]) {
        self.0.update(content);
    }

    /// Returns the fingerprint.
    #[must_use]
    pub fn finish(self) -> Fingerprint {
        let digest = self.0.finalize();
        std::array::from_fn(|index| digest[index])
    }
}

/// Compresses up to [`CHUNK_BYTES`].
pub fn compress(content: &[u8]) -> io::Result<Vec<u8>> {
    // Level 1 makes incompressible content larger.
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::new(2));
    encoder.write_all(content)?;
    encoder.finish()
}

/// Reverses [`compress`].
pub fn decompress(data: &[u8]) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    match DeflateDecoder::new(data).take(CHUNK_BYTES as u64 + 1).read_to_end(&mut content)? {
        ..=CHUNK_BYTES => Ok(content),
        _ => Err(io::Error::other(format!("a chunk exceeds {CHUNK_BYTES} bytes"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_cannot_expand_beyond_its_limit() {
        assert_eq!(decompress(&compress(&vec![0; CHUNK_BYTES]).unwrap()).unwrap().len(), CHUNK_BYTES);
        assert!(decompress(&compress(&vec![0; CHUNK_BYTES + 1]).unwrap()).is_err());
    }
}
