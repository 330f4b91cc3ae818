//! Reads the format of release 0.1.0, for its migration.
//!
//! ```text
//! log-<first index>     frames of entries: index, term, time, command
//! checkpoint-<index>    "CORTCKP1", applied index, revision, compacted, leases, keys, CRC-32C of all before it
//! ```
//! Integers are little-endian; byte strings and lists have a 32-bit length. Nothing is encrypted.

use std::fs;
use std::path::Path;

use bytes::{Buf, Bytes};
use imbl::OrdSet;

use super::directory::{FORMAT_1_CHECKPOINTS, FORMAT_1_SEGMENTS, Series};
use super::manifest::Manifest;
use super::recovery::{Scan, as_damage};
use crate::command::{Command, LogId};
use crate::error::{Damage, OpenError};
use crate::frame::{self, Rest};
use crate::history::Retention;
use crate::machine::{Lease, StateMachine};
use crate::model::{Compare, Entry, Op, Txn};
use crate::view::Inner;

/// Recovers the state that release 0.1.0 would start with, or else the most recent one.
pub(crate) fn scan(dir: &Path) -> Result<Scan, OpenError> {
    let checkpoints = FORMAT_1_CHECKPOINTS.list(dir).map_err(OpenError::io("list", dir))?;
    let segments = FORMAT_1_SEGMENTS.list(dir).map_err(OpenError::io("list", dir))?;
    let is_log_complete = segments.first() == Some(&1) || checkpoints.is_empty();
    let (mut best, mut found): (Option<Scan>, Vec<Damage>) = (None, Vec::new());
    for index in checkpoints.iter().copied().chain(is_log_complete.then_some(0)) {
        let mut machine = StateMachine::default();
        let path = FORMAT_1_CHECKPOINTS.path(dir, index);
        if let Some(damage) = as_damage(if index == 0 { Ok(()) } else { read_checkpoint(&path, &mut machine) })? {
            found.push(damage);
            continue;
        }
        let mut end = 0;
        let mut damage = as_damage(replay(dir, &segments, &mut machine, &mut end))?;
        // If the user moved log files away and went on, later checkpoints belong to the abandoned history.
        let is_continued =
            checkpoints.first() == Some(&index) && end >= index && is_log_newer(dir, &segments, &checkpoints);
        if let Some(newest) = checkpoints.last().filter(|newest| end < **newest && !is_continued) {
            damage.get_or_insert_with(|| Damage::new(dir, format!("lacks the log up to entry {newest}")));
        }
        let scan = Scan { damage, ..Scan::new(Manifest::default(), Inner::new(machine, Retention::default())) };
        best = best.filter(|best| best.last_index() > scan.last_index()).or(Some(scan));
        if best.as_ref().is_some_and(|scan| scan.damage.is_none()) {
            break;
        }
    }
    match best {
        Some(scan) => Ok(Scan { redundant: found, ..scan }),
        None => Err(OpenError::Unrecoverable(found.pop().unwrap_or_else(|| Damage::new(dir, "has no data")))),
    }
}

fn is_log_newer(dir: &Path, segments: &[u64], checkpoints: &[u64]) -> bool {
    let modified = |series: Series, all: &[u64]| fs::metadata(series.path(dir, *all.last()?)).ok()?.modified().ok();
    modified(FORMAT_1_SEGMENTS, segments) > modified(FORMAT_1_CHECKPOINTS, checkpoints)
}

/// Applies the log. `end` is the index up to which it reaches, whether or not those entries are needed.
fn replay(dir: &Path, segments: &[u64], machine: &mut StateMachine, end: &mut u64) -> Result<(), OpenError> {
    let last = segments.last().ok_or_else(|| OpenError::Corrupt(Damage::new(dir, "has no log")))?;
    let first = segments.iter().rposition(|start| *start <= machine.applied.index + 1).unwrap_or(0);
    for start in &segments[first..] {
        let path = FORMAT_1_SEGMENTS.path(dir, *start);
        let bytes = fs::read(&path).map_err(|error| OpenError::read(&path, error))?;
        let corrupt = |offset: usize, why: &str| OpenError::Corrupt(Damage::at(&path, offset, why));
        let mut offset = 0;
        *end = start.saturating_sub(1);
        while let Some((payload, next)) = frame::at(&bytes, offset) {
            let mut payload = &bytes[payload];
            while !payload.is_empty() {
                let (index, command) = entry(&mut payload).ok_or_else(|| corrupt(offset, "invalid entry"))?;
                *end = index;
                match machine.applied.index {
                    applied if index <= applied => {}
                    applied if index == applied + 1 => apply(machine, index, command),
                    applied => return Err(corrupt(offset, &format!("entry {index} follows entry {applied}"))),
                }
            }
            offset = next;
        }
        match frame::rest(&bytes, offset) {
            Rest::Zeros => {}
            Rest::Torn(_) if start == last => {}
            _ => return Err(corrupt(offset, "checksum mismatch before acknowledged writes")),
        }
    }
    Ok(())
}

