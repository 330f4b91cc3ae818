//! Reads the static pod manifest directory.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use corten_base::if_found;

/// Maximum manifest size, as upstream.
const MAX_BYTES: u64 = 10 << 20;

/// A file's path, and its content or read error.
pub(super) type ManifestFile = (PathBuf, Result<Vec<u8>, String>);

/// Reads all non-hidden files in a directory, sorted by name. A missing directory counts as empty.
pub(super) fn read_files(dir: &Path) -> io::Result<Vec<ManifestFile>> {
    let Some(entries) = if_found(fs::read_dir(dir))? else { return Ok(Vec::new()) };
    let mut paths = entries.map(|entry| entry.map(|entry| entry.path())).collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| !path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".")));
    paths.sort();
    // Symlinks are followed.
    Ok(paths.into_iter().filter(|path| path.is_file()).map(read).collect())
}

fn read(path: PathBuf) -> ManifestFile {
    let mut text = Vec::new();
    let read = File::open(&path).and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut text));
    let text = match read {
        Err(error) => Err(format!("cannot read the file: {error}")),
        Ok(length) if length as u64 > MAX_BYTES => Err(format!("the file is larger than {MAX_BYTES} bytes")),
        Ok(_) => Ok(text),
    };
    (path, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regular_files_are_read_in_name_order() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |name: &str| dir.path().join(name);
        assert!(read_files(&path("none")).expect("no directory, no files").is_empty());
        fs::create_dir(path("directory")).expect("created");
        for name in ["b", "a", ".hidden"] {
            fs::write(path(name), name).expect("written");
        }
        let found = read_files(dir.path()).expect("readable");
        assert_eq!(found, [(path("a"), Ok(b"a".to_vec())), (path("b"), Ok(b"b".to_vec()))]);
    }
}
