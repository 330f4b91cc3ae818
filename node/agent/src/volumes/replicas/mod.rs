//! Runs one worker for each replicated volume that has a copy on this node.
//!
//! Invariant: a copy is deleted only with its volume, or when the record has retired it and both others are current.

mod duty;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Node, PersistentVolume};
use corten_api::replication::{self, LABEL_PREFIX, LABEL_VALUE, SUPPORT_ANNOTATION, SUPPORTED};
use corten_base::{blocking, chain};
use corten_client::{Client, Informer, keep_node_annotations};
use corten_drbd::Host;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kube::ResourceExt;
use kube::runtime::watcher::{self, Event};
use parking_lot::Mutex;
use tokio::sync::{RwLock, watch};
use tokio::time::Instant;

use crate::warnings::{Warning, Warnings};
use worker::Worker;

/// The minimum time between checks whether DRBD has been installed or removed.
const SUPPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The resource version of a volume's last change; `None` if the watch has found that the node has no copy of it.
type Watched = Option<String>;

/// The copies of a node.
pub(crate) struct Replicas {
    host: Host,
    /// Each step holds it for reading, and a shutdown for good.
    steps: Arc<RwLock<()>>,
}

/// State shared by the workers.
pub(crate) struct ReplicaManager<'a> {
    pub(crate) replicas: &'a Replicas,
    pub(crate) client: &'a Client,
    pub(crate) node: &'a str,
    pub(crate) nodes: Informer<Node>,
    pub(crate) warnings: &'a Warnings,
    /// Called with the name of a volume that has been mounted, or has grown.
    pub(crate) on_change: &'a (dyn Fn(&str) + Sync),
    /// By volume name.
    pub(crate) problems: Mutex<BTreeMap<String, Warning>>,
}

impl Replicas {
    pub(crate) fn new(host: Host) -> Self {
        Self { host, steps: Arc::default() }
    }

    /// Removes all devices, and ends the workers' steps. Without its relay, a mounted one would block the machine's shutdown.
    pub(crate) async fn stop(&self) {
        std::mem::forget(Arc::clone(&self.steps).write_owned().await);
        let host = self.host.clone();
        if let Ok(Err(error)) = blocking(move || corten_drbd::stop_all(&host.images, &host.run_dir)).await {
            tracing::warn!(error = chain(&error), "cannot stop a replicated volume");
        }
    }
}

impl ReplicaManager<'_> {
    /// Runs until the future is dropped. It checks for DRBD at some of `passes`, and watches nothing without it.
    pub(crate) async fn run<T>(&self, mut passes: watch::Receiver<T>) {
        let (sender, mut support) = watch::channel(Vec::new());
        let publish = keep_node_annotations(self.client, self.nodes.clone(), self.node, support.clone());
        let check = async {
            while let Ok(result) = blocking(corten_drbd::check_support).await {
                let wanted = vec![(SUPPORT_ANNOTATION, Some(result.err().unwrap_or_else(|| SUPPORTED.to_owned())))];
                sender.send_if_modified(|current| std::mem::replace(current, wanted) != *current);
                let checked = Instant::now();
                while checked.elapsed() < SUPPORT_INTERVAL {
                    if passes.changed().await.is_err() {
                        return;
                    }
                }
            }
        };
        let serve = async {
            let attached = corten_drbd::attached_volumes(&self.replicas.host.run_dir);
            if attached.is_empty() {
                let _ = support.wait_for(|all| all.iter().any(|(_, value)| value.as_deref() == Some(SUPPORTED))).await;
            }
            self.watch_volumes(attached).await;
        };
        tokio::select! {
            () = publish => {}
            () = check => {}
            () = serve => {}
        }
    }

    async fn watch_volumes(&self, attached: Vec<String>) {
        let config = watcher::Config::default().labels(&format!("{LABEL_PREFIX}{}={LABEL_VALUE}", self.node));
        let mut events = corten_client::events::<PersistentVolume>(self.client.clone(), config);
        let mut senders: BTreeMap<String, watch::Sender<Watched>> = BTreeMap::new();
        let mut workers = FuturesUnordered::new();
        let mut changed = Vec::from_iter(attached.into_iter().map(|name| (name, Some(String::new()))));
        let mut unlisted = BTreeSet::new();
        self.warnings.set(replication::CLASS, Vec::new());
        loop {
            for (name, version) in changed.drain(..) {
                let sender = senders.entry(name.clone()).or_insert_with(|| {
                    let (sender, changes) = watch::channel(None);
                    workers.push(Worker::run(self, name, changes));
                    sender
                });
                sender.send_replace(version);
            }
            tokio::select! {
                Some(event) = events.next() => match event {
                    Ok(Event::Init) => unlisted = senders.keys().cloned().collect(),
                    Ok(Event::InitApply(volume) | Event::Apply(volume)) => {
                        unlisted.remove(&volume.name_any());
                        changed.push((volume.name_any(), volume.resource_version()));
                    }
                    Ok(Event::InitDone) => changed.extend(std::mem::take(&mut unlisted).into_iter().map(|name| (name, None))),
                    Ok(Event::Delete(volume)) => changed.push((volume.name_any(), None)),
                    Err(error) => tracing::debug!(error = chain(&error), "watch of replicated volumes failed"),
                },
                Some((name, changes)) = workers.next() => {
                    let version = changes.borrow();
                    senders.remove(&name);
                    changed.extend(version.has_changed().then(|| (name, version.clone())));
                }
                else => return,
            }
        }
    }

    /// Returns the node's own address in the pod network, which is the first one of its IPv4 range.
    fn address(&self) -> Option<Ipv4Addr> {
        let node = self.nodes.get("", self.node)?;
        let mut ranges = node.spec.iter().flat_map(|spec| spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr));
        let network: Ipv4Addr = ranges.find_map(|range| range.split_once('/')?.0.parse().ok())?;
        Some(Ipv4Addr::from_bits(network.to_bits().checked_add(1)?))
    }

    fn set_problem(&self, volume: &str, problem: Option<Warning>) {
        let mut problems = self.problems.lock();
        if problems.get(volume) != problem.as_ref() {
            problems.remove(volume);
            problems.extend(problem.map(|problem| (volume.to_owned(), problem)));
            self.warnings.set(replication::CLASS, problems.values().cloned().collect());
        }
    }
}