fn apply(machine: &mut StateMachine, index: u64, mut command: Command) {
    // In this format, a put with an expired lease stores the key without one.
    if let Command::Txn(txn) = &mut command {
        for op in &mut txn.then {
            if let Op::Put { lease, .. } = op
                && machine.check_lease(*lease).is_err()
            {
                *lease = 0;
            }
        }
    }
    machine.applied = LogId { term: 1, index };
    // Revoking an unknown lease changes nothing in either format.
    let _ = machine.execute(&command, &mut Vec::new());
}

fn entry(from: &mut &[u8]) -> Option<(u64, Command)> {
    let (index, _term, _time) = (number(from)?, number(from)?, number(from)?);
    let command = match from.try_get_u8().ok()? {
        0 => Command::Txn(Txn { compare: list(from, compare)?, then: list(from, op)? }),
        1 => Command::Grant { id: number(from)?.cast_signed(), ttl_millis: number(from)? },
        2 => Command::Revoke { id: number(from)?.cast_signed() },
        3 => Command::Compact { revision: number(from)? },
        _ => return None,
    };
    Some((index, command))
}

fn compare(from: &mut &[u8]) -> Option<Compare> {
    match from.try_get_u8().ok()? {
        0 => Some(Compare::ModRevision(bytes(from)?, number(from)?)),
        1 => Some(Compare::CreateRevision(bytes(from)?, number(from)?)),
        _ => None,
    }
}

fn op(from: &mut &[u8]) -> Option<Op> {
    match from.try_get_u8().ok()? {
        0 => Some(Op::Put {
            key: bytes(from)?,
            value: bytes(from)?,
            stamp: stamp(from)?,
            lease: number(from)?.cast_signed(),
        }),
        1 => Some(Op::Delete { key: bytes(from)? }),
        _ => None,
    }
}

fn read_checkpoint(path: &Path, machine: &mut StateMachine) -> Result<(), OpenError> {
    let file = fs::read(path).map_err(|error| OpenError::read(path, error))?;
    let body = file.split_last_chunk().filter(|(body, sum)| crc32c::crc32c(body) == u32::from_le_bytes(**sum));
    body.and_then(|(body, _)| decode_checkpoint(&mut body.strip_prefix(b"CORTCKP1")?, machine))
        .ok_or_else(|| OpenError::Corrupt(Damage::new(path, "is corrupt (checksum mismatch)")))
}

fn decode_checkpoint(from: &mut &[u8], machine: &mut StateMachine) -> Option<()> {
    machine.applied = LogId { term: 1, index: number(from)? };
    (machine.revision, machine.compacted) = (number(from)?, number(from)?);
    for (id, ttl_millis) in list(from, |from| Some((number(from)?, number(from)?)))? {
        machine.leases.insert(id.cast_signed(), Lease { ttl_millis, keys: OrdSet::new() });
    }
    for _ in 0..from.try_get_u32_le().ok()? {
        let (key, value) = (bytes(from)?, bytes(from)?);
        let (create_revision, mod_revision, version) = (number(from)?, number(from)?, number(from)?);
        let (lease, stamp) = (number(from)?.cast_signed(), stamp(from)?);
        machine.load(key, Entry { value, create_revision, mod_revision, version, lease, stamp });
    }
    from.is_empty().then_some(())
}

fn list<T>(from: &mut &[u8], element: impl Fn(&mut &[u8]) -> Option<T>) -> Option<Vec<T>> {
    (0..from.try_get_u32_le().ok()?).map(|_| element(from)).collect()
}

fn number(from: &mut &[u8]) -> Option<u64> {
    from.try_get_u64_le().ok()
}

fn stamp(from: &mut &[u8]) -> Option<Option<u32>> {
    from.try_get_u32_le().ok().map(|stamp| (stamp != u32::MAX).then_some(stamp))
}

fn bytes(from: &mut &[u8]) -> Option<Bytes> {
    let length = from.try_get_u32_le().ok()?.try_into().ok()?;
    from.split_off(..length).map(Bytes::copy_from_slice)
}
