//! The manifest: which files make up the store. A listed file must exist, and no other is ever read.
//!
//! The file has two identical copies, which are overwritten one after the other. So an update needs no free space,
//! survives a power failure, and damage to one copy loses nothing.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::directory::{CHECKPOINTS, SEGMENTS};
use crate::command::Vote;
use crate::error::{Damage, OpenError};
use crate::frame;
use crate::keyring::random_id;

pub(crate) const FILE: &str = "MANIFEST";
const COPY_BYTES: usize = 4096;

/// The IDs of this member and its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) cluster: u64,
    pub(crate) member: u64,
    /// Addresses of members: those that invited this one, or those given after all addresses changed.
    pub(crate) seeds: Vec<SocketAddr>,
}

impl Identity {
    /// Returns the identity of the first member of a new cluster.
    pub(crate) fn generate() -> Self {
        Self { cluster: random_id(), member: random_id(), seeds: Vec::new() }
    }
}

/// The location of a frame in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
}

/// A point from which the state can be recovered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    /// Number of its file.
    pub(crate) number: u64,
    /// Index of the last entry that it includes.
    pub(crate) index: u64,
    /// All later entries are at or after this position.
    pub(crate) start: Position,
}

impl Checkpoint {
    /// Whether it is the empty state, which has no file.
    pub(crate) fn is_empty(&self) -> bool {
        self.index == 0
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) identity: Identity,
    /// One or two, oldest first. Each is sufficient.
    pub(crate) checkpoints: Vec<Checkpoint>,
    pub(crate) last_segment: u64,
    /// The size of that segment when it was created.
    pub(crate) last_segment_bytes: u64,
    /// The vote when the newest checkpoint started. The log has later ones.
    pub(crate) vote: Vote,
    /// The log has committed entries at least up to this index.
    pub(crate) committed: u64,
    /// Whether there may be other members, even if damage hides the entries that added them.
    pub(crate) is_replicated: bool,
}

impl Manifest {
    pub(crate) fn new(identity: Identity, checkpoint: Checkpoint, last_segment_bytes: u64) -> Self {
        let (checkpoints, last_segment) = (vec![checkpoint], checkpoint.start.segment);
        Self { identity, checkpoints, last_segment, last_segment_bytes, ..Self::default() }
    }

    /// Reads the manifest. Also returns damage to one of the copies.
    pub(crate) fn read(dir: &Path) -> Result<(Self, Option<Damage>), OpenError> {
        let path = dir.join(FILE);
        let bytes = std::fs::read(&path).map_err(|error| OpenError::read(&path, error))?;
        let copy = |offset| postcard::from_bytes::<Self>(&bytes[frame::at(&bytes, offset)?.0]).ok();
        let damage = |offset| Damage::at(&path, offset, "checksum mismatch");
        match (copy(0), copy(COPY_BYTES)) {
            (Some(first), second) => Ok((first, second.is_none().then(|| damage(COPY_BYTES)))),
            (None, Some(second)) => Ok((second, Some(damage(0)))),
            (None, None) => Err(OpenError::Corrupt(damage(0))),
        }
    }

    /// Lists all files of the directory, in place of a lost manifest.
    pub(crate) fn guess(dir: &Path) -> io::Result<Self> {
        let segments = SEGMENTS.list(dir)?;
        let start = Position { segment: segments.first().copied().unwrap_or(1), offset: 0 };
        let empty = Checkpoint { number: 0, index: 0, start };
        let files = CHECKPOINTS.list(dir)?.into_iter().map(|number| Checkpoint { number, index: u64::MAX, start });
        let checkpoints = (segments.first() == Some(&1)).then_some(empty).into_iter().chain(files).collect();
        Ok(Self { checkpoints, last_segment: segments.last().copied().unwrap_or(1), ..Self::default() })
    }

    /// Replaces the file.
    pub(crate) fn create(&self, dir: &Path) -> io::Result<()> {
        corten_base::write_atomic(&dir.join(FILE), &self.encode()?.repeat(2)[..], 0o600)
    }

    /// Saves a change in place, after which `self` has it too.
    pub(crate) fn update(&mut self, dir: &Path, change: impl FnOnce(&mut Self)) -> io::Result<()> {
        let mut changed = self.clone();
        change(&mut changed);
        let (copy, file) = (changed.encode()?, File::options().write(true).open(dir.join(FILE))?);
        for offset in [0, COPY_BYTES] {
            file.write_all_at(&copy, offset as u64)?;
            file.sync_data()?;
        }
        *self = changed;
        Ok(())
    }

    fn encode(&self) -> io::Result<Vec<u8>> {
        let mut copy = frame::encode(self, None)?;
        if copy.len() > COPY_BYTES {
            return Err(io::Error::other("the manifest is too large"));
        }
        copy.resize(COPY_BYTES, 0);
        Ok(copy)
    }
}
