//! Adapts a snapshot to what has happened since, before it replaces a server's store. Pure.
//!
//! Invariant: restored objects neither select older data than the replaced store did, nor delete any.

mod holds;
mod previews;
pub(super) mod protections;
mod volumes;

#[cfg(test)]
mod tests;

use corten_base::Timestamp;
use corten_store::Backup;

use super::reassign;
use crate::json::{RETAIN_PERIOD, name};
use crate::objects::{Edit, NODES, Objects, VOLUMES};

/// The most lines of one list in the output.
const MAX_LINES: usize = 30;

/// The state that a snapshot replaces.
pub struct Rollback {
    /// `None` on a new machine, and if the store is damaged or older than the snapshot.
    replaced: Option<Objects>,
    now: Timestamp,
}

impl Rollback {
    /// `replaced` is the content of this server's store.
    #[must_use]
    pub fn new(snapshot: &Backup, replaced: Option<&Backup>, now: Timestamp) -> Self {
        Self { replaced: replaced.filter(|store| store.revision() > snapshot.revision()).map(Objects::of), now }
    }

    /// Describes the protections that the restore turns off, and the previews that it lets expire.
    #[must_use]
    pub fn warnings(&self, snapshot: &Backup) -> Vec<String> {
        let saved = Objects::of(snapshot);
        let lost = self.replaced.iter().flat_map(|replaced| protections::lost(&saved, replaced));
        let unknown = (!self.is_informed() && saved.list(VOLUMES).next().is_some()).then(|| {
            format!(
                "a claim from after {:.0} starts empty, and its data stays on its node as Orphaned",
                snapshot.created
            )
        });
        [bounded(lost), bounded(previews::warnings(&saved, self.replaced.as_ref())), Vec::from_iter(unknown)].concat()
    }

    /// Returns the changes to the snapshot's objects, and their description.
    #[must_use]
    pub fn edits(&self, snapshot: &Backup) -> (Vec<Edit>, Vec<String>) {
        let mut saved = Objects::of(snapshot);
        let permanent = self.replaced.as_ref().map(|it| previews::keep_permanent(&saved, it)).unwrap_or_default();
        saved.apply(&permanent);
        let mut plan = volumes::plan(&saved, snapshot.created, self.replaced.as_ref(), self.now);
        let mut notes = bounded(plan.notes.into_iter());
        if !plan.edits.is_empty() {
            saved.apply(&plan.edits);
            plan.edits.extend(holds::plan(&saved, self.is_informed(), self.now));
            let hours = RETAIN_PERIOD.as_secs() / 3600;
            notes.push(format!("For {hours} hours, the volume of a deleted claim is kept, with the phase Released."));
        }
        ([permanent, plan.edits].concat(), notes)
    }

    /// Returns the changes that keep a copy on the machine `node` from reaching the other nodes and pods of its original.
    #[must_use]
    pub fn isolate(snapshot: &Backup, node: &str) -> Vec<Edit> {
        let saved = Objects::of(snapshot);
        let [nodes, volumes] = [NODES, VOLUMES].map(|resource| Vec::from_iter(saved.list(resource)));
        let others = nodes.iter().map(name).filter(|other| *other != node).collect();
        reassign::edits(&saved, &others, node, &volumes.iter().map(name).collect())
    }

    /// Whether the replaced store knows where all current data is.
    fn is_informed(&self) -> bool {
        self.replaced.as_ref().is_some_and(|replaced| holds::was_current(replaced, self.now))
    }
}

fn bounded(mut lines: impl Iterator<Item = String>) -> Vec<String> {
    let mut first: Vec<String> = lines.by_ref().take(MAX_LINES).collect();
    first.extend(Some(lines.count()).filter(|rest| *rest > 0).map(|rest| format!("and {rest} more")));
    first
}
