//! Extracts tars that are not layers, for `ADD`.

use std::io::Read;
use std::path::Path;

use corten_distribution::{Error, Result};

use crate::compression::decompress;
use crate::tree::Tree;
use crate::unpack;

/// Returns whether the input starts with a tar header, after removing its compression.
pub fn is_tar(input: impl Read) -> bool {
    let mut header = tar::Header::new_old();
    if decompress(input).and_then(|mut content| content.read_exact(header.as_mut_bytes())).is_err() {
        return false;
    }
    let recorded = header.cksum().ok();
    header.set_cksum();
    recorded.is_some() && recorded == header.cksum().ok()
}

/// Extracts a tar, which may be compressed, into an empty directory. No entry reaches outside it.
/// Directories that the tar does not list get the attributes that they have in `defaults`.
pub fn extract_tar(input: impl Read, directory: &Path, defaults: &Tree) -> Result<()> {
    let lower = defaults.lower_directories().map_err(Error::io("extract into", directory))?;
    let content = decompress(input).map_err(|error| Error::invalid("the archive", error))?;
    unpack::uncompressed(content, directory, &lower).map(drop)
}
