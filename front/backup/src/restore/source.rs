//! Finds the copy of each part in the backups, and writes it next to its place.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context, bail};
use corten_cli::{format_size, printable};
use corten_transfer::{Client, Place};
use serde_json::Value;

use super::LATEST;
use crate::manifest::{Manifest, Part, State};
use crate::progress::Progress;
use crate::repository::{Reader, Stored};
use crate::{json, space};

/// The operator's exceptions for claims, each named as `NAMESPACE/NAME` in the backup.
#[derive(Default)]
pub struct Overrides {
    /// Their data is not restored.
    pub skip: BTreeSet<String>,
    /// Their volumes get at least this capacity.
    pub sizes: BTreeMap<String, u64>,
}

/// A part, and the backup that has its files.
pub(super) struct Source {
    pub(super) part: Part,
    /// `None` if no backup has any.
    pub(super) backup: Option<Stored>,
    /// Set if only these files are restored.
    pub(super) only: Option<BTreeSet<PathBuf>>,
    /// Set if its files are not restored, although a backup has them. Its state is then `Missing`.
    pub(super) omission: Option<Omission>,
}

pub(super) enum Omission {
    Skipped,
    Failed(anyhow::Error),
}

impl Overrides {
    /// Leaves out the skipped claims. Fails if a claim is not among the sources.
    pub(super) fn apply(&self, sources: &mut [Source]) -> anyhow::Result<()> {
        for claim in self.skip.iter().chain(self.sizes.keys()) {
            let Some(source) = sources.iter_mut().find(|source| source.part.claim_key().as_ref() == Some(claim)) else {
                bail!("this restore has no claim {claim:?}: pass NAMESPACE/NAME from `corten backup list ID`");
            };
            if self.skip.contains(claim) {
                say!("Skipping {}: it keeps its data, or its pods wait for it.", printable(&source.part.to_string()));
                source.omit(Omission::Skipped);
            }
        }
        Ok(())
    }
}

/// Finds the files of each part. What the first backup lacks comes from the last complete copy before it. Its own
/// incomplete copy is preferred only if it was asked for by its ID.
pub(super) fn sources(reader: &Reader, backups: &[Stored], id: &str, parts: Vec<Part>) -> anyhow::Result<Vec<Source>> {
    let mut manifests: Vec<Manifest> = Vec::new();
    let mut sources = Vec::new();
    for part in parts {
        let mut best = (part.state != State::Missing).then(|| (part.clone(), &backups[0]));
        let is_settled = |best: &Option<(Part, &Stored)>| best.as_ref().is_some_and(|(found, _)| found.is_whole());
        if id == LATEST || best.is_none() {
            for (index, backup) in backups[1..].iter().enumerate() {
                if is_settled(&best) {
                    break;
                }
                if index == manifests.len() {
                    let unreadable = |error: &anyhow::Error| eprintln!("warning: {error:#}");
                    manifests.push(reader.manifest(backup).inspect_err(unreadable).unwrap_or_default());
                }
                let found = manifests[index].part(&part.path).filter(|found| found.has_files());
                best = found
                    .filter(|found| found.is_whole() || best.is_none())
                    .map(|found| (found.clone(), backup))
                    .or(best);
            }
        }
        sources.push(match best {
            Some((found, backup)) => {
                if backup.summary.id != backups[0].summary.id {
                    let (what, time) = (part.to_string(), backup.summary.time);
                    say!(
                        "This backup lacks a complete copy of {}: using {} of {time:.0}.",
                        printable(&what),
                        backup.short_id()
                    );
                }
                let part = Part { state: found.state, bytes: found.bytes, errors: found.errors, ..part };
                Source::new(part, Some(backup.clone()))
            }
            None => Source::new(part, None),
        });
    }
    Ok(sources)
}

impl Source {
    pub(super) fn new(part: Part, backup: Option<Stored>) -> Self {
        Self { part, backup, only: None, omission: None }
    }

    /// Raises the capacity of the volume that receives the files, if they need that or the operator asks for it. Returns
    /// the new capacity.
    pub(super) fn fit(&self, reader: &Reader, overrides: &Overrides, volume: &mut Value) -> Option<u64> {
        let backup = self.backup.as_ref().filter(|_| self.part.has_files())?;
        let requested = self.part.claim_key().and_then(|claim| overrides.sizes.get(&claim).copied());
        requested.or(json::image_bytes(volume))?;
        // A tree that cannot be read fails when it is written.
        let disk_bytes = reader.disk_bytes(backup, &self.part.path).ok()?;
        space::enlarge(volume, &self.part.to_string(), disk_bytes, requested)
    }

    /// Writes the files next to a place. The client's next commit puts them there. A volume with `image_bytes` gets a new
    /// image. Fails only if the session has ended; any other failure becomes the source's [defect](Self::defect).
    pub(super) fn stage(
        &mut self,
        reader: &Reader,
        client: &Client,
        place: &Place,
        image_bytes: Option<u64>,
    ) -> anyhow::Result<()> {
        let what = self.part.to_string();
        let stage = || {
            let backup = self.backup.as_ref().context("no backup has it")?;
            let progress = Progress::start(&what, self.part.bytes);
            match (place, image_bytes) {
                (Place::Volume(name), Some(bytes)) => client.receive_image(name, bytes)?,
                _ => client.receive(place, 0)?,
            }
            reader.extract(backup, &self.part.path, self.only.as_ref(), client, &progress)?;
            client.finish()
        };
        match stage() {
            Ok(warning) => {
                say!("{:>12}  {}", format_size(self.part.bytes), printable(&what));
                warning.iter().for_each(|warning| eprintln!("warning: {}: {}", printable(&what), printable(warning)));
                Ok(())
            }
            Err(error) => {
                self.omit(Omission::Failed(error));
                client.discard().or_else(|_| self.require_staged())
            }
        }
    }

    /// Fails if the files could not be written, for a restore that must have all parts or none.
    pub(super) fn require_staged(&mut self) -> anyhow::Result<()> {
        let Some(Omission::Failed(error)) = self.omission.take_if(|it| matches!(it, Omission::Failed(_))) else {
            return Ok(());
        };
        let skip = self.part.claim_key().map(|claim| format!(" (`--skip {claim}` restores the rest)"));
        let what = format!("cannot restore {}, so nothing was changed{}", self.part, skip.unwrap_or_default());
        Err(error.context(printable(&what).into_owned()))
    }

    /// Says what is wrong with the copy.
    pub(super) fn defect(&self) -> Option<String> {
        let part = &self.part;
        match (&self.omission, part.state) {
            (Some(Omission::Failed(error)), _) => Some(format!("{part}: it was not restored: {error:#}")),
            (Some(Omission::Skipped), _) | (None, State::Complete | State::Unused) => None,
            (None, State::Missing) => Some(format!("{part}: no backup has it")),
            (None, State::Incomplete) => Some(format!("{part}: its copy is incomplete: {}", part.errors.join("; "))),
        }
    }

    fn omit(&mut self, omission: Omission) {
        (self.part.state, self.omission) = (State::Missing, Some(omission));
    }
}
