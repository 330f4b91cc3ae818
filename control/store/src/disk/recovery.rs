//! Reads a store's files and finds any damage. Changes nothing.

use std::collections::VecDeque;
use std::fs;
use std::path::Path;

use super::checkpoint;
use super::directory::{self, CHECKPOINTS, SEGMENTS};
use super::log::Record;
use super::manifest::{self, Checkpoint, Manifest, Position};
use crate::command::{LogEntry, Membership, Payload, Vote};
use crate::error::{Damage, OpenError};
use crate::frame::{self, Rest};
use crate::history::Retention;
use crate::keyring::Keyring;
use crate::machine::StateMachine;
use crate::view::Inner;

/// The contents of a directory.
pub(crate) struct Scan {
    pub(crate) manifest: Manifest,
    /// The result of the entries that are known to be committed.
    pub(crate) state: Inner,
    /// The later entries, with their frames.
    pub(crate) tail: VecDeque<(LogEntry, Position)>,
    pub(crate) vote: Vote,
    /// The end of the last intact frame.
    pub(crate) end: Position,
    /// Length of an interrupted write there.
    pub(crate) torn_bytes: usize,
    /// Size of the log after the newest checkpoint.
    pub(crate) log_bytes: u64,
    /// The damage at which the data ends early.
    pub(crate) damage: Option<Damage>,
    /// Damage to files that are not needed.
    pub(crate) redundant: Vec<Damage>,
}

/// Recovers as much as possible. Starts at the oldest checkpoint that works, so that recent history is available too.
pub(crate) fn scan(dir: &Path, keyring: &Keyring, retention: Retention) -> Result<Scan, OpenError> {
    let (mut found, mut lost_manifest) = (Vec::new(), None);
    let manifest = match read_manifest(dir) {
        Ok((manifest, damage)) => {
            found.extend(damage);
            manifest
        }
        Err(OpenError::Corrupt(damage)) => {
            lost_manifest = Some(damage);
            Manifest::guess(dir).map_err(OpenError::io("list", dir))?
        }
        Err(error) => return Err(error),
    };
    let mut best: Option<Scan> = None;
    for checkpoint in &manifest.checkpoints {
        let path = CHECKPOINTS.path(dir, checkpoint.number);
        let loaded = match &best {
            Some(scan) if scan.damage.is_none() && lost_manifest.is_none() => {
                checkpoint::verify(&path, keyring).map(|()| None)
            }
            _ if checkpoint.is_empty() => Ok(Some(StateMachine::default())),
            _ => checkpoint::read(&path, keyring).map(Some),
        };
        match loaded {
            Ok(None) => {}
            Ok(Some(machine)) if lost_manifest.is_none() && machine.applied.index != checkpoint.index => {
                found.push(Damage::new(&path, "is not the checkpoint that the manifest lists"));
            }
            Ok(Some(machine)) => {
                let mut scan = Scan::new(manifest.clone(), Inner::new(machine, retention));
                scan.damage = as_damage(scan.replay(dir, checkpoint, keyring))?;
                if scan.damage.is_some() {
                    // A gap starts at the damaged end of the previous segment.
                    scan.damage = scan.redundant.pop().or(scan.damage);
                }
                found.extend(scan.redundant.drain(..).chain(scan.damage.clone()));
                best = best.filter(|best| best.last_index() > scan.last_index()).or(Some(scan));
            }
            Err(error) => found.extend(as_damage(Err(error))?),
        }
    }
    let Some(mut scan) = best else {
        let damage = found.pop().or(lost_manifest).unwrap_or_else(|| Damage::new(dir, "has no data"));
        return Err(OpenError::Unrecoverable(damage));
    };
    scan.damage = scan.damage.or(lost_manifest);
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found.dedup();
    scan.redundant = found.into_iter().filter(|damage| Some(damage) != scan.damage.as_ref()).collect();
    Ok(scan)
}

/// Separates damage from other errors.
pub(crate) fn as_damage(result: Result<(), OpenError>) -> Result<Option<Damage>, OpenError> {
    match result {
        Err(OpenError::Corrupt(damage)) => Ok(Some(damage)),
        result => result.map(|()| None),
    }
}

fn read_manifest(dir: &Path) -> Result<(Manifest, Option<Damage>), OpenError> {
    let (manifest, damage) = Manifest::read(dir)?;
    // A segment is listed before it receives a frame.
    if directory::has_frames_after(dir, manifest.last_segment).map_err(OpenError::io("list", dir))? {
        return Err(OpenError::Corrupt(Damage::new(&dir.join(manifest::FILE), "is older than the log")));
    }
    Ok((manifest, damage))
}

