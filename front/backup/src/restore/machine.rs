//! Restores a whole cluster on one machine, whose node is not running.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};
use corten_admin_api::backups::{self, Attempt, Record};
use corten_api::Typed;
use corten_api::api::core::v1::ConfigMap;
use corten_base::Timestamp;
use corten_cli::printable;
use corten_store::Backup;
use corten_transfer::{Client, Layout, Place};
use serde_json::Value;

use super::{Overrides, Source, choose, commit, reassign, report, sources};
use crate::json::{self, image_bytes, name, namespace};
use crate::manifest::{Part, State};
use crate::objects::{self, Edit, NODES, Objects, VOLUMES};
use crate::repository::{Lock, Reader, Repository};
use crate::views::{Object, Workload};

/// A restore that has changed nothing yet.
pub struct MachineRestore {
    /// The snapshot of the store.
    pub snapshot: Backup,
    edits: Vec<Edit>,
    node: String,
    /// The nodes whose place this machine takes.
    gone: BTreeSet<String>,
    reader: Reader,
    sources: Vec<Source>,
    /// The objects of the volumes that get data, with the capacity that it needs.
    volumes: BTreeMap<Place, Value>,
    notes: Vec<String>,
    _lock: Option<Lock>,
}

impl MachineRestore {
    /// Plans for the machine `node` to take the place of the nodes in `only`, or of all.
    pub fn plan(
        repository: &Repository,
        id: &str,
        cluster_id: Option<&str>,
        node: &str,
        only: &[String],
        overrides: &Overrides,
    ) -> anyhow::Result<Self> {
        let _lock = repository.lock_for_reading()?;
        let backups = choose(&repository.backups()?, id, cluster_id)?;
        let reader = Reader::new(repository)?;
        let manifest = reader.manifest(&backups[0])?;
        let snapshot = reader.store(&backups[0])?;
        let objects = Objects::of(&snapshot);
        let mut known: BTreeSet<String> = objects.list(NODES).map(|node| name(&node).to_owned()).collect();
        known.extend(manifest.parts.iter().map(|part| part.node.clone()));
        if let Some(unknown) = only.iter().find(|node| !known.contains(*node)) {
            bail!("the backup has no node {unknown:?}, only {}", Vec::from_iter(known).join(", "));
        }
        known.retain(|other| only.is_empty() || only.contains(other) || other == node);
        say!("Restoring the backup {} of {:.0} as the node {node}.", backups[0].short_id(), backups[0].summary.time);

        let mut notes: Vec<String> = manifest.omitted.iter().map(|note| format!("Not in the backup: {note}")).collect();
        let mut parts = manifest.parts;
        parts.retain(|part| known.contains(&part.node));
        for part in parts.extract_if(.., |part| part.is_setting()).filter(|part| part.has_files()) {
            notes.push(format!("Not applied: {part}; `restic restore` has it at {}", part.path));
        }
        // Of two Docker volumes with one name, this machine keeps its own.
        parts.sort_by_key(|part| part.node != node);
        let mut taken: Vec<Part> = Vec::new();
        for part in parts {
            match taken.iter().find(|other| overlaps(&other.place, &part.place)) {
                None => taken.push(part),
                Some(other) if matches!(part.place, Place::Bind(_)) => {
                    bail!("{part} and {other} cannot be on one machine: choose the nodes that it replaces with --node");
                }
                Some(other) => notes.push(format!("Not applied: {part}, because {other} has that name")),
            }
        }
        let mut sources = sources(&reader, &backups, id, taken)?;
        overrides.apply(&mut sources)?;
        // One large volume must not take the space of all others.
        sources.sort_by_key(|source| source.part.bytes);
        known.remove(node);
        if !known.is_empty() {
            notes.extend(needs_several_nodes(&objects));
        }
        let volume = |source: &Source| {
            let Place::Volume(name) = &source.part.place else { return None };
            let mut volume = objects.get(VOLUMES, name)?;
            source.fit(&reader, overrides, &mut volume);
            Some((source.part.place.clone(), volume))
        };
        let (volumes, node) = (sources.iter().filter_map(volume).collect(), node.to_owned());
        Ok(Self { snapshot, edits: Vec::new(), node, gone: known, reader, sources, volumes, notes, _lock })
    }

