//! Checkpoint files: the whole state, one encrypted frame per chunk. They allow earlier log segments to be deleted.

use std::fs::{self, File};
use std::io::{self, BufReader, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use crate::chunks::{self, Assembler, Chunk};
use crate::error::{Damage, OpenError};
use crate::frame;
use crate::keyring::Keyring;
use crate::machine::StateMachine;

/// Writes a checkpoint durably, and returns its size.
pub(crate) fn write(path: &Path, machine: &StateMachine, keyring: &Keyring) -> io::Result<u64> {
    let write = || {
        let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        chunks::split(machine).try_for_each(|chunk| file.write_all(&frame::encode(&chunk, Some(keyring))?))?;
        file.sync_all()?;
        path.parent().map_or(Ok(()), corten_base::sync_dir)?;
        Ok(file.metadata()?.len())
    };
    write().inspect_err(|_| drop(fs::remove_file(path)))
}

pub(crate) fn read(path: &Path, keyring: &Keyring) -> Result<StateMachine, OpenError> {
    let mut assembler = Assembler::default();
    for_each_frame(path, |payload| {
        assembler.push(decode(path, payload, keyring)?);
        Ok(())
    })?;
    assembler.finish().ok_or_else(|| truncated(path))
}

/// Checks that a checkpoint is complete and intact, without loading it.
pub(crate) fn verify(path: &Path, keyring: &Keyring) -> Result<(), OpenError> {
    let mut last = None;
    for_each_frame(path, |payload| {
        last = Some(payload);
        Ok(())
    })?;
    match last.map(|payload| decode(path, payload, keyring)).transpose()? {
        Some(Chunk::End { .. }) => Ok(()),
        _ => Err(truncated(path)),
    }
}

fn for_each_frame(path: &Path, mut each: impl FnMut(Vec<u8>) -> Result<(), OpenError>) -> Result<(), OpenError> {
    let failed = |error: io::Error| match error.kind() {
        io::ErrorKind::UnexpectedEof => truncated(path),
        io::ErrorKind::InvalidData => OpenError::Corrupt(Damage::new(path, "is corrupt (checksum mismatch)")),
        _ => OpenError::read(path, error),
    };
    let mut reader = BufReader::new(File::open(path).map_err(failed)?);
    while let Some(payload) = frame::read(&mut reader).map_err(failed)? {
        each(payload)?;
    }
    Ok(())
}

fn decode(path: &Path, mut payload: Vec<u8>, keyring: &Keyring) -> Result<Chunk, OpenError> {
    let plain = keyring.open(&mut payload).ok_or_else(|| keyring.error(path.display()))?;
    postcard::from_bytes(plain).map_err(|_| OpenError::Corrupt(Damage::new(path, "is corrupt (invalid chunk)")))
}

fn truncated(path: &Path) -> OpenError {
    OpenError::Corrupt(Damage::new(path, "is corrupt (truncated)"))
}
