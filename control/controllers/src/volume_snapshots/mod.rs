//! The snapshot API for volumes of the class `local-volume`. Other drivers' snapshots are left to their controller.
//!
//! Spec: <https://kubernetes.io/docs/concepts/storage/volume-snapshots/>
//! The API is installed with the first such volume, unless the cluster has it. Until then, only its definition is watched.

mod api;
mod contents;
mod definitions;
mod plan;
mod schedule;
mod snapshots;
mod view;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use corten_api::json::text;
use corten_api::local_volume::{self, REQUESTS_ANNOTATION, Report, SCHEDULE_ANNOTATION};
use corten_api::well_known::VOLUME_NODE_LABEL;
use corten_base::Backoff;
use corten_client::{Api, Informer, Key, definition_states, partial_events};
use futures::FutureExt;
use futures::stream::{BoxStream, SelectAll, StreamExt};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use kube::runtime::watcher::{Config, Event};
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::context::{Context, Error, ignore_already_exists, pace};
use crate::persistent_volumes::accessors::{data_source, volume_of};
use api::Write;
pub(crate) use api::{GROUP, Kind, is_content_of};
use view::{Objects, View};

pub(crate) async fn run(cx: Context) {
    let changed = Arc::new(Notify::new());
    let claims = cx.informers.get::<PersistentVolumeClaim>();
    let volumes = cx.informers.get::<PersistentVolume>();
    let nodes = cx.informers.get::<Node>();
    let notify = Arc::clone(&changed);
    volumes.on_change(move |old, new| {
        if old.into_iter().chain(new).any(local_volume::is_image) {
            notify.notify_one();
        }
    });
    let notify = Arc::clone(&changed);
    let volume_cache = volumes.clone();
    claims.on_change(move |old, new| {
        let is_relevant = |claim: &PersistentVolumeClaim| {
            claim.annotations().contains_key(SCHEDULE_ANNOTATION)
                || data_source(claim).is_some()
                || volume_cache.get("", volume_of(claim)).is_some_and(|volume| local_volume::is_image(&volume))
        };
        if old.into_iter().chain(new).any(is_relevant) {
            notify.notify_one();
        }
    });
    let notify = Arc::clone(&changed);
    nodes.on_change(move |old, new| {
        if old.is_some() != new.is_some() && old.or(new).is_some_and(|node| local_volume::Support::of(node).is_some()) {
            notify.notify_one();
        }
    });
    tokio::join!(claims.synced(), volumes.synced(), nodes.synced());
    let mut controller = Controller {
        cx: &cx,
        claims,
        volumes,
        nodes,
        cache: Cache::default(),
        has_installed_definitions: false,
        has_disowned_definitions: false,
        has_installed_class: false,
        warnings: BTreeMap::new(),
    };
    cx.cancel.run_until_cancelled(controller.run(&changed).boxed()).await;
}

struct Controller<'a> {
    cx: &'a Context,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    nodes: Informer<Node>,
    cache: Cache,
    /// Each is attempted once in a term, so that an administrator can replace it.
    has_installed_definitions: bool,
    has_disowned_definitions: bool,
    has_installed_class: bool,
    /// Those that have been recorded.
    warnings: BTreeMap<Key, String>,
}

/// The objects of the snapshot API, with this controller's own writes.
#[derive(Default)]
struct Cache {
    objects: Objects,
    /// The kinds whose list is complete.
    synced: BTreeSet<Kind>,
}

impl Cache {
    fn apply(&mut self, kind: Kind, event: Event<Value>) {
        match event {
            Event::Init => {
                self.synced.remove(&kind);
                self.objects.retain(|(other, _), _| *other != kind);
            }
            Event::InitDone => drop(self.synced.insert(kind)),
            Event::InitApply(object) | Event::Apply(object) => self.insert(kind, object),
            Event::Delete(object) => drop(self.objects.remove(&(kind, api::key(&object)))),
        }
    }

    /// Ignores a version that is older than a write.
    fn insert(&mut self, kind: Kind, mut object: Value) {
        let version = |object: &Value| text(&object["metadata"]["resourceVersion"]).parse::<u64>().ok();
        let key = (kind, api::key(&object));
        if self.objects.get(&key).is_none_or(|cached| version(cached) <= version(&object)) {
            object["metadata"]["managedFields"].take();
            if kind != Kind::Class {
                object["metadata"]["annotations"].take();
            }
            self.objects.insert(key, object);
        }
    }
}