impl Scan {
    pub(crate) fn new(manifest: Manifest, state: Inner) -> Self {
        let (vote, tail, end, redundant) = (manifest.vote, VecDeque::new(), Position::default(), Vec::new());
        Self { manifest, state, tail, vote, end, torn_bytes: 0, log_bytes: 0, damage: None, redundant }
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.state.machine.applied.index + self.tail.len() as u64
    }

    /// Returns the members according to the latest entry, committed or not.
    pub(crate) fn membership(&self) -> &Membership {
        let latest = self.tail.iter().rev().find_map(|(entry, _)| match &entry.payload {
            Payload::Membership(membership) => Some(membership),
            _ => None,
        });
        latest.unwrap_or(&self.state.machine.membership.1)
    }

    /// Whether this member has no others.
    pub(crate) fn is_standalone(&self) -> bool {
        let (identity, members) = (&self.manifest.identity, &self.membership().members);
        match members.len() {
            _ if self.damage.is_some() && self.manifest.is_replicated => false,
            0 => identity.seeds.is_empty(),
            // The ID is 0 if the manifest was lost.
            1 => members.contains_key(&identity.member) || identity.member == 0,
            _ => false,
        }
    }

    /// Applies the entries up to `index`.
    pub(crate) fn commit(&mut self, index: u64) {
        while let Some((entry, _)) = self.tail.pop_front_if(|(entry, _)| entry.id.index <= index) {
            self.state.apply(&entry, &mut Vec::new());
        }
    }

    fn replay(&mut self, dir: &Path, checkpoint: &Checkpoint, keyring: &Keyring) -> Result<(), OpenError> {
        for segment in checkpoint.start.segment..=self.manifest.last_segment {
            self.end = checkpoint.start.max(Position { segment, offset: 0 });
            self.replay_segment(&SEGMENTS.path(dir, segment), keyring)?;
        }
        let (last, committed) = (self.last_index(), self.manifest.committed);
        if last < committed {
            let what = format!("ends at entry {last}, although {committed} entries were committed");
            return Err(OpenError::Corrupt(Damage::new(&SEGMENTS.path(dir, self.end.segment), what)));
        }
        self.commit(committed);
        Ok(())
    }

    fn replay_segment(&mut self, path: &Path, keyring: &Keyring) -> Result<(), OpenError> {
        let mut bytes = fs::read(path).map_err(|error| OpenError::read(path, error))?;
        let corrupt = |offset: usize, why: &str| OpenError::Corrupt(Damage::at(path, offset, why));
        let newest = self.manifest.checkpoints.last().map(|checkpoint| checkpoint.start);
        let mut offset = usize::try_from(self.end.offset).unwrap_or(usize::MAX);
        while let Some((payload, next)) = frame::at(&bytes, offset) {
            let plain = keyring.open(&mut bytes[payload]).ok_or_else(|| keyring.error(path.display()))?;
            let records: Vec<Record> = postcard::from_bytes(plain).map_err(|_| corrupt(offset, "invalid record"))?;
            records.into_iter().try_for_each(|record| self.add(record)).map_err(|why| corrupt(offset, &why))?;
            if Some(self.end) >= newest {
                self.log_bytes += (next - offset) as u64;
            }
            (offset, self.end.offset) = (next, next as u64);
        }
        let is_last = self.end.segment == self.manifest.last_segment;
        if offset > bytes.len() || is_last && (bytes.len() as u64) < self.manifest.last_segment_bytes {
            return Err(corrupt(bytes.len(), "truncated"));
        }
        match frame::rest(&bytes, offset) {
            Rest::Zeros => {}
            Rest::Torn(length) if is_last => self.torn_bytes = length,
            // Without Raft every frame has an entry, so the loss of one shows as a gap in what follows.
            Rest::Torn(_) if self.is_standalone() && self.membership().members.is_empty() => {
                self.redundant.push(Damage::at(path, offset, "checksum mismatch"));
            }
            _ => return Err(corrupt(offset, "checksum mismatch before acknowledged writes")),
        }
        Ok(())
    }

    fn add(&mut self, record: Record) -> Result<(), String> {
        let (applied, last) = (self.state.machine.applied.index, self.last_index());
        match record {
            Record::Entry(entry) if entry.id.index <= applied => {}
            Record::Entry(entry) if entry.id.index == last + 1 => self.tail.push_back((entry, self.end)),
            Record::Entry(entry) => return Err(format!("entry {} follows entry {last}", entry.id.index)),
            Record::Truncate(index) => self.tail.retain(|(entry, _)| entry.id.index <= index),
            Record::Commit(index) => self.commit(index),
            Record::Vote(vote) if (vote.term, vote.is_committed) < (self.vote.term, self.vote.is_committed) => {}
            Record::Vote(vote) => self.vote = vote,
        }
        Ok(())
    }
}
