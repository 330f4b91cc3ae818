//! Watches the pods that one client sees: those of its namespace, and of the namespaces that share a network with it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Namespace, Pod};
use corten_api::networks;
use corten_api::well_known::COMPOSE_PROJECT_LABEL;
use corten_client::{Informer, namespaced_events};
use futures::future::OptionFuture;
use kube::ResourceExt;
use kube::runtime::watcher;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_stream::{StreamExt, StreamMap};

use super::super::Containers;
use super::super::record::Record;
use super::cache::Cache;
use super::{changes, describe};

/// Time for which changes of pods are collected, because each update describes all pods.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// Delay before pods that exceeded the cache are listed again.
const OVERFLOW_DELAY: Duration = Duration::from_secs(10);

/// The containers, or the reason that they have not been listed or do not fit.
pub(super) type Snapshot = Result<Arc<[Record]>, String>;

/// Publishes the view of the pod `uid`, and records its changes as events.
pub(super) async fn run(containers: &Containers, uid: &str, home: &str, snapshot: &watch::Sender<Snapshot>) {
    let end = containers.cancel.child_token();
    let (namespaces, _listening) = (containers.config.informers.until(end.clone()).get(), end.drop_guard());
    let mut view = View { containers, uid, home, snapshot, namespaces, relabelled: Arc::default(), shown: None };
    let notify = Arc::clone(&view.relabelled);
    view.namespaces.on_change(move |_, _| notify.notify_one());
    view.namespaces.synced().await;
    loop {
        let why = view.follow().await;
        if snapshot.send_replace(Err(why.clone())).err().as_ref() != Some(&why) {
            tracing::warn!(namespace = home, error = why, "cannot show compose projects on the Docker socket");
        }
        tokio::time::sleep(OVERFLOW_DELAY).await;
    }
}

struct View<'a> {
    containers: &'a Containers,
    uid: &'a str,
    home: &'a str,
    snapshot: &'a watch::Sender<Snapshot>,
    namespaces: Informer<Namespace>,
    relabelled: Arc<Notify>,
    /// The containers that the events so far describe.
    shown: Option<Arc<[Record]>>,
}

impl View<'_> {
    /// Watches the pods until they exceed the cache, and returns that error.
    async fn follow(&mut self) -> String {
        let config = &self.containers.config;
        let mut unreachable = config.network.unreachable_nodes();
        let (mut watches, mut cache) = (StreamMap::new(), Cache::default());
        loop {
            let wanted = scope(&self.namespaces, self.home);
            for name in cache.retain(|name| wanted.contains(name)) {
                watches.remove(&name);
            }
            for name in wanted.into_iter().filter(|name| cache.add(name)) {
                let selection = watcher::Config::default().labels(COMPOSE_PROJECT_LABEL);
                let events = namespaced_events::<Pod>(config.informers.client().clone(), &name, selection);
                watches.insert(name, events);
            }
            let lost: Vec<String> = unreachable.borrow_and_update().iter().map(|node| node.name.clone()).collect();
            let can_publish = self.snapshot.borrow().is_ok() || cache.is_complete();
            let mut expiry = if can_publish { self.publish(&cache.pods(), &lost) } else { None };
            loop {
                tokio::select! {
                    Some((name, event)) = watches.next() => match event.map(|event| cache.apply(name, event)) {
                        Ok(Ok(true)) => expiry = expiry.into_iter().chain([Instant::now() + BATCH_DELAY]).min(),
                        Ok(Ok(false)) => {}
                        Ok(Err(why)) => return why,
                        Err(error) => {
                            let explain = |it: &mut Snapshot| it.as_mut().map_err(|why| *why = error.to_string()).is_err();
                            self.snapshot.send_if_modified(explain);
                        }
                    },
                    Some(()) = OptionFuture::from(expiry.map(tokio::time::sleep_until)) => break,
                    () = self.relabelled.notified() => break,
                    Ok(()) = unreachable.changed() => break,
                }
            }
        }
    }

    /// Returns the time at which the containers may differ without a change of a pod.
    fn publish(&mut self, pods: &[&Pod], lost: &[String]) -> Option<Instant> {
        let now = self.containers.now();
        let records: Arc<[Record]> = describe::records(pods, lost, now).into();
        // Before the events, to which clients respond with a request.
        drop(self.snapshot.send_replace(Ok(Arc::clone(&records))));
        let previous = self.shown.replace(Arc::clone(&records));
        for (action, record, attributes) in previous.iter().flat_map(|old| changes::between(old, &records)) {
            self.containers.events.emit_to(Some(self.uid), "container", &action, &record.id, attributes);
        }
        Instant::now().checked_add(describe::valid_for(pods, now)?)
    }
}

/// Returns the namespaces that a pod in `home` sees.
fn scope(namespaces: &Informer<Namespace>, home: &str) -> BTreeSet<String> {
    let labels = namespaces.get("", home).map(|namespace| namespace.labels().clone()).unwrap_or_default();
    let others = namespaces.find(|other| networks::is_any_shared(&labels, other.labels()));
    others.iter().map(|other| other.name_any()).chain([home.to_owned()]).collect()
}
