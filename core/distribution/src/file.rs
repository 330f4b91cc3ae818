//! Reads the files that configure registries.

use std::fs::File;
use std::io::Read;
use std::path::Path;

const MAX_FILE_BYTES: u64 = 4 << 20;

/// Reads a configuration file. It is read again for every pull, so a pipe would not work.
pub(crate) fn read_file(path: &Path) -> std::io::Result<Vec<u8>> {
    let metadata = path.metadata()?;
    if !(metadata.is_file() || path == Path::new("/dev/null")) || metadata.len() > MAX_FILE_BYTES {
        return Err(std::io::Error::other(format!("expected a regular file of at most {} MiB", MAX_FILE_BYTES >> 20)));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}