impl Controller<'_> {
    async fn run(&mut self, changed: &Notify) {
        let mut states = definition_states(self.cx.client.clone(), &Kind::Snapshot.resource());
        let mut events: SelectAll<BoxStream<'static, (Kind, Event<Value>)>> = SelectAll::new();
        let mut backoff = Backoff::new(Duration::from_millis(200), 2, Duration::from_secs(60));
        let mut due = None;
        loop {
            tokio::select! {
                Some(is_defined) = states.next() => {
                    if is_defined == events.is_empty() {
                        self.cache = Cache::default();
                        events = Kind::ALL.into_iter().filter(|_| is_defined).map(|kind| self.watch(kind)).collect();
                    }
                    if !is_defined {
                        continue;
                    }
                }
                Some((kind, event)) = events.next() => self.cache.apply(kind, event),
                () = changed.notified() => {}
                () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
            while let Some(Some((kind, event))) = events.next().now_or_never() {
                self.cache.apply(kind, event);
            }
            let delay = match self.reconcile().await {
                Ok(delay) => {
                    backoff.reset();
                    delay
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot reconcile volume snapshots");
                    Some(backoff.next_delay())
                }
            };
            due = delay.map(|delay| Instant::now() + delay);
        }
    }

    fn watch(&self, kind: Kind) -> BoxStream<'static, (Kind, Event<Value>)> {
        let events = partial_events(self.cx.client.clone(), &kind.resource(), Config::default());
        events.filter_map(move |event| std::future::ready(event.ok().map(|event| (kind, event)))).boxed()
    }

    /// Returns the time until the next scheduled snapshot.
    async fn reconcile(&mut self) -> Result<Option<Duration>, Error> {
        let volumes = self.volumes.list();
        let is_synced = self.cache.synced.len() == Kind::ALL.len();
        if !self.cx.is_disabled() && volumes.iter().any(|volume| local_volume::is_image(volume)) {
            self.install(is_synced).await?;
        }
        if is_synced && !self.has_disowned_definitions {
            for kind in Kind::ALL {
                api::disown_definition(&self.cx.client, kind).await?;
            }
            self.has_disowned_definitions = true;
        }
        let view = self.view(&volumes);
        let plan = plan::plan(&view);
        let plan = if self.cx.is_disabled() { plan.only_deletions(&view) } else { plan };
        let View { claims, volumes: by_name, .. } = view;
        for (key, why) in plan.warnings.iter().filter(|(key, why)| self.warnings.get(key) != Some(why)) {
            self.cx.warning(&*claims[key], "SnapshotFailed", why.clone());
        }
        self.warnings = plan.warnings;
        if !is_synced {
            return Ok(None);
        }
        // One object that is refused must not hold up the others.
        let mut failure = None;
        for (name, requests) in &plan.requests {
            let written = self.request(&by_name[name], requests).await;
            failure = failure.or(unexpected(written.map(|volume| self.cx.record(&volume))));
        }
        for write in &plan.writes {
            failure = failure.or(unexpected(self.send(write).await));
        }
        self.cx.wait_for_caches().await;
        let read = claims.len() + by_name.len() + self.cache.objects.len();
        drop((claims, by_name, volumes));
        pace(vec![(); read]).await;
        let delay =
            plan.next.map(|next| next.duration_since(self.cx.config.clock.now()).try_into().unwrap_or_default());
        failure.map_or(Ok(delay), Err)
    }

    fn view(&self, volumes: &[Arc<PersistentVolume>]) -> View<'_> {
        let images = || volumes.iter().filter(|volume| local_volume::is_image(volume));
        let has_node = |volume: &PersistentVolume| {
            volume.labels().get(VOLUME_NODE_LABEL).is_some_and(|node| self.nodes.get("", node).is_some())
        };
        View {
            objects: &self.cache.objects,
            claims: self.claims.list().into_iter().map(|claim| (Key::from_object(&*claim), claim)).collect(),
            volumes: volumes.iter().map(|volume| (volume.name_any(), Arc::clone(volume))).collect(),
            reports: images().filter_map(|volume| Some((volume.name_any(), Report::of(volume)?))).collect(),
            without_node: images().filter(|volume| !has_node(volume)).map(|volume| volume.name_any()).collect(),
            now: self.cx.config.clock.now(),
        }
    }

    async fn install(&mut self, is_served: bool) -> Result<(), Error> {
        if !self.has_installed_definitions {
            // The watches start with the first kind, so it comes last.
            for kind in Kind::ALL.into_iter().rev() {
                ignore_already_exists(api::define(&self.cx.client, &definitions::definition(kind)).await)?;
            }
            self.has_installed_definitions = true;
        }
        if is_served && !self.has_installed_class {
            ignore_already_exists(self.send(&Write::create(Kind::Class, definitions::class())).await)?;
            self.has_installed_class = true;
        }
        Ok(())
    }

    async fn request(&self, volume: &PersistentVolume, requests: &plan::Requests) -> kube::Result<PersistentVolume> {
        let annotations = json!({REQUESTS_ANNOTATION: (!requests.is_empty()).then(|| json!(requests).to_string())});
        let patch = json!({"metadata": {"resourceVersion": volume.resource_version(), "annotations": annotations}});
        Api::all(self.cx.client.clone()).patch(&volume.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await
    }

    async fn send(&mut self, write: &Write) -> kube::Result<()> {
        let response = write.send(&self.cx.client).await?;
        if response["kind"] == write.kind.resource().kind {
            self.cache.insert(write.kind, response);
        }
        Ok(())
    }
}

/// Ignores a write to an object that has changed, because its event starts another pass.
fn unexpected(result: kube::Result<()>) -> Option<Error> {
    result
        .err()
        .filter(|error| !matches!(error, kube::Error::Api(status) if [404, 409].contains(&status.code)))
        .map(Error::from)
}
