//! Finds the built and imported images that restored objects need. The cluster may have removed them since the backup.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use anyhow::{Context, ensure};
use corten_image::{REFERENCES_DIR, files_of_images, image_keys_in};
use corten_transfer::Place;

use super::Source;
use super::namespace::Prepared;
use crate::manifest::{Part, State};
use crate::repository::{Reader, Stored};

/// The limit for a reference or a manifest.
const MAX_DOCUMENT_BYTES: u64 = 4 << 20;

/// Takes each image from the first part that has it.
pub(super) fn named_by(
    objects: &[Prepared],
    reader: &Reader,
    backups: &[Stored],
    id: &str,
    mut parts: Vec<Part>,
) -> anyhow::Result<Vec<Source>> {
    let mut keys = BTreeSet::new();
    for prepared in objects {
        keys.extend(image_keys_in(prepared.object.to_string().as_bytes()));
    }
    let mut sources = Vec::new();
    parts.retain(|part| part.place == Place::Images && !keys.is_empty());
    for Source { part, backup, .. } in super::sources(reader, backups, id, parts)? {
        match backup.filter(|_| part.state == State::Complete) {
            _ if keys.is_empty() => break,
            Some(backup) => {
                let failed = format!("cannot read the {part}, so nothing was changed");
                sources.extend(select(reader, &backup, part, &mut keys).context(failed)?);
            }
            None if part.is_whole() => {}
            None => eprintln!("warning: the backup lacks the {part}; pods that need one of them will not start"),
        }
    }
    Ok(sources)
}

fn select(reader: &Reader, backup: &Stored, part: Part, keys: &mut BTreeSet<String>) -> anyhow::Result<Option<Source>> {
    let find = |path: &Path| reader.find(backup, &format!("{}/{}", part.path, path.display()));
    let read = |path: &Path| {
        let file = find(path)?;
        ensure!(file.meta.size <= MAX_DOCUMENT_BYTES, "it is too large");
        reader.content(&file)
    };
    let top = reader.children(&reader.find(backup, &part.path)?)?;
    let Some(directory) = top.iter().find(|node| *node.name() == *REFERENCES_DIR) else { return Ok(None) };
    let references = reader.children(directory)?.into_iter().map(|file| Path::new(REFERENCES_DIR).join(file.name()));
    let only = files_of_images(keys, references, |path| read(path).map_err(io::Error::other))?;
    let bytes = only.iter().map(|path| Ok(find(path)?.meta.size)).sum::<anyhow::Result<u64>>()?;
    Ok((!only.is_empty()).then(|| Source {
        part: Part { bytes, ..part },
        backup: Some(backup.clone()),
        only: Some(only),
    }))
}
