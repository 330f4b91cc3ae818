//! A node's copy of an uploaded context: the directory `files`, and an index with the fingerprint of each entry.
//!
//! An entry is written only into a directory of the index, so no path leads through a symlink. All methods block.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, BufReader, BufWriter, ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use corten_build_api::{Entry, EntryKind, Fingerprint, Hasher, MAX_ENTRIES};
use serde::{Deserialize, Serialize};

const BLOCK_BYTES: u64 = 4096;
const MAX_INDEX_BYTES: usize = 64 << 20;
/// Approximate memory of an indexed entry, without its path.
const ENTRY_OVERHEAD_BYTES: usize = 100;

pub(super) struct ContextCopy {
    root: PathBuf,
    index: BTreeMap<String, Indexed>,
    /// The memory of the index, and the size of the files that this upload has sent.
    index_bytes: usize,
    received_bytes: u64,
    max_bytes: u64,
    /// Fails unless the disk has room for this many bytes.
    make_room: Box<dyn Fn(u64) -> io::Result<()>>,
}

#[derive(Serialize, Deserialize)]
struct Indexed {
    fingerprint: u128,
    /// `None` for a directory.
    size: Option<u64>,
    /// Its position in [`ContextCopy::fingerprints`], unless this upload has sent it.
    #[serde(skip)]
    position: Option<usize>,
}

impl ContextCopy {
    /// Opens a saved copy, or an empty directory.
    pub(super) fn open(
        root: &Path,
        max_bytes: u64,
        make_room: impl Fn(u64) -> io::Result<()> + 'static,
    ) -> io::Result<Self> {
        let mut index: BTreeMap<String, Indexed> = match File::open(root.join("index")) {
            Err(error) if error.kind() == ErrorKind::NotFound => BTreeMap::new(),
            file => serde_json::from_reader(BufReader::new(file?))?,
        };
        index.values_mut().enumerate().for_each(|(position, entry)| entry.position = Some(position));
        let index_bytes = index.keys().map(|path| path.len() + ENTRY_OVERHEAD_BYTES).sum();
        let make_room = Box::new(make_room);
        let copy = Self { root: root.to_owned(), index, index_bytes, received_bytes: 0, max_bytes, make_room };
        fs::create_dir_all(copy.files())?;
        fs::set_permissions(copy.files(), Permissions::from_mode(0o755)).map(|()| copy)
    }

    pub(super) fn files(&self) -> PathBuf {
        self.root.join("files")
    }

    pub(super) fn fingerprints(&self) -> Vec<u8> {
        self.index.values().flat_map(|entry| entry.fingerprint.to_be_bytes()).collect()
    }

    /// Adds or replaces an entry. `read` returns the next part of a file.
    pub(super) fn put(&mut self, entry: &Entry, read: impl FnMut() -> io::Result<Vec<u8>>) -> io::Result<()> {
        self.check(entry)?;
        let path = self.files().join(&entry.path);
        let is_directory = entry.kind == EntryKind::Directory;
        if !(is_directory && self.is_directory(&entry.path)) {
            self.remove(&entry.path)?;
        }
        let fingerprint = match &entry.kind {
            EntryKind::File(_) => write_file(&path, entry, read).or_else(|error| {
                if error.kind() == ErrorKind::BrokenPipe {
                    fs::remove_file(&path)?;
                }
                Err(error)
            })?,
            EntryKind::Directory => {
                fs::create_dir_all(&path)?;
                fs::set_permissions(&path, Permissions::from_mode(entry.mode & 0o7777))?;
                Hasher::new(entry).finish()
            }
            EntryKind::Symlink(target) => {
                std::os::unix::fs::symlink(target, &path).map(|()| Hasher::new(entry).finish())?
            }
        };
        let size = (!is_directory).then(|| entry.size());
        let indexed = Indexed { fingerprint: u128::from_be_bytes(fingerprint), size, position: None };
        self.index.insert(entry.path.clone(), indexed);
        Ok(())
    }

    fn check(&mut self, entry: &Entry) -> io::Result<()> {
        let (parent, name) = entry.path.rsplit_once('/').unzip();
        if ["", ".", ".."].contains(&name.unwrap_or(&entry.path)) || !parent.is_none_or(|path| self.is_directory(path))
        {
            return Err(io::Error::other(format!("invalid entry {:?}", entry.path)));
        }
        if !self.index.contains_key(&entry.path) {
            self.index_bytes += entry.path.len() + ENTRY_OVERHEAD_BYTES;
        }
        if self.index_bytes > MAX_INDEX_BYTES {
            return Err(too_many_files());
        }
        self.received_bytes = self.received_bytes.saturating_add(entry.size());
        self.check_size(self.received_bytes)?;
        (self.make_room)(entry.size())
    }

    fn check_size(&self, bytes: u64) -> io::Result<()> {
        if bytes <= self.max_bytes {
            return Ok(());
        }
        Err(io::Error::other(format!("it exceeds {} MiB: exclude files in .dockerignore", self.max_bytes >> 20)))
    }

