//! A member's durable state: the write-ahead log, the checkpoints, and the manifest that lists them.

mod checkpoint;
pub(crate) mod directory;
mod format1;
pub(crate) mod log;
pub(crate) mod manifest;
pub mod offline;
mod pace;
mod priority;
pub(crate) mod recovery;
#[cfg(test)]
mod tests;
pub(crate) mod writer;

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use parking_lot::Mutex;

use crate::command::{LogEntry, LogId, Membership, Payload, Vote};
use crate::error::OpenError;
use crate::frame;
use crate::history::Retention;
use crate::keyring::Keyring;
use crate::machine::{Applied, StateMachine};
use crate::members::Peer;
use crate::model::Directory;
use crate::view::View;
use directory::{CHECKPOINTS, Format, SEGMENTS};
use log::{Record, Segment};
use manifest::{Checkpoint, Identity, Manifest, Position};
use recovery::Scan;

/// File sizes, which tests reduce.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    pub(crate) segment: u64,
    /// Bytes of log after which a checkpoint is written; bounds the replay at startup.
    pub(crate) checkpoint_interval: u64,
}

pub(crate) const SIZES: Sizes = Sizes { segment: 8 << 20, checkpoint_interval: 16 << 20 };

/// The state of the disk, for other threads.
#[derive(Debug, Default)]
pub(crate) struct DiskHealth {
    /// The reserve is used up or could not be created.
    pub(crate) is_full: AtomicBool,
    /// Replicated entries wait for free space.
    pub(crate) is_stalled: AtomicBool,
    /// The error that ended all writes.
    pub(crate) failure: Mutex<Option<String>>,
}

/// An open directory. All methods block.
pub(crate) struct Disk {
    dir: PathBuf,
    sizes: Sizes,
    keyring: Arc<Keyring>,
    pub(crate) view: Arc<View>,
    pub(crate) health: Arc<DiskHealth>,
    /// Locked while files are added or removed.
    manifest: Arc<Mutex<Manifest>>,
    segment: Segment,
    last_index: u64,
    pub(crate) vote: Vote,
    /// The frames that may have unapplied entries, each with its highest index.
    unapplied: VecDeque<(u64, Position)>,
    /// Log bytes written since the last checkpoint started.
    since_checkpoint: u64,
    /// Whether the only checkpoint still lacks a second one to fall back on.
    needs_second_checkpoint: bool,
    checkpoint_bytes: u64,
    checkpoint_thread: Option<JoinHandle<io::Result<u64>>>,
    _lock: File,
}

/// Which existing checkpoints remain beside a new one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Keep {
    Previous,
    None,
}

/// Reads a directory of any supported format, without changing it.
pub(crate) fn scan(directory: &Directory, keyring: &Keyring, retention: Retention) -> Result<Scan, OpenError> {
    match directory::format(&directory.path)? {
        Format::Empty => Err(OpenError::Missing(format!("the store in {}", directory.path.display()))),
        Format::One => format1::scan(&directory.path),
        Format::Current => recovery::scan(&directory.path, keyring, retention),
    }
}

impl Disk {
    /// Opens, creates or migrates a store. Unless it is standalone, also returns the entries that are not known to be
    /// committed.
    pub(crate) fn open(
        directory: &Directory,
        retention: Retention,
        sizes: Sizes,
    ) -> Result<(Self, Option<VecDeque<LogEntry>>), OpenError> {
        let dir = &directory.path;
        let (lock, keyring) = (directory::lock(dir)?, Keyring::load(&directory.key_file)?);
        let intact = |scan: Scan| match scan.damage {
            Some(damage) => Err(OpenError::Corrupt(damage)),
            None => Ok(scan),
        };
        let rewrite = |machine| directory::rewrite(dir, &keyring, &machine, Identity::generate(), sizes.segment);
        match directory::format(dir)? {
            Format::Empty if !directory.must_exist => rewrite(StateMachine::default())?,
            Format::One => {
                rewrite(intact(format1::scan(dir)?)?.state.machine)?;
                tracing::info!("migrated the store to format 2, which is encrypted");
            }
            Format::Empty | Format::Current => {}
        }
        let mut scan = intact(scan(directory, &keyring, retention)?)?;
        // Only a store that has no encrypted data gets here without a key.
        keyring.ensure_key()?;
        let is_standalone = scan.is_standalone();
        if is_standalone {
            scan.commit(u64::MAX);
        }
        let tail = (!is_standalone).then(|| scan.tail.iter().map(|(entry, _)| entry.clone()).collect());
        let disk = Self::resume(dir.clone(), lock, keyring, scan, sizes);
        Ok((disk.map_err(OpenError::io("open the store in", dir))?, tail))
    }

