//! Format versions of the data directory, so that a release refuses what a later one wrote.
//!
//! The store and the shim protocol have their own. A file or directory without a version has version 1.

use std::fs;
use std::path::Path;

use anyhow::ensure;
use serde::Deserialize;

/// Version of corten.json.
pub const SETTINGS: u32 = 1;
/// The subdirectories that have a version file, with the version that this release writes.
const DIRECTORIES: [(&str, u32); 6] =
    [("journal", 1), ("pki", 1), ("images", 1), ("agent", 1), ("runtime", 1), ("corten-docker", 1)];
const FILE: &str = "VERSION";

pub(crate) const fn first() -> u32 {
    1
}

/// Fails if a subdirectory has a newer format.
pub fn check(data_dir: &Path) -> anyhow::Result<()> {
    DIRECTORIES.into_iter().try_for_each(|(name, known)| {
        let dir = data_dir.join(name);
        let found = fs::read_to_string(dir.join(FILE)).ok().and_then(|text| text.trim().parse().ok());
        check_version(&dir, found.unwrap_or(first()), known)
    })
}

/// Writes the missing version files. A failure is harmless while all versions are 1.
pub fn record(data_dir: &Path) {
    for (name, version) in DIRECTORIES {
        let path = data_dir.join(name).join(FILE);
        if !path.exists() {
            let _ = corten_base::write_atomic(&path, format!("{version}\n").as_bytes(), 0o644);
        }
    }
}

/// Fails if a JSON file has a newer `version`. Other problems are left to its parser.
pub fn check_json(path: &Path, bytes: &[u8], known: u32) -> anyhow::Result<()> {
    #[derive(Deserialize)]
    struct Versioned {
        version: u32,
    }
    serde_json::from_slice(bytes).map_or(Ok(()), |Versioned { version }| check_version(path, version, known))
}

fn check_version(path: &Path, found: u32, known: u32) -> anyhow::Result<()> {
    ensure!(
        found <= known,
        "{} has format version {found}, and this release reads up to {known}: run the release that wrote it",
        path.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_formats_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("images")).unwrap();
        check(dir.path()).unwrap();
        record(dir.path());
        assert_eq!(fs::read_to_string(dir.path().join("images/VERSION")).unwrap(), "1\n");
        fs::write(dir.path().join("images/VERSION"), "2\n").unwrap();
        assert!(check(dir.path()).unwrap_err().to_string().contains("images has format version 2"));
    }
}