    /// Keeps the restored cluster from writing to the repository by itself.
    pub fn suspend_schedule(&mut self) {
        let name = format!("{}/{}", backups::NAMESPACE, backups::NAME);
        let saved = Objects::of(&self.snapshot).get("configmaps", &name);
        let saved = saved.and_then(|object| ConfigMap::from_value(object).ok());
        // The saved record is from before this backup, and may have the failure of an earlier one.
        let last_backup = Some(Attempt { time: self.snapshot.created, error: None });
        let mut object = Record { suspended: true, last_backup, ..Record::of(saved.as_ref()) }.to_object(None);
        Object::set_uid(&mut object, &uuid::Uuid::new_v4().to_string());
        Object::set_created(&mut object, &format!("{:.0}", Timestamp::now()));
        self.edits.push((objects::key("configmaps", &name), Some(object)));
        self.notes.push("Scheduled backups are suspended until you run `corten backup create`.".to_owned());
    }

    /// Returns the existing files that it would replace. Fails if a container uses them.
    pub fn replaced(&self, layout: &Layout) -> anyhow::Result<Vec<String>> {
        let client = Client::local(layout.clone())?;
        let mut replaced = Vec::new();
        for Source { part, .. } in self.with_files().filter(|source| source.part.place != Place::Images) {
            let path = layout.path(&part.place)?;
            ensure!(!client.is_written(&part.place)?, "a container still uses {}: run `corten down`", path.display());
            replaced.extend(path.symlink_metadata().is_ok().then(|| path.display().to_string()));
        }
        Ok(replaced)
    }

    /// Describes the data of the claims that it restores, on whichever node that is now.
    pub fn claims(&self) -> impl Iterator<Item = String> {
        self.with_files().filter_map(|source| Some(format!("the data of the claim {}", source.part.claim_key()?)))
    }

    /// Writes the data that can be written, and sets what it replaces aside. Returns the changes that the snapshot needs
    /// for this machine.
    pub fn write_data(&mut self, layout: &Layout) -> anyhow::Result<Vec<Edit>> {
        let client = Client::local(layout.clone())?;
        for source in self.sources.iter_mut().filter(|source| source.part.has_files()) {
            let place = source.part.place.clone();
            source.stage(&self.reader, &client, &place, self.volumes.get(&place).and_then(image_bytes))?;
        }
        commit(&client, &self.node, true)?;

        let mut lost = BTreeSet::new();
        for Source { part, .. } in &self.sources {
            let (Place::Volume(name), Some(mut volume)) = (&part.place, self.volumes.remove(&part.place)) else {
                continue;
            };
            if part.has_files() {
                json::start_generation(&mut volume);
                self.edits.push((objects::key(VOLUMES, name), Some(volume)));
            } else if part.state == State::Missing {
                lost.insert(name.as_str());
            }
        }
        let mut objects = Objects::of(&self.snapshot);
        objects.apply(&self.edits);
        let reassigned = reassign::edits(&objects, &self.gone.iter().map(String::as_str).collect(), &self.node, &lost);
        Ok([std::mem::take(&mut self.edits), reassigned].concat())
    }

    /// Prints what was not restored. Fails if the backups lack something.
    pub fn report(&self) -> anyhow::Result<()> {
        self.notes.iter().for_each(|note| say!("{}", printable(note)));
        report(&self.sources.iter().filter_map(Source::defect).collect::<Vec<_>>())
    }

    fn with_files(&self) -> impl Iterator<Item = &Source> {
        self.sources.iter().filter(|source| source.part.has_files())
    }
}

fn overlaps(a: &Place, b: &Place) -> bool {
    match (a, b) {
        (Place::Bind(a), Place::Bind(b)) => a.starts_with(b) || b.starts_with(a),
        _ => a == b && *a != Place::Images,
    }
}

fn needs_several_nodes(objects: &Objects) -> impl Iterator<Item = String> {
    let is_spread = |workload: &Value| {
        Workload(workload).replicas() > Some(1) && !Workload(workload).template().anti_affinity().is_empty()
    };
    objects.list("statefulsets").chain(objects.list("deployments")).filter(is_spread).map(|workload| {
        format!(
            "The anti-affinity of {}/{} keeps its pods apart: remove it, or join nodes and use `corten volume move`.",
            namespace(&workload),
            name(&workload)
        )
    })
}
