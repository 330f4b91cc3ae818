//! Restores a namespace, a claim or the data of a node into the running cluster.
//!
//! The data is put in place first. A running container keeps the directory that was set aside, until its pod is replaced.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use anyhow::{Context, bail, ensure};
use corten_admin_api::repositories::{INHERIT_ANNOTATION, image_owners, inherit_images};
use corten_api::well_known::LOCAL_PATH_STATE_ANNOTATION;
use corten_base::Timestamp;
use corten_cli::printable;
use corten_transfer::Place;
use serde_json::{Value, json};

use super::namespace::{self, Prepared};
use super::registry::{RegistryImages, SavedRegistry};
use super::rollback::protections;
use super::target::{Target, new_volume};
use super::{Overrides, Source, choose, commit, images, previews, reassign, report, sources};
use crate::cluster::{Cluster, NODES, VOLUMES, has_code};
use crate::json::{self, has_condition, name};
use crate::manifest::{Part, State};
use crate::objects::{self, Objects};
use crate::repository::{Reader, Repository};
use crate::views::{Claim, Object, Reference, Volume};
use crate::workloads;

/// The part of a backup to restore.
#[derive(Default)]
pub struct Selection {
    /// A namespace of the backup.
    pub namespace: Option<String>,
    /// The namespace that receives it.
    pub into: Option<String>,
    /// Only this claim of the namespace.
    pub claim: Option<String>,
    /// Without a namespace, the nodes whose data is restored.
    pub nodes: Vec<String>,
    /// The node that receives the data.
    pub to: Option<String>,
    /// The exceptions for single claims.
    pub overrides: Overrides,
}

struct Restore<'a> {
    cluster: &'a Cluster,
    selection: &'a Selection,
    saved: &'a Objects,
    nodes: Vec<Value>,
    defects: Vec<String>,
}

