//! The copy of its PersistentVolume that a node keeps beside each volume's data. It outlasts a restore of the store.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::error::{Context, Error, check_name};
use crate::images::{Images, create_private_dir, remove_file};

const DIRECTORY: &str = ".records";

/// The records in a directory of volumes.
#[derive(Clone, Debug)]
pub struct Records(PathBuf);

impl Records {
    /// `dir` has the directories and images of volumes.
    #[must_use]
    pub fn new(dir: &Path) -> Self {
        Self(dir.to_owned())
    }

    /// Returns the record of a volume.
    #[must_use]
    pub fn get(&self, volume: &str) -> Option<Vec<u8>> {
        fs::read(self.path(volume).ok()?).ok()
    }

    /// Replaces the record of a volume.
    pub fn put(&self, volume: &str, record: &[u8]) -> Result<(), Error> {
        let path = self.path(volume)?;
        create_private_dir(&self.0.join(DIRECTORY))?;
        corten_base::write_atomic(&path, record, 0o600).context("write", &path)
    }

    /// Removes the record of a volume, if it has one.
    pub fn remove(&self, volume: &str) -> Result<(), Error> {
        remove_file(&self.path(volume)?)
    }

    /// Returns the records of the volumes whose data is here, and has not been set aside.
    #[must_use]
    pub fn list(&self) -> Vec<Vec<u8>> {
        let files = names(&self.0);
        let has_data = |volume: &String| files.iter().any(|file| suffix(file, volume).is_some());
        names(&self.0.join(DIRECTORY)).into_iter().filter(has_data).filter_map(|volume| self.get(&volume)).collect()
    }

    fn path(&self, volume: &str) -> Result<PathBuf, Error> {
        Ok(self.0.join(DIRECTORY).join(check_name(volume)?))
    }
}

impl Images {
    /// Gives the directory, the image or the copies of a volume that is not in use to another volume.
    pub fn rename(&self, from: &str, to: &str) -> Result<(), Error> {
        let _lock = self.lock()?;
        self.unmount(check_name(from)?)?;
        for file in names(&self.dir) {
            // A copy has its metadata in a hidden file.
            let (dot, visible) = file.split_at(usize::from(file.starts_with('.')));
            let Some(suffix) = suffix(visible, from) else { continue };
            let path = self.dir.join(format!("{dot}{}{suffix}", check_name(to)?));
            if path.symlink_metadata().is_ok() {
                return Err(io::ErrorKind::AlreadyExists).context("create", &path);
            }
            fs::rename(self.dir.join(&file), &path).context("create", &path)?;
        }
        corten_base::sync_dir(&self.dir).context("write", &self.dir)
    }
}

/// Returns what follows the volume's name, if the file has its data.
fn suffix<'a>(file: &'a str, volume: &str) -> Option<&'a str> {
    let is_copy = |rest: &str| rest.starts_with('.') && rest.get(".01234567".len()..) == Some(".replica");
    file.strip_prefix(volume).filter(|rest| matches!(*rest, "" | crate::EXTENSION) || is_copy(rest))
}

fn names(dir: &Path) -> Vec<String> {
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_data_that_is_in_place_has_a_record() {
        let dir = tempfile::tempdir().unwrap();
        let records = Records::new(dir.path());
        for file in ["a", "b.img", "c.0000000f.replica", "d.replaced-1", "d.replaced-1.img", "ee"] {
            fs::write(dir.path().join(file), "").unwrap();
            records.put(&file[..1], &file.as_bytes()[..1]).unwrap();
        }
        let mut listed = records.list().concat();
        listed.sort_unstable();
        assert_eq!(listed, b"abc");
    }
}
