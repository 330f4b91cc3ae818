//! Sends the entries of a context that the node lacks.

use std::collections::HashMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use corten_build_api::link::Sender;
use corten_build_api::{CHUNK_BYTES, Entry, EntryKind, Fingerprint, Hasher, Input, compress};

/// The size of an upload.
#[derive(Default)]
pub(super) struct Summary {
    pub(super) files: usize,
    pub(super) changed: usize,
    /// Compressed content.
    pub(super) bytes: u64,
}

/// `known` has the fingerprints of the node's copy. Blocks.
pub(super) fn send(root: &Path, entries: &[Entry], known: &[u8], server: &Sender<Input>) -> Result<Summary> {
    let known: &[Fingerprint] = known.as_chunks().0;
    let positions: HashMap<&Fingerprint, usize> = known.iter().zip(0..).collect();
    let mut current = vec![0; known.len().div_ceil(8)];
    let mut summary = Summary::default();
    for entry in entries {
        let is_file = usize::from(entry.kind != EntryKind::Directory);
        summary.files += is_file;
        if !known.is_empty()
            && let Some(position) = positions.get(&fingerprint(root, entry)?)
        {
            current[position / 8] |= 1 << (position % 8);
            continue;
        }
        summary.changed += is_file;
        server.blocking_send(Input::Entry(entry.clone()), &[])?;
        read(root, entry, |chunk| {
            let data = compress(chunk)?;
            summary.bytes += data.len() as u64;
            Ok(server.blocking_send(Input::Chunk, &data)?)
        })?;
    }
    server.blocking_send(Input::End, &compress(&current)?)?;
    Ok(summary)
}

fn fingerprint(root: &Path, entry: &Entry) -> Result<Fingerprint> {
    let mut hasher = Hasher::new(entry);
    read(root, entry, |chunk| {
        hasher.update(chunk);
        Ok(())
    })?;
    Ok(hasher.finish())
}

/// Passes the content of a file to `consume`, in chunks.
fn read(root: &Path, entry: &Entry, mut consume: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
    let EntryKind::File(mut remaining) = entry.kind else { return Ok(()) };
    let path = root.join(&entry.path);
    let failed = || format!("cannot read {}", path.display());
    let file = File::open(&path).with_context(failed)?;
    let mut chunk = Vec::with_capacity(remaining.min(CHUNK_BYTES as u64) as usize);
    loop {
        chunk.clear();
        let length = (&file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk).with_context(failed)? as u64;
        ensure!(length == remaining.min(CHUNK_BYTES as u64), "{} changed during the build", path.display());
        if length == 0 {
            return Ok(());
        }
        remaining -= length;
        consume(&chunk)?;
    }
}
