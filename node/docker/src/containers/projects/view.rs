//! Watches the pods that one client sees: those of its namespace, and of the namespaces that share a network with it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Namespace, Pod};
use corten_api::networks;
use corten_api::well_known::COMPOSE_PROJECT_LABEL;
use corten_client::{Informer, namespaced_events};
use futures::future::OptionFuture;
use kube::ResourceExt;
use kube::runtime::watcher::{self, Event};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_stream::{StreamExt, StreamMap};

use super::super::Containers;
use super::super::record::Record;
use super::{changes, describe};

/// Time for which changes of pods are collected, because each update describes all pods.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// The containers; or, until they have been listed once, the reason that they have not.
pub(super) type Snapshot = Result<Arc<[Record]>, String>;

/// The pods of one namespace, by name.
#[derive(Default)]
struct Cache {
    /// `None` until the first list is complete.
    pods: Option<BTreeMap<String, Pod>>,
    listing: BTreeMap<String, Pod>,
}

/// Publishes the view of the pod `uid`, and records its changes as events.
pub(super) async fn run(containers: &Containers, uid: &str, home: &str, snapshot: &watch::Sender<Snapshot>) {
    let config = &containers.config;
    let end = containers.cancel.child_token();
    let (namespaces, _listening) = (config.informers.until(end.clone()).get::<Namespace>(), end.drop_guard());
    let relabelled = Arc::new(Notify::new());
    let notify = Arc::clone(&relabelled);
    namespaces.on_change(move |_, _| notify.notify_one());
    namespaces.synced().await;
    let mut unreachable = config.network.unreachable_nodes();
    let (mut watches, mut caches) = (StreamMap::new(), BTreeMap::<String, Cache>::new());
    loop {
        let wanted = scope(&namespaces, home);
        for (name, _) in caches.extract_if(.., |name, _| !wanted.contains(name)) {
            watches.remove(&name);
        }
        for name in wanted {
            if !watches.contains_key(&name) {
                let selection = watcher::Config::default().labels(COMPOSE_PROJECT_LABEL);
                let events = namespaced_events::<Pod>(config.informers.client().clone(), &name, selection);
                watches.insert(name.clone(), events);
                caches.insert(name, Cache::default());
            }
        }
        let (previous, mut expiry) = (snapshot.borrow().clone().ok(), None);
        if previous.is_some() || caches.values().all(|cache| cache.pods.is_some()) {
            let pods: Vec<&Pod> = caches.values().flat_map(|cache| &cache.pods).flat_map(BTreeMap::values).collect();
            let lost: Vec<String> = unreachable.borrow_and_update().iter().map(|node| node.name.clone()).collect();
            let now = containers.now();
            let records: Arc<[Record]> = describe::records(&pods, &lost, now).into();
            expiry = describe::valid_for(&pods, now).and_then(|time| Instant::now().checked_add(time));
            // Before the events, to which clients respond with a request.
            drop(snapshot.send_replace(Ok(Arc::clone(&records))));
            for (action, record, attributes) in previous.iter().flat_map(|old| changes::between(old, &records)) {
                containers.events.emit_to(Some(uid), "container", &action, &record.id, attributes);
            }
        }
        loop {
            tokio::select! {
                Some((name, event)) = watches.next() => match event.map(|it| caches.entry(name).or_default().apply(it)) {
                    Ok(true) => expiry = expiry.into_iter().chain([Instant::now() + BATCH_DELAY]).min(),
                    Ok(false) => {}
                    Err(error) => {
                        snapshot.send_if_modified(|it| it.as_mut().map_err(|why| *why = error.to_string()).is_err());
                    }
                },
                Some(()) = OptionFuture::from(expiry.map(tokio::time::sleep_until)) => break,
                () = relabelled.notified() => break,
                Ok(()) = unreachable.changed() => break,
            }
        }
    }
}

/// Returns the namespaces that a pod in `home` sees.
fn scope(namespaces: &Informer<Namespace>, home: &str) -> BTreeSet<String> {
    let labels = namespaces.get("", home).map(|namespace| namespace.labels().clone()).unwrap_or_default();
    let others = namespaces.find(|other| networks::is_any_shared(&labels, other.labels()));
    others.iter().map(|other| other.name_any()).chain([home.to_owned()]).collect()
}

impl Cache {
    /// Returns whether the pods have changed.
    fn apply(&mut self, event: Event<Pod>) -> bool {
        let is_visible = !matches!(event, Event::Init | Event::InitApply(_));
        match event {
            Event::Init => self.listing.clear(),
            Event::InitApply(pod) => drop(self.listing.insert(pod.name_any(), pod)),
            Event::InitDone => self.pods = Some(std::mem::take(&mut self.listing)),
            Event::Apply(pod) => drop(self.pods.get_or_insert_default().insert(pod.name_any(), pod)),
            Event::Delete(pod) => drop(self.pods.get_or_insert_default().remove(&pod.name_any())),
        }
        is_visible
    }
}
