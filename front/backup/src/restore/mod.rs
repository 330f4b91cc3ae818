//! `corten backup restore`: finds the copy of each part, and writes it to a node.

mod images;
mod live;
mod machine;
mod namespace;
mod previews;
mod reassign;
mod registry;
mod rollback;
mod source;
mod target;

use anyhow::{Context, bail, ensure};
use corten_base::Timestamp;
use corten_cli::printable;
use corten_transfer::Client;

use crate::repository::Stored;
pub use live::{Selection, restore};
pub use machine::MachineRestore;
pub use rollback::Rollback;
pub use source::Overrides;
use source::{Source, sources};

const LATEST: &str = "latest";
const MAX_CLOCK_SKEW: std::time::Duration = std::time::Duration::from_mins(5);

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
    if id == LATEST && chosen.summary.time > Timestamp::now() + MAX_CLOCK_SKEW {
        eprintln!("warning: the latest backup is dated in the future: check the clock, and `corten backup list`");
    }
    let from = backups.iter().skip_while(|backup| backup.summary.id != chosen.summary.id);
    let from = from.filter(|backup| backup.summary.cluster == chosen.summary.cluster);
    let (own, later): (Vec<_>, Vec<_>) = from.cloned().partition(|backup| backup.epoch <= chosen.epoch);
    if let Some(other) = later.first().filter(|_| id == LATEST) {
        eprintln!(
            "warning: the latest backup, {}, is from a cluster that a restore had replaced; the last one of the restored \
             cluster is {}, of {:.0}",
            chosen.short_id(),
            other.short_id(),
            other.summary.time
        );
    }
    Ok(own)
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