    /// Prepares an intact store for writing.
    fn resume(dir: PathBuf, lock: File, keyring: Keyring, mut scan: Scan, sizes: Sizes) -> io::Result<Self> {
        let path = SEGMENTS.path(&dir, scan.end.segment);
        let segment = Segment::open(&path, scan.end)?;
        if scan.torn_bytes > 0 {
            tracing::warn!(path = %path.display(), offset = scan.end.offset, "dropping a torn write at the end of the log");
            segment.erase(scan.torn_bytes)?;
        }
        // Makes both copies equal, and durable what a killed process wrote without syncing.
        File::open(&path)?.sync_data()?;
        let state = (scan.state.machine.applied.index, !scan.is_standalone());
        scan.manifest.update(&dir, |manifest| (manifest.committed, manifest.is_replicated) = state)?;
        directory::write_version(&dir)?;
        directory::remove_unlisted(&dir, &scan.manifest)?;
        let mut disk = Self {
            dir,
            sizes,
            keyring: Arc::new(keyring),
            health: Arc::default(),
            segment,
            last_index: scan.last_index(),
            vote: scan.vote,
            unapplied: scan.tail.iter().map(|(entry, position)| (entry.id.index, *position)).collect(),
            since_checkpoint: scan.log_bytes,
            needs_second_checkpoint: matches!(scan.manifest.checkpoints[..], [only] if !only.is_empty()),
            checkpoint_bytes: 0,
            checkpoint_thread: None,
            manifest: Arc::new(Mutex::new(scan.manifest)),
            view: View::new(scan.state),
            _lock: lock,
        };
        disk.replenish_reserve();
        for damage in &scan.redundant {
            tracing::warn!("{damage}; no data is lost, and the file is being replaced; check the disk");
        }
        if !scan.redundant.is_empty()
            && let Err(error) = disk.replace_checkpoints(disk.view.machine())
        {
            log_checkpoint_error(&error);
        }
        Ok(disk)
    }

    pub(crate) fn identity(&self) -> Identity {
        self.manifest.lock().identity.clone()
    }

    /// Commits a membership of one, in a new term, after which other members can be added.
    pub(crate) fn start_replication(&mut self, peer: Peer) -> io::Result<()> {
        self.manifest.lock().update(&self.dir, |manifest| manifest.is_replicated = true)?;
        let id = self.identity().member;
        let term = self.view.read(|inner| inner.machine.applied.term).max(self.vote.term) + 1;
        self.append(&[Record::Vote(Vote { term, candidate: id, is_committed: false })])?;
        let membership = Membership { voters: vec![[id].into()], members: [(id, peer)].into() };
        self.commit(Payload::Membership(membership)).map(drop)
    }

    /// Jumps to the leader's state. The view changes before any other job can checkpoint the old one.
    pub(crate) fn install_snapshot(&mut self, machine: StateMachine) -> io::Result<()> {
        self.replace_checkpoints(machine.clone()).map(|()| self.view.replace(machine))
    }

    /// Appends and applies an entry, as the only member.
    pub(crate) fn commit(&mut self, payload: Payload) -> io::Result<Vec<Applied>> {
        let term = self.view.read(|inner| inner.machine.applied.term).max(self.vote.term).max(1);
        let entry = LogEntry { id: LogId { term, index: self.last_index + 1 }, payload };
        self.append(&[Record::Entry(entry.clone()), Record::Commit(entry.id.index)])?;
        Ok(self.view.apply(&entry))
    }

    /// Returns an index up to which the log on disk has committed entries.
    pub(crate) fn committed(&self) -> u64 {
        self.view.read(|inner| inner.machine.applied.index).min(self.last_index)
    }

