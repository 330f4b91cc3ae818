//! The backup file: the whole state and a few attached files.
//!
//! ```text
//! "CORTSNAP", format version (4 bytes, little-endian), a frame with the header, encrypted frames with compressed items
//! ```
//! Without a passphrase the header has the key, so the file must be protected like the data itself.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::num::NonZeroU32;

use bytes::Bytes;
use corten_base::Timestamp;
use ring::pbkdf2;
use serde::{Deserialize, Serialize};

use crate::chunks::{self, Assembler, Chunk};
use crate::frame;
use crate::keyring::{self, Keyring, Secret};
use crate::machine::StateMachine;
use crate::members::Peer;
use crate::model::Revision;

const MAGIC: &[u8; 8] = b"CORTSNAP";
const VERSION: u32 = 1;
const PBKDF2_ITERATIONS: NonZeroU32 = NonZeroU32::new(600_000).unwrap();
/// Limit for a decompressed item.
const MAX_ITEM_BYTES: u64 = 64 << 20;

#[derive(Serialize, Deserialize)]
struct Header {
    created_millis: i64,
    key: Key,
}

#[derive(Serialize, Deserialize)]
enum Key {
    Included(Secret),
    /// Derived from a passphrase by PBKDF2-HMAC-SHA256, with this salt.
    Derived([u8; 16]),
}

#[derive(Serialize, Deserialize)]
enum Item {
    File(String, Bytes),
    Chunk(Chunk),
}

/// Why a backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// It is another kind of file.
    #[error("it is not a snapshot of Corten: use a file from `corten snapshot save`")]
    NotABackup,
    /// A later release wrote it.
    #[error("it has format version {0}, and this release reads up to {VERSION}: use the release that wrote it")]
    Version(u32),
    /// Its end is missing.
    #[error("it is truncated: copy it again, or use another snapshot")]
    Truncated,
    /// Its content was changed.
    #[error("it is corrupt (checksum mismatch): copy it again, or use another snapshot")]
    Corrupt,
    /// The passphrase is missing or wrong.
    #[error("it is encrypted, and the passphrase is missing or wrong: pass the right --snapshot-passphrase-file")]
    Passphrase,
    /// Reading failed.
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for BackupError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => Self::Truncated,
            io::ErrorKind::InvalidData => Self::Corrupt,
            _ => Self::Io(error),
        }
    }
}

/// A store's state at one revision.
pub struct Backup {
    pub(crate) machine: StateMachine,
    /// Creation time.
    pub created: Timestamp,
    /// Small files that belong to it, by name.
    pub files: BTreeMap<String, Bytes>,
    /// Whether it was read from a file that a passphrase protects.
    pub has_passphrase: bool,
}

impl Backup {
    pub(crate) fn new(machine: StateMachine, created: Timestamp) -> Self {
        Self { machine, created, files: BTreeMap::new(), has_passphrase: false }
    }

