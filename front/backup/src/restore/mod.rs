//! `corten backup restore`: finds the copy of each part, and writes it to a node.

mod images;
mod live;
mod machine;
mod namespace;
mod previews;
mod reassign;
mod registry;

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use corten_cli::{format_size, printable};
use corten_transfer::{Client, Place};

use crate::manifest::{Manifest, Part, State};
use crate::progress::Progress;
use crate::repository::{Reader, Stored};
pub use live::{Selection, restore};
pub use machine::MachineRestore;

const LATEST: &str = "latest";

/// A part, and the backup that has its files.
struct Source {
    part: Part,
    /// `None` if no backup has any.
    backup: Option<Stored>,
    /// Set if only these files are restored.
    only: Option<BTreeSet<PathBuf>>,
}

/// Returns the backup with this ID, followed by the earlier ones of its cluster.
pub(crate) fn choose(backups: &[Stored], id: &str, cluster_id: Option<&str>) -> anyhow::Result<Vec<Stored>> {
    ensure!(!id.is_empty(), "the ID is empty: pass `latest`, or one from `corten backup list`");
    let is_own = |backup: &Stored| cluster_id == Some(&backup.summary.cluster);
    let has_own = backups.iter().any(is_own);
    let matches =
        |backup: &&Stored| if id == LATEST { !has_own || is_own(backup) } else { backup.summary.id.starts_with(id) };
    let mut found = backups.iter().filter(matches);
    let chosen = found.next().with_context(|| format!("there is no backup {id:?}: see `corten backup list`"))?;
    match id {
        LATEST => ensure!(
            found.all(|other| other.summary.cluster == chosen.summary.cluster),
            "the repository has backups of several clusters: pass an ID from `corten backup list`"
        ),
        _ => ensure!(found.next().is_none(), "several backups start with {id:?}: pass more of the ID"),
    }
    let from = backups.iter().skip_while(|backup| backup.summary.id != chosen.summary.id);
    Ok(from.filter(|backup| backup.summary.cluster == chosen.summary.cluster).cloned().collect())
}

/// Finds the files of each part. What the first backup lacks comes from the last complete copy before it. Its own
/// incomplete copy is preferred only if it was asked for by its ID.
fn sources(reader: &Reader, backups: &[Stored], id: &str, parts: Vec<Part>) -> anyhow::Result<Vec<Source>> {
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
                Source { part, backup: Some(backup.clone()), only: None }
            }
            None => Source { part, backup: None, only: None },
        });
    }
    Ok(sources)
}

impl Source {
    /// Writes the files next to a place. The client's next commit puts them there. A volume with `image_bytes` gets a new
    /// image.
    fn stage(&self, reader: &Reader, client: &Client, place: &Place, image_bytes: Option<u64>) -> anyhow::Result<()> {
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
        let warning =
            stage().with_context(|| format!("cannot restore {}, so nothing was changed", printable(&what)))?;
        say!("{:>12}  {}", format_size(self.part.bytes), printable(&what));
        warning.iter().for_each(|warning| eprintln!("warning: {}: {}", printable(&what), printable(warning)));
        Ok(())
    }

    /// Says what is wrong with the copy.
    fn defect(&self) -> Option<String> {
        match self.part.state {
            State::Missing => Some(format!("{}: no backup has it", self.part)),
            State::Incomplete => {
                Some(format!("{}: its copy is incomplete: {}", self.part, self.part.errors.join("; ")))
            }
            State::Complete | State::Unused => None,
        }
    }
}

/// Puts the staged data of a node in place.
fn commit(client: &Client, node: &str, with_registry: bool) -> anyhow::Result<()> {
    let replaced = client.commit(with_registry).context("the restore is incomplete: run this command again")?;
    for path in replaced.iter().flatten() {
        say!(
            "The previous data is in {} on {node}; delete it when you no longer need it.",
            printable(&path.to_string_lossy())
        );
    }
    Ok(())
}

fn report(defects: &[String]) -> anyhow::Result<()> {
    defects.iter().for_each(|defect| eprintln!("Failed: {}", printable(defect)));
    match defects.len() {
        0 => Ok(()),
        count => bail!("the restore is partial: see the {count} failures above"),
    }
}