    /// Appends records as one frame and syncs it. On error, none of them is in the log.
    pub(crate) fn append(&mut self, records: &[Record]) -> io::Result<()> {
        if let Some(failure) = &*self.health.failure.lock() {
            return Err(io::Error::other(failure.clone()));
        }
        let frame = frame::encode(&records, Some(&self.keyring))?;
        if self.segment.is_too_small_for(&frame) {
            self.start_segment(frame.len() as u64)?;
        }
        let position = self.segment.end;
        if let Err(error) = self.segment.append(&frame) {
            self.health.is_full.fetch_or(log::is_disk_full(&error), Ordering::Relaxed);
            let failure = || format!("the write-ahead log failed ({error}): fix the disk, then restart corten");
            *self.health.failure.lock() = self.segment.has_failed.then(failure);
            return Err(error);
        }
        self.since_checkpoint += frame.len() as u64;
        let committed = self.committed();
        while self.unapplied.pop_front_if(|(index, _)| *index <= committed).is_some() {}
        for record in records {
            match record {
                Record::Entry(entry) => {
                    self.last_index = entry.id.index;
                    self.unapplied.push_back((entry.id.index, position));
                }
                Record::Truncate(index) => self.last_index = self.last_index.min(*index),
                Record::Vote(vote) => self.vote = *vote,
                Record::Commit(_) => {}
            }
        }
        Ok(())
    }

    fn start_segment(&mut self, min_bytes: u64) -> io::Result<()> {
        let mut manifest = self.manifest.lock();
        let start = Position { segment: self.segment.end.segment + 1, offset: 0 };
        let path = SEGMENTS.path(&self.dir, start.segment);
        match log::create(&path, self.sizes.segment.max(min_bytes)) {
            Err(error) if log::is_disk_full(&error) => {
                if !self.health.is_full.swap(true, Ordering::Relaxed) {
                    tracing::error!("the disk of the data directory is full; accepting only deletions and updates");
                }
                match fs::rename(self.dir.join(log::RESERVE), &path) {
                    Ok(()) => corten_base::sync_dir(&self.dir)?,
                    Err(_) => drop(log::create(&path, log::small(self.sizes.segment).max(min_bytes))?),
                }
            }
            result => drop(result?),
        }
        let (segment, committed) = (Segment::open(&path, start)?, self.committed());
        manifest.update(&self.dir, |manifest| {
            (manifest.last_segment, manifest.last_segment_bytes) = (start.segment, segment.allocated);
            manifest.committed = committed;
        })?;
        self.segment = segment;
        Ok(())
    }

    /// Creates the reserve if it is missing, and updates [`DiskHealth::is_full`].
    pub(crate) fn replenish_reserve(&self) {
        let path = self.dir.join(log::RESERVE);
        let is_present = fs::metadata(&path).is_ok_and(|file| file.len() == self.sizes.segment);
        // A failed attempt takes all free space for a moment, so it is made only if it can succeed.
        let is_full = !is_present
            && (free_bytes(&self.dir) < 2 * self.sizes.segment || log::create(&path, self.sizes.segment).is_err());
        if self.health.is_full.swap(is_full, Ordering::Relaxed) && !is_full {
            tracing::info!("the disk of the data directory has space again");
        }
    }

