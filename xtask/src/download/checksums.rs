//! Lock files in the format of `sha256sum`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use sha2::{Digest, Sha256};

/// A file and its pinned checksum.
pub(super) struct Pin<'a> {
    pub(super) file: &'a str,
    sha256: &'a str,
}

pub(super) fn parse(lock: &str) -> Result<Vec<Pin<'_>>> {
    let pins = lock.lines().map(|line| {
        let fields = line.split_once("  ").filter(|(sha256, _)| sha256.len() == 64);
        fields.map(|(sha256, file)| Pin { file, sha256 }).with_context(|| format!("{line:?} is not `SHA256  FILE`"))
    });
    pins.collect()
}

impl Pin<'_> {
    /// Verifies every copy of the file in a client's download cache, and returns one.
    pub(super) fn verify(&self, cache: &Path) -> Result<PathBuf> {
        let mut copies = Vec::new();
        find(cache, self.file, &mut copies).with_context(|| format!("cannot search {}", cache.display()))?;
        for copy in &copies {
            let actual = hex::encode(Sha256::digest(fs::read(copy)?));
            ensure!(actual == self.sha256, "the SHA-256 of {} is {actual}, not {}", copy.display(), self.sha256);
        }
        copies.pop().with_context(|| format!("{} is not in {}", self.file, cache.display()))
    }
}

fn find(directory: &Path, name: &str, found: &mut Vec<PathBuf>) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            find(&entry.path(), name, found)?;
        } else if entry.file_name() == name {
            found.push(entry.path());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_accepted_only_if_every_copy_matches() {
        let cache = tempfile::tempdir().unwrap();
        let lock = format!("{}  tool-1.crate\n", hex::encode(Sha256::digest("genuine")));
        let pin = &parse(&lock).unwrap()[0];
        let write = |mirror: &str, content: &str| {
            fs::create_dir(cache.path().join(mirror)).unwrap();
            fs::write(cache.path().join(mirror).join(pin.file), content).unwrap();
        };
        assert!(pin.verify(cache.path()).unwrap_err().to_string().starts_with("tool-1.crate is not in"));
        write("a", "genuine");
        assert_eq!(pin.verify(cache.path()).unwrap(), cache.path().join("a/tool-1.crate"));
        write("b", "altered");
        assert!(pin.verify(cache.path()).unwrap_err().to_string().starts_with("the SHA-256 of"));
    }

    #[test]
    fn a_line_without_a_checksum_is_rejected() {
        assert!(parse("tool-1.crate").is_err());
        assert!(parse("abc  tool-1.crate").is_err());
    }
}