    /// Returns the revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.machine.revision
    }

    /// Returns the epoch.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.machine.epoch()
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn keys(&self) -> usize {
        self.machine.objects().count()
    }

    /// Returns the keys and their values, in order.
    pub fn values(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.machine.objects().map(|(key, entry)| (key, &entry.value))
    }

    /// Replaces a value. `stamp` is the offset at which it gets the revision.
    pub fn put(&mut self, key: &Bytes, value: Bytes, stamp: u32) {
        self.machine.put(key, value, Some(stamp), 0);
        self.machine.revision += 1;
    }

    /// Removes a key.
    pub fn delete(&mut self, key: &Bytes) {
        self.machine.delete(key);
    }

    /// Returns the members of the store that it was taken from; none if that was not replicated.
    pub fn peers(&self) -> impl Iterator<Item = &Peer> {
        self.machine.membership.1.members.values()
    }

    /// Writes the backup. Blocks.
    pub fn write(&self, writer: &mut dyn Write, passphrase: Option<&[u8]>) -> io::Result<()> {
        let key =
            if passphrase.is_some() { Key::Derived(keyring::random()?) } else { Key::Included(keyring::random()?) };
        let keyring = key.keyring(passphrase).map_err(io::Error::other)?;
        let header = frame::encode(&Header { created_millis: self.created.as_millisecond(), key }, None)?;
        writer.write_all(&[MAGIC, &VERSION.to_le_bytes()[..], &header].concat())?;
        let files = self.files.iter().map(|(name, content)| Item::File(name.clone(), content.clone()));
        for item in files.chain(chunks::split(&self.machine).map(Item::Chunk)) {
            let compressed = zstd::bulk::compress(&postcard::to_vec(&item).map_err(io::Error::other)?, 1)?;
            writer.write_all(&frame::encode(&Bytes::from(compressed), Some(&keyring))?)?;
        }
        writer.flush()
    }

    /// Reads and verifies a whole backup. Blocks.
    pub fn read(mut reader: &mut dyn Read, passphrase: Option<&[u8]>) -> Result<Self, BackupError> {
        let (mut magic, mut version) = (Vec::new(), [0; 4]);
        reader.take(MAGIC.len() as u64).read_to_end(&mut magic)?;
        if !MAGIC.starts_with(&magic) {
            return Err(BackupError::NotABackup);
        }
        reader.read_exact(&mut version)?;
        if let version @ (0 | 2..) = u32::from_le_bytes(version) {
            return Err(BackupError::Version(version));
        }
        let header: Header = decode(&frame::read(&mut reader)?.ok_or(BackupError::Truncated)?)?;
        let (keyring, mut assembler, mut files) =
            (header.key.keyring(passphrase)?, Assembler::default(), BTreeMap::new());
        while let Some(mut payload) = frame::read(&mut reader)? {
            let compressed: &[u8] = decode(keyring.open(&mut payload).ok_or(BackupError::Passphrase)?)?;
            let mut item = Vec::new();
            zstd::Decoder::with_buffer(compressed)?.take(MAX_ITEM_BYTES).read_to_end(&mut item)?;
            match decode(&item)? {
                Item::File(name, content) => drop(files.insert(name, content)),
                Item::Chunk(chunk) => assembler.push(chunk),
            }
        }
        let created = Timestamp::from_millisecond(header.created_millis).map_err(|_| BackupError::Corrupt)?;
        let has_passphrase = matches!(header.key, Key::Derived(_));
        Ok(Self { machine: assembler.finish().ok_or(BackupError::Truncated)?, created, files, has_passphrase })
    }
}

impl Key {
    fn keyring(&self, passphrase: Option<&[u8]>) -> Result<Keyring, BackupError> {
        let mut secret = Secret::default();
        match self {
            Self::Included(included) => secret = *included,
            Self::Derived(salt) => {
                let passphrase = passphrase.ok_or(BackupError::Passphrase)?;
                pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, PBKDF2_ITERATIONS, salt, passphrase, &mut secret);
            }
        }
        Ok(Keyring::new(secret))
    }
}

fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, BackupError> {
    postcard::from_bytes(bytes).map_err(|_| BackupError::Corrupt)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(passphrase: Option<&[u8]>) -> (Backup, Vec<u8>) {
        let mut backup = Backup::new(StateMachine::default(), Timestamp::UNIX_EPOCH);
        backup.machine.put(&"key".into(), "value".into(), None, 0);
        backup.files.insert("file".to_owned(), "content".into());
        let mut bytes = Vec::new();
        backup.write(&mut bytes, passphrase).unwrap();
        (backup, bytes)
    }

    #[test]
    fn every_truncation_and_every_changed_byte_is_detected() {
        let (backup, bytes) = encoded(None);
        let read = Backup::read(&mut &bytes[..], None).unwrap();
        assert_eq!((read.machine, read.files), (backup.machine, backup.files));
        for offset in 0..bytes.len() {
            assert!(matches!(Backup::read(&mut &bytes[..offset], None), Err(BackupError::Truncated)), "{offset}");
            let mut changed = bytes.clone();
            changed[offset] ^= 2;
            match (offset, Backup::read(&mut &changed[..], None).err()) {
                (..8, Some(BackupError::NotABackup))
                | (8..12, Some(BackupError::Version(_)))
                | (12.., Some(BackupError::Corrupt | BackupError::Truncated)) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn a_passphrase_is_needed_if_one_was_given() {
        let (_, bytes) = encoded(Some(b"right"));
        assert_eq!(Backup::read(&mut &bytes[..], Some(b"right")).unwrap().keys(), 1);
        for wrong in [None, Some(&b"wrong"[..])] {
            assert!(matches!(Backup::read(&mut &bytes[..], wrong), Err(BackupError::Passphrase)));
        }
    }
}