    /// Starts a background checkpoint if one is due. Commits continue meanwhile.
    pub(crate) fn checkpoint_if_due(&mut self) {
        if self.checkpoint_thread.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return;
        }
        self.join_checkpoint().unwrap_or_else(|error| log_checkpoint_error(&error));
        // A large state is checkpointed less often, so that checkpoint I/O stays proportional to log I/O.
        let is_due = self.since_checkpoint > self.sizes.checkpoint_interval.max(self.checkpoint_bytes);
        if is_due || self.needs_second_checkpoint {
            let machine = self.view.machine();
            // Other members can commit an entry before it is in this log.
            if machine.applied.index <= self.last_index {
                self.start_checkpoint(machine, Keep::Previous).unwrap_or_else(|error| log_checkpoint_error(&error));
            }
        }
    }

    /// Makes `machine` the only checkpoint. It may be ahead of the log.
    pub(crate) fn replace_checkpoints(&mut self, machine: StateMachine) -> io::Result<()> {
        let index = machine.applied.index;
        self.join_checkpoint().unwrap_or_else(|error| log_checkpoint_error(&error));
        self.start_checkpoint(machine, Keep::None)?;
        self.join_checkpoint()?;
        self.last_index = self.last_index.max(index);
        self.needs_second_checkpoint = index > 0;
        Ok(())
    }

    /// Rewrites all files with a new key, and forgets the old keys.
    pub(crate) fn rotate_key(&mut self) -> io::Result<()> {
        self.join_checkpoint().unwrap_or_else(|error| log_checkpoint_error(&error));
        let keyring = self.keyring.duplicate();
        keyring.add_key()?;
        keyring.save()?;
        self.keyring = Arc::new(keyring);
        self.start_segment(0)
    }

    /// Completes [`Self::rotate_key`]. Returns false while entries under the old key are not applied.
    pub(crate) fn drop_old_keys(&mut self, first_segment: u64) -> io::Result<bool> {
        let machine = self.view.machine();
        if machine.applied.index > self.last_index || self.replay_start(machine.applied.index).segment < first_segment {
            return Ok(false);
        }
        self.replace_checkpoints(machine)?;
        self.keyring.drop_old_keys();
        self.keyring.save().map(|()| true)
    }

    pub(crate) fn last_segment(&self) -> u64 {
        self.segment.end.segment
    }

    /// Records how far the log reaches, so that damage to its last frame cannot be taken for a torn write.
    pub(crate) fn close(mut self) {
        self.join_checkpoint().unwrap_or_else(|error| log_checkpoint_error(&error));
        let committed = self.committed();
        if let Err(error) = self.manifest.lock().update(&self.dir, |manifest| manifest.committed = committed) {
            tracing::warn!(%error, "cannot update the store's manifest");
        }
    }

    /// Returns the position of the first frame with entries after `index`.
    fn replay_start(&self, index: u64) -> Position {
        self.unapplied.iter().find(|(highest, _)| *highest > index).map_or(self.segment.end, |(_, position)| *position)
    }

    fn start_checkpoint(&mut self, machine: StateMachine, keep: Keep) -> io::Result<()> {
        (self.since_checkpoint, self.needs_second_checkpoint) = (0, false);
        let number = self.manifest.lock().checkpoints.last().map_or(0, |last| last.number) + 1;
        let index = machine.applied.index;
        let checkpoint = Checkpoint { number, index, start: self.replay_start(index) };
        let (dir, keyring, manifest, vote) = (self.dir.clone(), self.keyring.clone(), self.manifest.clone(), self.vote);
        let write = move || {
            priority::set_normal_priority();
            let size = checkpoint::write(&CHECKPOINTS.path(&dir, number), &machine, &keyring)?;
            let mut manifest = manifest.lock();
            manifest.update(&dir, |manifest| {
                let previous = manifest.checkpoints.pop().filter(|_| keep == Keep::Previous);
                manifest.checkpoints = previous.into_iter().chain([checkpoint]).collect();
                (manifest.vote, manifest.committed) = (vote, manifest.committed.max(index));
            })?;
            directory::remove_unlisted(&dir, &manifest).map(|()| size)
        };
        self.checkpoint_thread = Some(std::thread::Builder::new().name("store-checkpoint".to_owned()).spawn(write)?);
        Ok(())
    }

    /// Waits for the checkpoint in progress.
    fn join_checkpoint(&mut self) -> io::Result<()> {
        if let Some(thread) = self.checkpoint_thread.take() {
            self.checkpoint_bytes = thread.join().map_err(|_| io::Error::other("the checkpoint thread panicked"))??;
        }
        Ok(())
    }
}

/// Returns the space that this process can use on a directory's file system.
pub(crate) fn free_bytes(dir: &std::path::Path) -> u64 {
    let blocks =
        |disk: &rustix::fs::StatVfs| if rustix::process::geteuid().is_root() { disk.f_bfree } else { disk.f_bavail };
    rustix::fs::statvfs(dir).map_or(u64::MAX, |disk| blocks(&disk).saturating_mul(disk.f_frsize))
}

fn log_checkpoint_error(error: &io::Error) {
    tracing::warn!(%error, "cannot write a store checkpoint; the write-ahead log grows until one succeeds");
}
