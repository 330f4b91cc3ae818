//! Finds the built and imported images that restored objects need. The cluster may have removed them since the backup.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use anyhow::{Context, ensure};
use corten_image::{REFERENCES_DIR, files_of_images, image_keys_in};
use rustic_core::repofile::Node;

use super::Source;
use super::namespace::Prepared;
use crate::manifest::{Part, State};
use crate::repository::{Reader, Stored};

/// The limit for a reference or a manifest.
const MAX_DOCUMENT_BYTES: u64 = 4 << 20;

pub(super) fn keys(objects: &[Prepared]) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for prepared in objects {
        keys.extend(image_keys_in(prepared.object.to_string().as_bytes()));
    }
    keys
}

/// Takes each image from the first store that has it, and removes its keys.
pub(super) fn take(reader: &Reader, stores: &[Source], keys: &mut BTreeSet<String>) -> anyhow::Result<Vec<Source>> {
    let mut sources = Vec::new();
    for Source { part, backup, .. } in stores {
        match backup.as_ref().filter(|_| part.state == State::Complete) {
            _ if keys.is_empty() => break,
            Some(backup) => {
                let failed = format!("cannot read the {part}, so nothing was changed");
                sources.extend(select(reader, backup, part.clone(), keys).context(failed)?);
            }
            None if part.is_whole() => {}
            None => eprintln!("warning: the backup lacks the {part}; pods that need one of them will not start"),
        }
    }
    Ok(sources)
}

pub(super) fn read_document(reader: &Reader, file: &Node) -> anyhow::Result<Vec<u8>> {
    ensure!(file.meta.size <= MAX_DOCUMENT_BYTES, "it is too large");
    reader.content(file)
}

fn select(reader: &Reader, backup: &Stored, part: Part, keys: &mut BTreeSet<String>) -> anyhow::Result<Option<Source>> {
    let find = |path: &Path| reader.find(backup, &format!("{}/{}", part.path, path.display()));
    let read = |path: &Path| read_document(reader, &find(path)?);
    let Some(directory) = reader.descend(reader.find(backup, &part.path)?, Path::new(REFERENCES_DIR))? else {
        return Ok(None);
    };
    let references = reader.children(&directory)?.into_iter().map(|file| Path::new(REFERENCES_DIR).join(file.name()));
    let only = files_of_images(keys, references, |path| read(path).map_err(io::Error::other))?;
    let bytes = only.iter().map(|path| Ok(find(path)?.meta.size)).sum::<anyhow::Result<u64>>()?;
    Ok((!only.is_empty()).then(|| Source {
        part: Part { bytes, ..part },
        backup: Some(backup.clone()),
        only: Some(only),
        omission: None,
    }))
}
