//! Copies the parts of one node into a backup.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use corten_base::Timestamp;
use corten_cli::{format_size, printable};
use corten_transfer::{Client, Pass, Place, Remote};
use serde_json::Value;

use super::hooks;
use crate::cluster::{Cluster, VOLUMES};
use crate::json::{self, name, namespace};
use crate::manifest::{Manifest, Part, State};
use crate::progress::Progress;
use crate::repository::{Archived, Listing, Stored, Writer};

/// A backup in progress.
pub(super) struct Copier<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) writer: Writer<'a>,
    pub(super) previous: Option<(Stored, Manifest)>,
    pub(super) max_pause: Duration,
    /// The paths of the parts that need not exist.
    pub(super) optional: BTreeSet<String>,
    pub(super) copies: Vec<Archived>,
    pub(super) parts: Vec<Part>,
    pub(super) omitted: BTreeSet<String>,
    pub(super) errors: Vec<String>,
}

impl Copier<'_> {
    /// Fails only if the repository does. The manifest gets all other failures.
    pub(super) fn copy_node(&mut self, node: &str, mut parts: Vec<Part>) -> anyhow::Result<()> {
        self.parts.extend(parts.extract_if(.., |part| part.state == State::Unused || !part.errors.is_empty()));
        let (client, groups, pods) = match self.start(node, &mut parts) {
            Ok(started) => started,
            Err(error) => {
                self.errors.push(format!("{error:#}"));
                // What it had last time is missing now, so that retention keeps that.
                let earlier = self.previous.iter().flat_map(|(_, manifest)| &manifest.parts);
                let own = earlier
                    .filter(|part| part.node == node && !matches!(part.place, Place::Volume(_) | Place::Bind(_)));
                parts.extend(own.map(|part| Part::new(node, part.place.clone(), None, None)));
                parts.iter_mut().for_each(|part| part.errors.push("its node did not respond".to_owned()));
                self.parts.extend(parts);
                return Ok(());
            }
        };
        for pod in pods.iter().filter(|pod| !hooks::uses(pod, &parts)) {
            self.omitted.insert(format!(
                "hooks of the pod {}/{}: none of its volumes is copied",
                namespace(pod),
                name(pod)
            ));
        }
        for group in groups {
            let mut group: Vec<Part> = group.into_iter().map(|index| parts[index].clone()).collect();
            let pods: Vec<&Value> = pods.iter().filter(|pod| hooks::uses(pod, &group)).collect();
            if let Err(error) = self.copy_group(&client, &mut group, &pods) {
                self.writer.check()?;
                group.retain(|part| part.has_files() || !self.is_gone(&client, part));
                group
                    .iter_mut()
                    .filter(|part| !part.has_files())
                    .for_each(|part| part.errors.push(format!("{error:#}")));
            }
            self.parts.extend(group);
        }
        Ok(())
    }

    /// Adds the parts that only the node knows of. Returns the groups of parts, and the pods with hooks.
    fn start(&mut self, node: &str, parts: &mut Vec<Part>) -> anyhow::Result<(Client, Vec<Vec<usize>>, Vec<Value>)> {
        let client = self.cluster.connect(node)?;
        let failed = |error: anyhow::Error| error.context(format!("cannot list the data of {node}"));
        let inventory = client.inventory().map_err(failed)?;
        let is_own = |place: &Place| match place {
            Place::DockerVolume(name) => !name.is_empty() && !name.starts_with('.') && !name.contains('/'),
            Place::Volume(_) | Place::Bind(_) => false,
            _ => true,
        };
        let own: BTreeSet<Place> = inventory.places.into_iter().filter(is_own).collect();
        let own = own.into_iter().map(|place| Part::new(node, place, None, None));
        let all: Vec<Part> = parts.iter().cloned().chain(own).collect();
        let groups = client.group(all.iter().map(|part| part.place.clone()).collect()).map_err(failed)?;
        let mut indexes = groups.concat();
        indexes.sort_unstable();
        ensure!(indexes.into_iter().eq(0..all.len()), "{node} has sent invalid groups");
        let pods = hooks::pods(self.cluster, node).map_err(failed)?;
        let mounted = inventory.mounted_docker_volumes.iter();
        self.omitted.extend(
            mounted.map(|name| {
                format!("the files of the Docker volume {name} of {node}: they are on another file system")
            }),
        );
        if inventory.has_docker_containers {
            self.omitted.insert(format!("Docker containers of {node}: only their volumes are copied"));
        }
        *parts = all;
        Ok((client, groups, pods))
    }

    /// Copies parts that share a writer, as they are at one instant.
    fn copy_group(&mut self, client: &Client, parts: &mut [Part], pods: &[&Value]) -> anyhow::Result<()> {
        client.open(parts.iter().map(|part| part.place.clone()).collect())?;
        let start = Timestamp::now();
        let mut firsts = Vec::new();
        if !self.max_pause.is_zero() {
            for (index, part) in parts.iter().enumerate() {
                firsts.push(self.archive(client, index, part, Pass::First, None)?);
            }
        }
        // The first hook may lock a database, which only the second one unlocks.
        let deferred = (!pods.is_empty()).then(|| self.cluster.defer_signals()).transpose()?;
        let mut errors = hooks::run(self.cluster, pods, hooks::BEFORE, &mut self.omitted);
        let captured = (!firsts.is_empty()).then(|| client.capture(self.max_pause));
        let finish = |copier: &mut Self, pass, differs: &[bool]| {
            let last = |(index, part): (usize, &Part)| match firsts.get(index) {
                Some(first) if differs.get(index) == Some(&false) && first.errors.is_empty() => Ok(first.clone()),
                first => copier.archive(client, index, part, pass, first.map(|first| (first, start))),
            };
            parts.iter().enumerate().map(last).collect::<anyhow::Result<Vec<Archived>>>()
        };
        // Without a pause, the hooks must hold for the whole copy.
        let live = captured.is_none().then(|| finish(self, Pass::Live, &[]));
        // The copy is from before these hooks, so their failure does not make it incomplete.
        let later_errors = hooks::run(self.cluster, pods, hooks::AFTER, &mut self.omitted);
        drop(deferred);
        let pause = captured.as_ref().and_then(|captured| captured.as_ref().ok()).map(|captured| captured.pause);
        let copies = match captured {
            None => live.unwrap_or(Ok(Vec::new()))?,
            Some(Ok(captured)) => finish(self, Pass::Captured, &captured.differs)?,
            Some(Err(error)) if error.is::<Remote>() => {
                errors.push(format!("it was copied while it changed, because {error}"));
                finish(self, Pass::Live, &[])?
            }
            Some(Err(error)) => return Err(error),
        };
        for (part, copy) in parts.iter_mut().zip(copies) {
            part.errors = [&errors[..], &copy.errors].concat();
            part.bytes = copy.bytes;
            part.state = match (copy.exists, part.errors.is_empty()) {
                (true, true) => State::Complete,
                (true, false) => State::Incomplete,
                (false, true) => State::Unused,
                (false, false) => State::Missing,
            };
            part.errors.extend(later_errors.iter().cloned());
            self.omitted.extend(copy.mounts.iter().map(|path| format!("{path} in {part}: it is another file system")));
            let paused = pause
                .filter(|pause| !pause.is_zero())
                .map(|pause| format!(", paused for {:.2} s", pause.as_secs_f64()));
            say!("{:>12}  {}{}", format_size(part.bytes), printable(&part.to_string()), paused.unwrap_or_default());
            self.copies.push(copy);
        }
        Ok(())
    }

    /// `first` is the part's first pass, and when that started.
    fn archive(
        &mut self,
        client: &Client,
        index: usize,
        part: &Part,
        pass: Pass,
        first: Option<(&Archived, Timestamp)>,
    ) -> anyhow::Result<Archived> {
        let is_parent =
            |manifest: &Manifest| manifest.part(&part.path).is_some_and(|old| old.has_files() && old.node == part.node);
        let previous =
            self.previous.as_ref().filter(|(_, manifest)| is_parent(manifest)).map(|(backup, _)| &backup.summary);
        let since = first.map(|(_, start)| start).or(previous.map(|backup| backup.time));
        let listing = Listing { client, index, pass, since: since.map_or(i64::MIN, |time| time.as_second() - 2) };
        let parents =
            first.map(|(first, _)| first.id.clone()).into_iter().chain(previous.map(|backup| backup.id.clone()));
        let usage = if Progress::is_visible() { client.usage(&part.place)? } else { None };
        let progress = Progress::start(&part.to_string(), usage.unwrap_or_default().bytes);
        self.writer.archive(&listing, &part.path, parents.collect(), &progress)
    }

    /// Whether a part was deleted on purpose, and not lost.
    fn is_gone(&self, client: &Client, part: &Part) -> bool {
        // A rollback brings back a deleted volume as a released one.
        let is_given_up = |volume: Value| json::is_terminating(&volume) || json::phase(&volume) == "Released";
        let is_deleted = |volume: Option<Value>| volume.is_none_or(is_given_up);
        matches!(client.usage(&part.place), Ok(None))
            && match &part.place {
                Place::Volume(name) => self.cluster.get(&format!("{VOLUMES}/{name}")).is_ok_and(is_deleted),
                Place::Bind(_) => self.optional.contains(&part.path),
                _ => true,
            }
    }
}
