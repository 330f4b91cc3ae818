//! Tests of durability: restarts, damage to each file, repair, and keys.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_base::Timestamp;
use tempfile::TempDir;

use super::directory::{CHECKPOINTS, SEGMENTS};
use super::log::Record;
use super::{Disk, Sizes, manifest};
use crate::command::{Batch, Command, LogEntry, LogId, Membership, Payload, Vote};
use crate::disk::offline;
use crate::error::OpenError;
use crate::history::Retention;
use crate::machine::StateMachine;
use crate::model::{Directory, Op, Txn};

mod damage;
mod keys;
mod replica;

/// Small enough for a few writes to exceed.
const SIZES: Sizes = Sizes { segment: 2048, checkpoint_interval: 4096 };
const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

type Contents = BTreeMap<String, String>;
type Files = BTreeMap<PathBuf, Vec<u8>>;

/// A store's directory and its key file.
struct Fixture {
    root: TempDir,
    directory: Directory,
}

impl Fixture {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let directory =
            Directory { path: root.path().join("store"), key_file: root.path().join("keys"), must_exist: false };
        Self { root, directory }
    }

    /// Creates a closed store with two checkpoints and log segments before, between and after them.
    fn populated() -> (Self, Contents) {
        let fixture = Self::new();
        let mut disk = fixture.open().unwrap();
        let mut expected = Contents::new();
        fill(&mut disk, "key", 48, &mut expected);
        disk.close();
        assert_eq!(CHECKPOINTS.list(fixture.path()).unwrap().len(), 2);
        assert!(SEGMENTS.list(fixture.path()).unwrap().len() >= 3);
        (fixture, expected)
    }

    fn path(&self) -> &Path {
        &self.directory.path
    }

    fn open(&self) -> Result<Disk, OpenError> {
        Disk::open(&self.directory, Retention::default(), SIZES).map(|(disk, _)| disk)
    }

    /// Opens and closes the store.
    fn contents(&self) -> Result<Contents, OpenError> {
        let disk = self.open()?;
        let found = contents(&disk.view.machine());
        disk.close();
        Ok(found)
    }

    /// Returns the error of opening the store, which must not change any file.
    fn refusal(&self) -> OpenError {
        let before = self.files();
        let error = self.open().err().expect("the store is refused");
        assert!(before == self.files(), "files changed despite: {error}");
        error
    }

    /// Returns the key file and the store's files, by relative path.
    fn files(&self) -> Files {
        let paths = fs::read_dir(self.path()).unwrap().map(|entry| entry.unwrap().path());
        let paths =
            paths.chain([self.directory.key_file.clone()]).filter(|path| path.is_file() && !path.ends_with("LOCK"));
        paths.map(|path| (path.strip_prefix(self.root.path()).unwrap().to_owned(), fs::read(&path).unwrap())).collect()
    }

    fn copy(&self) -> Self {
        let copy = Self::new();
        fs::create_dir(copy.path()).unwrap();
        self.files().iter().for_each(|(path, bytes)| fs::write(copy.root.path().join(path), bytes).unwrap());
        copy
    }

    fn segment(&self, number: u64) -> PathBuf {
        SEGMENTS.path(self.path(), number)
    }
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

fn put(key: &str, value: &str) -> Payload {
    let op = Op::Put { key: key.to_owned().into(), value: value.to_owned().into(), stamp: None, lease: 0 };
    let commands = vec![Command::Txn(Txn { compare: vec![], then: vec![op] })];
    Payload::Batch(Arc::new(Batch { commands, ..Batch::default() }))
}

/// Writes `count` keys, and waits for each checkpoint so that the files are the same in every run.
fn fill(disk: &mut Disk, prefix: &str, count: usize, expected: &mut Contents) {
    for number in 0..count {
        let (key, value) = (format!("{prefix}-{number:03}"), format!("plaintext {number} {}", "x".repeat(150)));
        disk.commit(put(&key, &value)).unwrap();
        expected.insert(key, value);
        disk.checkpoint_if_due();
        disk.join_checkpoint().unwrap();
    }
}

fn contents(machine: &StateMachine) -> Contents {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    machine.objects().map(|(key, entry)| (text(key), text(&entry.value))).collect()
}

#[test]
fn the_directory_is_locked() {
    let fixture = Fixture::new();
    let disk = fixture.open().unwrap();
    let error = fixture.refusal().to_string();
    assert!(error.contains(&format!("in use by pid {}", std::process::id())), "{error}");
    std::assert_matches!(offline::repair(&fixture.directory, NOW), Err(OpenError::InUse { .. }));
    assert_eq!(offline::verify(&fixture.directory).unwrap().damage, None);
    disk.close();
    fixture.contents().unwrap();
}

#[test]
fn a_newer_format_is_refused() {
    let (fixture, _) = Fixture::populated();
    fs::write(fixture.path().join("VERSION"), "99\n").unwrap();
    let before = fixture.files();
    std::assert_matches!(fixture.refusal(), OpenError::Version { found, known: 2, .. } if found == "99");
    std::assert_matches!(offline::repair(&fixture.directory, NOW), Err(OpenError::Version { .. }));
    assert!(before == fixture.files());
}

#[test]
fn an_empty_or_garbled_version_file_is_rewritten() {
    for text in ["", "\0\0", "\u{12}\n"] {
        let (fixture, expected) = Fixture::populated();
        fs::write(fixture.path().join("VERSION"), text).unwrap();
        assert_eq!(fixture.contents().unwrap(), expected);
        assert_eq!(fs::read(fixture.path().join("VERSION")).unwrap(), b"2\n");
    }
}

#[test]
fn an_interrupted_creation_starts_over() {
    let fixture = Fixture::new();
    fixture.contents().unwrap();
    fs::write(fixture.path().join("VERSION"), "").unwrap();
    fs::remove_file(fixture.path().join(manifest::FILE)).unwrap();
    assert_eq!(fixture.contents().unwrap(), Contents::new());
}

#[test]
fn a_store_that_must_exist_is_not_created() {
    let mut fixture = Fixture::new();
    fixture.directory.must_exist = true;
    std::assert_matches!(fixture.open().err(), Some(OpenError::Missing(_)));
    assert!(fixture.files().is_empty());
}

#[test]
fn everything_survives_a_restart() {
    let (fixture, mut expected, mut machine) = (Fixture::new(), Contents::new(), StateMachine::default());
    for round in 0..6 {
        let mut disk = fixture.open().unwrap();
        assert_eq!((contents(&machine), disk.view.machine()), (expected.clone(), machine));
        fill(&mut disk, &format!("round-{}", round % 2), 37, &mut expected);
        machine = disk.view.machine();
        // Dropping the store without closing it leaves the files as a killed process does.
        if round % 3 == 0 {
            disk.close();
        }
    }
    assert_eq!(fixture.contents().unwrap(), expected);
    let files = fixture.files().len();
    assert!(files < 25, "old segments and checkpoints are removed, but there are {files} files");
}

#[test]
fn an_entry_may_be_larger_than_a_segment() {
    let (fixture, large) = (Fixture::new(), "x".repeat(10_000));
    let mut disk = fixture.open().unwrap();
    ["a", "b", "c"].into_iter().for_each(|key| drop(disk.commit(put(key, &large)).unwrap()));
    drop(disk);
    assert_eq!(fixture.contents().unwrap().into_values().collect::<Vec<_>>(), [&*large; 3]);
}