/// Restores a selection. `confirm` gets what would be replaced, and fails to prevent that.
pub fn restore(
    cluster: &Cluster,
    repository: &Repository,
    id: &str,
    cluster_id: Option<&str>,
    selection: &Selection,
    confirm: impl FnOnce(&[String]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let _lock = repository.lock_for_reading()?;
    let backups = choose(&repository.backups()?, id, cluster_id)?;
    let reader = Reader::new(repository)?;
    let saved = &Objects::of(&reader.store(&backups[0])?);
    let mut restore = Restore { cluster, selection, saved, nodes: cluster.list(NODES)?, defects: Vec::new() };
    let mut all = reader.manifest(&backups[0])?.parts;
    let parts = restore.select(all.clone())?;
    say!("Restoring from the backup {} of {:.0}.", backups[0].short_id(), backups[0].summary.time);

    let mut targets = Vec::new();
    let mut found = sources(&reader, &backups, id, parts)?;
    selection.overrides.apply(&mut found)?;
    // One large volume must not take the space of all others.
    found.sort_by_key(|source| source.part.bytes);
    for source in found {
        targets.extend(restore.target(&reader, source)?);
    }
    let (mut objects, notes) = restore.objects(&targets, backups[0].summary.time);
    previews::keep_permanent(cluster, &mut objects)?;
    let mut keys = images::keys(&objects);
    all.retain(|part| part.place == Place::Images && !keys.is_empty());
    all.sort_by_key(|part| restore.ready(&part.node).is_none());
    let stores = sources(&reader, &backups, id, all)?;
    for source in images::take(&reader, &stores, &mut keys)? {
        let node = restore.node(&source.part.node, true)?;
        targets.push(Target::new(source, node, Place::Images));
    }
    let registry = SavedRegistry { reader: &reader, objects: saved, stores: &stores };
    let namespaces = restore.namespaces().unwrap_or_default();
    let mut registry = RegistryImages::plan(cluster, registry, &mut objects, namespaces, &keys)?;
    restore.defects.append(&mut registry.defects);
    let mut clients = BTreeMap::new();
    let mut replaced = Vec::new();
    for target in targets.iter().filter(|target| target.source.part.has_files()) {
        let client = match clients.entry(name(&target.node).to_owned()) {
            Entry::Occupied(client) => client.into_mut(),
            Entry::Vacant(entry) => entry.insert(cluster.connect(name(&target.node))?),
        };
        replaced.extend(target.replaces(client)?);
    }
    for prepared in objects.iter().filter(|prepared| json::kind(&prepared.object) != "PersistentVolumeClaim") {
        if cluster.current(&prepared.object).ok().flatten().is_some_and(|current| prepared.differs(&current)) {
            replaced.push(describe(&prepared.object));
        }
    }
    restore.warn_of_unconfirmed_deletions(&targets)?;
    let existing = cluster.list(VOLUMES)?;
    targets.iter().for_each(|target| target.warn_of_released(&existing));
    confirm(&replaced)?;

    for Target { source, node, place, image_bytes, .. } in
        targets.iter_mut().filter(|target| target.source.part.has_files())
    {
        source.stage(&reader, &clients[name(node)], place, *image_bytes)?;
        // An application must not get a mixture of old and new data, or lack its images.
        if *place == Place::Images || (selection.namespace.is_some() && !replaced.is_empty()) {
            source.require_staged()?;
        }
    }
    let data = || targets.iter().filter(|target| target.place != Place::Images);
    restore.defects.extend(data().filter_map(|target| target.source.defect()));
    let volumes = data().filter(|target| target.source.part.has_files()).count();
    registry.push().context("no object or volume was changed")?;
    // Until they are replaced, pods write to the data that is set aside.
    let deferred = cluster.defer_signals()?;
    restore.create_namespace()?;
    restore.retain(&existing).context("no object or volume was changed")?;
    clients.iter().try_for_each(|(node, client)| commit(client, node, false))?;
    let pods = workloads::active_pods(cluster)?;
    let pods: Vec<Value> = pods.into_iter().filter(|pod| targets.iter().any(|target| target.is_used_by(pod))).collect();
    let assigned = targets.iter().try_for_each(|target| restore.assign(target));
    restore.apply(&objects);
    // Also after a failure, because they would keep writing to the previous data.
    workloads::restart(cluster, &pods).and(assigned).context("the restore is incomplete: run this command again")?;
    drop(deferred);
    // Until the workloads named them, they could be pruned.
    registry.push().context("the restore is incomplete: run this command again")?;

    notes.iter().for_each(|note| say!("Left out: {}", printable(note)));
    if targets.iter().any(|target| matches!(target.place, Place::DockerVolume(_))) {
        say!(
            "Docker lists the restored volumes after corten restarts on their node. Restart the containers that use them."
        );
    }
    say!("Restored {volumes} volumes and {} objects, and restarted {} pods.", objects.len(), pods.len());
    report(&restore.defects)
}

fn add_image_owners(namespace: &mut Value, original: &Value) {
    let mut owners = BTreeSet::from_iter([image_owners(namespace), image_owners(original)].concat());
    owners.remove(Object(namespace).uid());
    if !owners.is_empty() {
        json::set_annotation(namespace, INHERIT_ANNOTATION, Vec::from_iter(owners).join(","));
    }
}

impl Restore<'_> {
    /// Returns the namespace in the backup, and the one in the cluster.
    fn namespaces(&self) -> Option<(&str, &str)> {
        let from = self.selection.namespace.as_deref()?;
        Some((from, self.selection.into.as_deref().unwrap_or(from)))
    }

    fn select(&self, mut parts: Vec<Part>) -> anyhow::Result<Vec<Part>> {
        let Selection { claim, nodes, .. } = self.selection;
        let Some((from, to)) = self.namespaces() else {
            parts.retain(|part| nodes.contains(&part.node) && !part.is_setting());
            let unknown = nodes.iter().find(|node| !parts.iter().any(|part| part.node == **node));
            return unknown.map_or(Ok(parts), |node| {
                bail!("the backup has no data of the node {node:?}: see `corten backup list ID`")
            });
        };
        ensure!(self.saved.get("namespaces", from).is_some(), "the backup has no namespace {from:?}");
        let namespace = self.cluster.get(&format!("/api/v1/namespaces/{to}"))?;
        ensure!(
            !namespace.is_some_and(|found| json::is_terminating(&found)),
            "the namespace {to} is being deleted: wait until it is gone"
        );
        // A bind mount has no second place.
        parts.retain(|part| part.namespace.as_deref() == Some(from) && (part.claim.is_some() || from == to));
        if let Some(claim) = claim {
            parts.retain(|part| part.claim.as_ref() == Some(claim));
            ensure!(
                !parts.is_empty(),
                "the backup has no data of the claim {from}/{claim}: see `corten backup list ID`"
            );
        }
        Ok(parts)
    }

    /// Returns `None` for a part that needs nothing.
    fn target(&self, reader: &Reader, source: Source) -> anyhow::Result<Option<Target>> {
        let part = &source.part;
        let Place::Volume(saved_name) = &part.place else {
            let node = self.node(&part.node, false)?;
            let place = part.place.clone();
            return Ok(Some(Target::new(source, node, place)));
        };
        let Some((from, claim)) =
            part.namespace.as_deref().zip(part.claim.clone()).filter(|_| part.state != State::Unused)
        else {
            return Ok(None);
        };
        let to = self.namespaces().map_or(from, |(_, to)| to).to_owned();
        let current = self.cluster.get(&format!("/api/v1/namespaces/{to}/persistentvolumeclaims/{claim}"))?;
        ensure!(
            !current.as_ref().is_some_and(json::is_terminating),
            "the claim {to}/{claim} is being deleted: wait until it is gone"
        );
        let bound = current.as_ref().and_then(|claim| Claim(claim).volume_name());
        let volume = bound.map(|name| self.cluster.get(&format!("{VOLUMES}/{name}"))).transpose()?.flatten();
        let holder = volume.as_ref().map(|volume| {
            json::data_node(volume)
                .with_context(|| format!("the claim {to}/{claim} is not of a built-in class: restore with --into"))
        });
        let holder = holder.transpose()?;
        // Of a node's claims, those that were deleted or have moved on stay as they are.
        if self.namespaces().is_none() && holder != Some(&part.node) {
            return Ok(None);
        }
        let node = self.node(holder.unwrap_or(&part.node), volume.is_none())?;
        let name = bound.map_or_else(|| format!("pvc-{}", uuid::Uuid::new_v4()), str::to_owned);
        let saved = self.saved.get(objects::VOLUMES, saved_name).context("the backup lacks a volume's object")?;
        let is_new = volume.is_none();
        let mut volume = volume.unwrap_or(saved);
        let capacity = source.fit(reader, &self.selection.overrides, &mut volume);
        let image_bytes = json::image_bytes(&volume);
        image_bytes.map(|_| crate::convert::check_support(&node)).transpose()?;
        crate::convert::check_replication(&volume, &node)?;
        let new_volume = is_new.then(|| new_volume(volume, &name, &node, &to, &claim));
        let claim = Some((to, claim));
        Ok(Some(Target { new_volume, image_bytes, capacity, claim, ..Target::new(source, node, Place::Volume(name)) }))
    }

    /// Names the pods that will be replaced although their node cannot confirm that they have stopped.
    fn warn_of_unconfirmed_deletions(&self, targets: &[Target]) -> anyhow::Result<()> {
        for pod in workloads::active_pods(self.cluster)? {
            let node = json::node_of(&pod);
            if self.ready(node).is_none() && targets.iter().any(|target| target.is_used_by(&pod)) {
                eprintln!(
                    "warning: {node} is not Ready. Make sure that it is off, or the pod {}/{} will run twice.",
                    json::namespace(&pod),
                    name(&pod)
                );
            }
        }
        Ok(())
    }

    fn ready(&self, wanted: &str) -> Option<&Value> {
        self.nodes.iter().find(|node| name(node) == wanted && has_condition(node, "Ready"))
    }

    /// Returns the node that gets data which was on `previous`. Data that has no place yet may go to this server.
    fn node(&self, previous: &str, is_new: bool) -> anyhow::Result<Value> {
        let ready = |wanted: &str| self.ready(wanted).cloned();
        match &self.selection.to {
            Some(to) => ready(to).with_context(|| format!("--to {to} is not a Ready node")),
            None => ready(previous)
                .or_else(|| ready(&self.cluster.node).filter(|_| is_new))
                .with_context(|| format!("the node {previous} is gone or not Ready: choose another one with --to")),
        }
    }

    /// Returns the objects to apply, claims first, and what is left out.
    fn objects(&self, targets: &[Target], backup_time: Timestamp) -> (Vec<Prepared>, Vec<String>) {
        let Some((from, to)) = self.namespaces() else { return Default::default() };
        let mut all = self.saved.in_namespace(from);
        all.iter_mut().for_each(|object| previews::deduct_elapsed(object, backup_time));
        let (mut others, mut notes) =
            if self.selection.claim.is_none() { namespace::prepare(&all, from, to) } else { Default::default() };
        for target in targets.iter().filter(|target| matches!(target.place, Place::Bind(_))) {
            let hostnames = self.hostnames(&target.source.part.node);
            others
                .iter_mut()
                .for_each(|other| reassign::repin(&mut other.object, &hostnames, json::hostname(&target.node)));
        }
        let is_chosen = |claim: &&Value| {
            json::kind(claim) == "PersistentVolumeClaim"
                && !json::is_terminating(claim)
                && self
                    .selection
                    .claim
                    .as_deref()
                    .map_or(json::controller(claim) != Some("Pod"), |chosen| chosen == name(claim))
        };
        let mut prepared = Vec::new();
        for saved in all.iter().filter(is_chosen) {
            let mut claim = Prepared::new(saved, from, to);
            match targets.iter().find(|target| target.source.part.claim.as_deref() == Some(name(saved))) {
                Some(Target { place: Place::Volume(volume), new_volume, capacity, .. }) => {
                    Claim::set_volume_name(&mut claim.object, Some(volume));
                    // An expansion may not have finished.
                    let is_kept = |volume: &&Value| json::image_bytes(volume).is_some() && capacity.is_none();
                    if let Some(image) = new_volume.as_ref().filter(is_kept) {
                        claim.object["spec"]["resources"]["requests"] = image["spec"]["capacity"].clone();
                    }
                }
                _ => notes.push(format!(
                    "the data of the claim {}: the backup has none, so a new claim starts empty",
                    name(saved)
                )),
            }
            prepared.push(claim);
        }
        prepared.extend(others);
        (prepared, notes)
    }

    fn hostnames(&self, node: &str) -> BTreeSet<String> {
        [self.saved.get(objects::NODES, node).map_or_else(|| node.to_owned(), |node| json::hostname(&node).to_owned())]
            .into()
    }

    fn create_namespace(&self) -> anyhow::Result<()> {
        let Some((from, to)) = self.namespaces() else { return Ok(()) };
        let original = self.saved.get("namespaces", from).unwrap_or_default();
        let mut namespace = original.clone();
        json::renew(&mut namespace);
        if from == to {
            inherit_images(&mut namespace, &original);
        }
        namespace["metadata"]["name"] = json!(to);
        namespace::rename_project(&mut namespace, from, to);
        match self.cluster.create(&namespace) {
            Err(error) if !has_code(&error, 409) => {
                Err(error.context("cannot create the namespace, so nothing was changed"))
            }
            // It may have been created again since the backup.
            Err(_) if self.selection.claim.is_none() => {
                let change = |current: &mut Value| {
                    if from == to {
                        add_image_owners(current, &original);
                    }
                    // The users' roles return, and so must their limits.
                    protections::tighten(current, &original);
                };
                self.cluster.update(&namespace, change).map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Keeps the objects that return from deleting the data that the namespace has now.
    fn retain(&self, volumes: &[Value]) -> anyhow::Result<()> {
        let Some((_, to)) = self.namespaces().filter(|_| self.selection.claim.is_none()) else { return Ok(()) };
        let is_used = |volume: &&Value| {
            json::phase(volume) == "Bound" && Volume(volume).claim().map(Reference::namespace) == Some(to)
        };
        let retain = |volume: &mut Value| json::retain_after_restore(volume, Timestamp::now());
        volumes.iter().filter(is_used).try_for_each(|volume| self.cluster.update(volume, retain).map(drop))
    }

    /// Tells the cluster where the data is. A volume without its directory keeps its pods waiting.
    fn assign(&self, target: &Target) -> anyhow::Result<()> {
        let Target { source: Source { part, .. }, node, .. } = target;
        match (&target.place, &target.new_volume) {
            (_, Some(volume)) => self.cluster.create(volume).map(drop),
            _ if !part.has_files() => Ok(()),
            (Place::Volume(volume), None) => workloads::assign(self.cluster, volume, node, |volume| {
                json::set_annotation(volume, LOCAL_PATH_STATE_ANNOTATION, "created");
                json::start_generation(volume);
                target.capacity.into_iter().for_each(|bytes| json::set_capacity(volume, bytes));
            }),
            (Place::Bind(_), None) if part.node != name(node) => {
                let hostnames = self.hostnames(&part.node);
                let repin = |object: &mut Value| reassign::repin(object, &hostnames, json::hostname(node));
                let namespace = part.namespace.as_deref().unwrap_or_default();
                let deployments = self.cluster.list(&format!("/apis/apps/v1/namespaces/{namespace}/deployments"))?;
                for object in deployments
                    .into_iter()
                    .chain(self.cluster.list(&format!("/api/v1/namespaces/{namespace}/configmaps"))?)
                {
                    let mut changed = object.clone();
                    repin(&mut changed);
                    (changed != object).then(|| self.cluster.update(&object, repin)).transpose()?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Creates or updates objects. The new ones get their owners at the end, when all of those exist.
    fn apply(&mut self, objects: &[Prepared]) {
        let cluster = self.cluster;
        let mut uids = HashMap::new();
        let mut created = Vec::new();
        let mut failed =
            |prepared: &Prepared, error| self.defects.push(format!("{}: {error:#}", describe(&prepared.object)));
        for prepared in objects {
            let object = &prepared.object;
            let apply = || match cluster.current(object)? {
                Some(current) if json::kind(object) == "PersistentVolumeClaim" || !prepared.differs(&current) => {
                    Ok((current, false))
                }
                Some(_) => cluster.update(object, |current| prepared.apply_to(current)).map(|updated| (updated, false)),
                None => cluster.create(object).map(|new| (new, true)),
            };
            // A controller may have created it meanwhile.
            match apply().or_else(|error| if has_code(&error, 409) { apply() } else { Err(error) }) {
                Ok((current, is_new)) => {
                    uids.insert(prepared.uid.as_str(), Object(&current).uid().to_owned());
                    created.extend(is_new.then_some(prepared));
                }
                Err(error) => failed(prepared, error),
            }
        }
        for prepared in created {
            let with_new_uid = |owner: &Value| {
                let uid = uids.get(Reference(owner).uid())?;
                let mut owner = owner.clone();
                Reference::set_uid(&mut owner, uid);
                Some(owner)
            };
            let owners: Vec<Value> = prepared.owners.iter().filter_map(with_new_uid).collect();
            let own =
                || cluster.update(&prepared.object, |object| object["metadata"]["ownerReferences"] = json!(owners));
            if let Err(error) = (!owners.is_empty()).then(own).transpose() {
                failed(prepared, error);
            }
        }
    }
}

fn describe(object: &Value) -> String {
    format!("{} {}/{}", json::kind(object), json::namespace(object), name(object))
}