    /// Removes the earlier entries whose bit is not set.
    pub(super) fn retain(&mut self, current: &[u8]) -> io::Result<()> {
        let is_stale = |position: usize| current.get(position / 8).is_none_or(|bits| bits >> (position % 8) & 1 == 0);
        let stale = self.index.iter().filter(|(_, entry)| entry.position.is_some_and(is_stale));
        Vec::from_iter(stale.map(|(path, _)| path.clone())).iter().try_for_each(|path| self.remove(path))?;
        self.check_size(self.size())
    }

    /// Writes the index, and returns an estimate of the disk space in use.
    pub(super) fn save(&self) -> io::Result<u64> {
        if self.index.len() > MAX_ENTRIES {
            return Err(too_many_files());
        }
        let mut file = BufWriter::new(File::create(self.root.join("index"))?);
        serde_json::to_writer(&mut file, &self.index)?;
        let blocks = self.index.values().map(|entry| entry.size.unwrap_or_default().div_ceil(BLOCK_BYTES).max(1));
        file.flush().map(|()| blocks.sum::<u64>() * BLOCK_BYTES + self.index_bytes as u64)
    }

    fn size(&self) -> u64 {
        self.index.values().filter_map(|entry| entry.size).sum()
    }

    fn is_directory(&self, path: &str) -> bool {
        self.index.get(path).is_some_and(|entry| entry.size.is_none())
    }

    fn remove(&mut self, path: &str) -> io::Result<()> {
        match self.index.remove(path) {
            None => Ok(()),
            Some(Indexed { size: Some(_), .. }) => fs::remove_file(self.files().join(path)),
            Some(_) => {
                // `0` is the character after `/`.
                self.index.extract_if(format!("{path}/")..format!("{path}0"), |_, _| true).for_each(drop);
                corten_base::remove_tree(&self.files().join(path))
            }
        }
    }
}

fn too_many_files() -> io::Error {
    io::Error::other("it has too many files: exclude some in .dockerignore")
}

fn write_file(path: &Path, entry: &Entry, mut read: impl FnMut() -> io::Result<Vec<u8>>) -> io::Result<Fingerprint> {
    let mut file = File::create_new(path)?;
    let mut hasher = Hasher::new(entry);
    let mut remaining = entry.size();
    while remaining > 0 {
        let chunk = read()?;
        let too_long = || io::Error::other(format!("{} is longer than its entry says", entry.path));
        remaining = remaining.checked_sub(chunk.len() as u64).ok_or_else(too_long)?;
        hasher.update(&chunk);
        file.write_all(&chunk)?;
    }
    file.set_permissions(Permissions::from_mode(entry.mode & 0o7777))?;
    file.set_modified(UNIX_EPOCH + Duration::from_nanos(entry.modified))?;
    Ok(hasher.finish())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(copy: &mut ContextCopy, path: &str, kind: EntryKind) -> io::Result<()> {
        copy.put(&Entry { path: path.to_owned(), kind, mode: 0o755, modified: 0 }, || Ok(vec![b'x']))
    }

    fn open(root: &Path) -> ContextCopy {
        ContextCopy::open(root, 10, |_| Ok(())).unwrap()
    }

    #[test]
    fn no_entry_leaves_the_directory() {
        let root = tempfile::tempdir().unwrap();
        let mut copy = open(root.path());
        put(&mut copy, "link", EntryKind::Directory).unwrap();
        put(&mut copy, "link/files", EntryKind::Directory).unwrap();
        put(&mut copy, "link", EntryKind::Symlink("..".to_owned())).unwrap();
        let absolute = root.path().join("a");
        for path in ["../a", "..", "", "/a", absolute.to_str().unwrap(), "link/a", "link/files/a", "./a"] {
            let error = put(&mut copy, path, EntryKind::File(1)).unwrap_err();
            assert!(error.to_string().starts_with("invalid entry"), "{path}: {error}");
        }
        put(&mut copy, "link", EntryKind::Directory).unwrap();
        assert!(!copy.files().join("link").is_symlink());
        assert!(put(&mut copy, "large", EntryKind::File(11)).unwrap_err().to_string().contains("exceeds"));
    }

    #[test]
    fn an_interrupted_upload_keeps_its_complete_files() {
        let root = tempfile::tempdir().unwrap();
        let mut copy = open(root.path());
        put(&mut copy, "a", EntryKind::File(1)).unwrap();
        put(&mut copy, "b", EntryKind::File(2)).unwrap();
        let partial = Entry { path: "c".to_owned(), kind: EntryKind::File(1), mode: 0, modified: 0 };
        copy.put(&partial, || Err(ErrorKind::BrokenPipe.into())).unwrap_err();
        assert_eq!(copy.save().unwrap() / BLOCK_BYTES, 2);

        let mut copy = open(root.path());
        assert_eq!(copy.fingerprints().len(), 2 * size_of::<Fingerprint>());
        copy.retain(&[0b10]).unwrap();
        assert_eq!(Vec::from_iter(fs::read_dir(copy.files()).unwrap().map(|entry| entry.unwrap().file_name())), ["b"]);
    }
}
