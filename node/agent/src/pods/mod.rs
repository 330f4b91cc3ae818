//! Pod management: one worker per pod.
//!
//! ```text
//! watch of bound pods ─┐
//! static pods ─────────┤
//! runtime events ──────┼─▶ PodManager ─▶ Worker (one per pod) ─▶ plan ─▶ runtime, images, network, volumes
//! probe results ───────┘                                      └─▶ status ─▶ StatusWriter ─▶ API server
//! ```
//! `plan`, `status`, `view` and `model` are pure.

mod admission;
mod adopt;
mod credentials;
pub(crate) mod events;
pub(crate) mod images;
pub(crate) mod model;
mod plan;
pub(crate) mod pull_records;
mod puller;
mod resize;
mod resize_allocations;
mod saved;
mod status;
mod termination;
#[cfg(test)]
mod tests;
mod view;
mod worker;
mod writer;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Node, Pod};
use corten_api::quantity::Quantity;
use corten_base::{Backoff, chain};
use corten_client::{Informer, Key, Recorder};
use corten_log_search::Catalog;
use futures::FutureExt;
use futures::future::OptionFuture;
use kube::ResourceExt;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tracing::Instrument;

use crate::api_pod::{is_static, is_static_pod, is_terminal};
use crate::config::{Config, OFFLINE_AFTER};
use crate::cpus::CpuManager;
use crate::devices::DeviceManager;
use crate::eviction::Pressure;
use crate::lookup::Lookup;
use crate::node::object::external_resources;
use crate::node_info::NodeInfo;
use crate::pod_logs::remove_pod_logs;
use crate::ports::{PodState, RuntimeEvent};
use crate::shutdown::NodeShutdown;
use crate::sources::Sources;
use crate::static_pods::{StaticPods, mirrored_uid};
use crate::suspend::Suspension;
use crate::volumes::Volumes;
use admission::{NodeState, Rejection};
pub(crate) use pull_records::PullRecords;
pub(crate) use puller::ImagePuller;
pub(crate) use resize_allocations::ResizeAllocations;
use saved::SavedPods;
use worker::{Message, Worker};

/// State shared by all pod workers.
pub(crate) struct Shared {
    pub(crate) config: Arc<Config>,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) lookup: Lookup,
    pub(crate) sources: Arc<Sources>,
    pub(crate) puller: ImagePuller,
    pub(crate) volumes: Volumes,
    pub(crate) node: Arc<NodeInfo>,
    /// Informer for the pods bound to this node, including mirror pods.
    pub(crate) pods: Informer<Pod>,
    pub(crate) statics: Arc<StaticPods>,
    /// Informer for this node.
    pub(crate) nodes: Informer<Node>,
    /// Resource pressure conditions.
    pub(crate) pressure: watch::Receiver<Pressure>,
    /// Graceful node shutdown state.
    pub(crate) shutdown: NodeShutdown,
    pub(crate) suspension: Suspension,
    pub(crate) allocations: ResizeAllocations,
    pub(crate) devices: Arc<DeviceManager>,
    pub(crate) cpus: Arc<CpuManager>,
    pub(crate) log_catalog: Arc<Catalog>,
    /// Notified when a pod releases its resources.
    pub(crate) resources_freed: watch::Sender<()>,
}

impl Shared {
    /// Removes a pod's sandbox and unmounts its volumes, retrying indefinitely because volume content may not belong to
    /// the pod. Stops once `should_remove` returns false.
    async fn clean_up_pod(&self, uid: &str, should_remove: impl Fn() -> bool) {
        let remove = async || {
            self.config.runtime.remove_pod(uid).await.map_err(|error| error.message)?;
            self.volumes.unmount(uid).await.map_err(|error| chain(&error))
        };
        let mut backoff = Backoff::new(Duration::from_millis(500), 2, Duration::from_secs(60));
        while should_remove()
            && let Err(error) = remove().await
        {
            let delay = backoff.next_delay();
            tracing::warn!(pod = uid, error, ?delay, "pod cleanup failed; retrying");
            tokio::time::sleep(delay).await;
        }
    }

    /// Returns the node state that admission depends on.
    fn node_state(&self) -> NodeState {
        let node = self.nodes.get("", &self.config.node_name);
        let allocatable = node.as_ref().and_then(|node| node.status.as_ref()?.allocatable.as_ref());
        let extended = external_resources(allocatable, &self.devices.counts().borrow());
        let units = |(name, amount)| Some((name, Quantity::from_api(&amount).ok()?.units()));
        NodeState {
            pressure: *self.pressure.borrow(),
            extended: extended.into_iter().filter_map(units).collect(),
            pod_addresses: node.as_deref().and_then(crate::node::pod_addresses),
        }
    }

    /// Returns the pods that this node should run: static and bound pods, without mirror pods.
    pub(crate) fn desired_pods(&self) -> Vec<Arc<Pod>> {
        let mut pods = self.statics.list();
        pods.extend(self.pods.find(|pod| mirrored_uid(pod).is_none()));
        pods
    }
}

/// A pod was added, updated or deleted at the API server: old and new object.
type Change = (Option<Arc<Pod>>, Option<Arc<Pod>>);

/// Delay before a panicked worker is replaced.
const WORKER_RESTART_DELAY: Duration = Duration::from_secs(1);

/// How a worker task ended, with the pod's UID.
enum WorkerExit {
    /// The pod is fully cleaned up.
    Finished(String),
    /// The worker panicked; its containers may still run.
    Panicked(String),
    /// A cleanup task for an orphaned pod finished.
    OrphanRemoved,
}

/// Starts a worker per pod and dispatches messages to the workers.
pub(crate) struct PodManager {
    shared: Arc<Shared>,
    workers: HashMap<String, mpsc::UnboundedSender<Message>>,
    tasks: JoinSet<WorkerExit>,
    /// Pods left in the runtime by an earlier agent, by UID, until a worker adopts them.
    unadopted: HashMap<String, PodState>,
    /// UIDs of pods rejected by admission; they hold no resources.
    rejected: HashSet<String>,
    /// Static pods that have a worker, by UID. A new version of a static pod waits until the previous one has
    /// terminated.
    statics: HashMap<String, Key>,
    /// The pods whose workers run from saved specs until the API server responds, by UID, and their tasks.
    offline: HashMap<String, Key>,
    offline_tasks: JoinSet<()>,
}

impl PodManager {
    /// Runs until dropped; containers keep running afterwards.
    pub(crate) async fn run(shared: Arc<Shared>) {
        let mut events = shared.config.runtime.events();
        let (mut statics, mut shutdown) = (shared.statics.changes(), shared.shutdown.changes());
        let mut pods = Self {
            unadopted: list_runtime_pods(&shared).await,
            shared: Arc::clone(&shared),
            workers: HashMap::new(),
            tasks: JoinSet::new(),
            rejected: HashSet::new(),
            statics: HashMap::new(),
            offline: HashMap::new(),
            offline_tasks: JoinSet::new(),
        };
        // Static pods do not wait for the API server.
        pods.remove_outdated_static_pods().await;
        pods.sync_static_pods();
        let mut synced = std::pin::pin!(shared.pods.synced());
        let mut is_offline = std::pin::pin!(tokio::time::sleep(OFFLINE_AFTER).fuse());
        let mut changes = None;
        loop {
            let is_synced = changes.is_some();
            let change = changes.as_mut().map(mpsc::UnboundedReceiver::recv);
            tokio::select! {
                biased;
                () = &mut synced, if !is_synced => changes = Some(pods.take_over().await),
                () = &mut is_offline, if !is_synced => pods.start_offline_workers().await,
                Some(Some((before, after))) = OptionFuture::from(change) => pods.on_pod_change(before, after),
                Ok(()) = statics.changed() => pods.sync_static_pods(),
                Ok(()) = shutdown.changed() => {
                    for (uid, grace) in shutdown.borrow_and_update().iter().flatten() {
                        pods.send(uid, Message::Shutdown(*grace));
                    }
                }
                Some(event) = events.recv() => pods.on_runtime_event(event),
                Some(Ok(ended)) = pods.tasks.join_next() => match ended {
                    WorkerExit::Finished(uid) => {
                        pods.workers.remove(&uid);
                        pods.rejected.remove(&uid);
                        if pods.statics.remove(&uid).is_some() {
                            pods.sync_static_pods();
                        }
                    }
                    WorkerExit::Panicked(uid) => pods.restart_worker(&uid).await,
                    WorkerExit::OrphanRemoved => {}
                },
            }
        }
    }

    /// Keeps the pods of an earlier agent running while the API server does not respond.
    async fn start_offline_workers(&mut self) {
        let Some(files) = SavedPods::of(&self.shared.config) else { return };
        for (uid, found) in list_runtime_pods(&self.shared).await.into_iter().filter(|(_, found)| !found.broken) {
            let Some((pod, saved)) = files.load(&uid).and_then(|saved| Some((saved.pod()?, saved))) else { continue };
            let key = Key::from_object(&pod);
            let span = tracing::debug_span!(parent: None, "pod", name = %key, %uid);
            let (sender, inbox) = mpsc::unbounded_channel();
            let worker =
                Worker::new(Arc::clone(&self.shared), Arc::new(pod), (Some(found), None), (sender.downgrade(), inbox));
            self.offline_tasks.spawn(Box::pin(worker.offline(saved).run().instrument(span)));
            self.workers.insert(uid.clone(), sender);
            self.offline.insert(uid, key);
        }
        if !self.offline.is_empty() {
            tracing::info!(
                pods = self.offline.len(),
                "the API server does not respond; running pods from their saved specs"
            );
        }
    }

    /// Lets those workers finish their current step, so that the runtime lists every container that they started.
    async fn stop_offline_workers(&mut self) {
        self.workers.retain(|uid, _| !self.offline.contains_key(uid));
        while self.offline_tasks.join_next().await.is_some() {}
        for (uid, key) in self.offline.drain() {
            self.shared.lookup.forget(&key.namespace, &key.name, &uid);
            self.shared.allocations.forget(&uid);
        }
    }

    /// Takes over the pods bound to this node, once the informer has synced.
    async fn take_over(&mut self) -> mpsc::UnboundedReceiver<Change> {
        self.stop_offline_workers().await;
        // List again: exit events so far had no worker to receive them.
        self.unadopted = list_runtime_pods(&self.shared).await;
        self.unadopted.retain(|uid, _| !self.workers.contains_key(uid));
        let desired = self.shared.desired_pods();
        // Every pod gets its worker before the next runtime event is handled.
        let changes = watch_changes(&self.shared.pods);
        self.remove_orphans(&desired).await;
        self.restore_host_ports(&desired).await;
        changes
    }

    /// Removes static pods left by an earlier agent whose manifests have since changed: only one version per name may
    /// run.
    async fn remove_outdated_static_pods(&mut self) {
        let static_pods = self.shared.statics.list();
        let is_outdated = |found: &PodState| {
            let same_name = |pod: &Arc<Pod>| Key::from_object(&**pod) == Key::new(&*found.namespace, &*found.name);
            let other = |pod: &Arc<Pod>| pod.uid().as_ref() != Some(&found.uid);
            is_static(&found.uid) && static_pods.iter().any(|pod| same_name(pod) && other(pod))
        };
        let outdated: Vec<String> =
            self.unadopted.values().filter(|found| is_outdated(found)).map(|found| found.uid.clone()).collect();
        for uid in outdated {
            self.unadopted.remove(&uid);
            if let Err(error) = self.shared.config.runtime.remove_pod(&uid).await {
                tracing::warn!(pod = uid, %error, "cannot remove an earlier version of a static pod");
            }
        }
    }

    /// Starts new static pods and terminates those whose manifests were removed.
    fn sync_static_pods(&mut self) {
        let pods = self.shared.statics.list();
        let stays = |uid: &String| pods.iter().any(|pod| pod.uid().as_ref() == Some(uid));
        for uid in self.statics.keys().filter(|uid| !stays(uid)) {
            self.send(uid, Message::Removed);
        }
        for pod in pods {
            let (key, uid) = (Key::from_object(&*pod), pod.uid().unwrap_or_default());
            if !self.statics.values().any(|existing| *existing == key) {
                self.statics.insert(uid.clone(), key);
                self.start(uid, pod);
            }
        }
    }

    /// Removes the sandboxes, network state, logs, allocations and volumes of pods that no longer exist.
    async fn remove_orphans(&mut self, desired: &[Arc<Pod>]) {
        // Pods that are still terminating have a worker.
        let uids: Vec<String> =
            desired.iter().filter_map(|pod| pod.uid()).chain(self.workers.keys().cloned()).collect();
        let orphans: Vec<String> = self.unadopted.keys().filter(|uid| !uids.contains(uid)).cloned().collect();
        let config = &self.shared.config;
        SavedPods::of(config).inspect(|files| files.retain(&uids));
        if let Err(error) = config.network.retain(&uids).await {
            tracing::warn!(%error, "cannot remove network links of orphaned pods");
        }
        let mut holders = uids.clone();
        for uid in orphans {
            self.unadopted.remove(&uid);
            if let Err(error) = config.runtime.remove_pod(&uid).await {
                tracing::warn!(pod = uid, %error, "cannot remove orphaned pod");
                // It may still be using its resources.
                holders.push(uid);
            }
        }
        let (catalog, kept) = (Arc::clone(&self.shared.log_catalog), holders.clone());
        let _ = corten_base::blocking(move || catalog.archive_pods_except(&kept)).await;
        if let Err(error) = remove_pod_logs(&config.data_dir, &holders) {
            tracing::warn!(%error, "cannot remove logs of orphaned pods");
        }
        self.shared.devices.retain(|uid| holders.iter().any(|holder| holder == uid));
        self.shared.cpus.retain(|uid| holders.iter().any(|holder| holder == uid));
        let left = self.shared.volumes.pod_uids_on_disk().await.unwrap_or_default().into_iter().chain(holders);
        let left: BTreeSet<String> = left.filter(|uid| !uids.contains(uid)).collect();
        for uid in left {
            let shared = Arc::clone(&self.shared);
            // In a task, because a volume driver may be slow or unavailable.
            self.tasks.spawn(async move {
                // A static pod gets the same UID if its manifest is restored.
                let is_orphan = || !shared.desired_pods().iter().any(|pod| pod.metadata.uid.as_deref() == Some(&*uid));
                shared.clean_up_pod(&uid, is_orphan).await;
                if is_orphan() {
                    shared.devices.retain(|holder| holder != uid);
                    shared.cpus.retain(|holder| holder != uid);
                }
                WorkerExit::OrphanRemoved
            });
        }
    }

    /// Restores host ports, which exist only as kernel rules and are lost when the rules are rewritten. Includes those
    /// of terminating pods.
    async fn restore_host_ports(&self, desired: &[Arc<Pod>]) {
        let network = &self.shared.config.network;
        for pod in desired {
            let runs = |uid: &String| self.unadopted.get(uid).is_some_and(|found| found.netns.is_some());
            let (Some(uid), ports) = (pod.uid().filter(runs), admission::host_ports(pod)) else { continue };
            if !ports.is_empty()
                && let Err(error) = network.expose(&uid, &ports).await
            {
                tracing::warn!(pod = uid, %error, "cannot restore the pod's host ports");
            }
        }
    }

    fn on_pod_change(&mut self, before: Option<Arc<Pod>>, after: Option<Arc<Pod>>) {
        // Mirror pods are passed to their static pod's worker and never run. Any client can set the mirror annotation,
        // so the name must match too.
        let mirror_uid = |pod: &Option<Arc<Pod>>| {
            let (pod, uid) = (pod.as_deref()?, pod.as_deref().and_then(mirrored_uid)?);
            (self.statics.get(uid) == Some(&Key::from_object(pod))).then(|| uid.to_owned())
        };
        let (was, is) = (mirror_uid(&before), mirror_uid(&after));
        if let Some(uid) = was.filter(|uid| is.as_ref() != Some(uid)) {
            self.send(&uid, Message::Mirror(None));
        }
        if let Some(uid) = is {
            self.send(&uid, Message::Mirror(after.clone()));
        }
        let to_run = |pod: &Arc<Pod>| mirrored_uid(pod).is_none();
        let (before, after) = (before.filter(to_run), after.filter(to_run));
        if before.as_deref().is_some_and(|before| !is_terminal(before)) && after.as_deref().is_none_or(is_terminal) {
            self.shared.resources_freed.send_replace(());
        }
        let uid_of = |pod: &Option<Arc<Pod>>| pod.as_ref().and_then(|pod| pod.uid());
        let (old, new) = (uid_of(&before), uid_of(&after));
        if let Some(old) = old.filter(|old| Some(old) != new.as_ref()) {
            self.send(&old, Message::Removed);
        }
        let (Some(uid), Some(pod)) = (new, after) else { return };
        if let Some(worker) = self.workers.get(&uid) {
            // A worker that just panicked is about to be replaced, and its replacement reads the pod from the cache.
            let _ = worker.send(Message::Pod(pod));
            return;
        }
        self.start(uid, pod);
    }

    fn start(&mut self, uid: String, pod: Arc<Pod>) {
        let span = tracing::debug_span!(parent: None, "pod", name = %Key::from_object(&*pod), %uid);
        let _entered = span.enter();
        let found = self.unadopted.remove(&uid);
        let (sender, inbox) = mpsc::unbounded_channel();
        if is_static_pod(&pod)
            && let Some(mirror) = self
                .shared
                .pods
                .by_key(&Key::from_object(&*pod))
                .filter(|candidate| mirrored_uid(candidate) == Some(&*uid))
        {
            let _ = sender.send(Message::Mirror(Some(mirror)));
        }
        let rejection = self.rejection(&uid, &pod, found.is_some());
        if rejection.is_some() {
            self.rejected.insert(uid.clone());
        }
        tracing::debug!(adopted = found.is_some(), admitted = rejection.is_none(), "starting pod worker");
        let worker = Worker::new(Arc::clone(&self.shared), pod, (found, rejection), (sender.downgrade(), inbox));
        self.workers.insert(uid.clone(), sender);
        let run = Box::pin(worker.run().in_current_span());
        self.tasks.spawn(async move {
            if AssertUnwindSafe(run).catch_unwind().await.is_ok() {
                return WorkerExit::Finished(uid);
            }
            tracing::error!(pod = uid, "pod worker panicked");
            tokio::time::sleep(WORKER_RESTART_DELAY).await;
            WorkerExit::Panicked(uid)
        });
    }

    /// Runs admission for a pod. A pod that was admitted before is not checked again.
    fn rejection(&self, uid: &str, pod: &Pod, in_runtime: bool) -> Option<Rejection> {
        let started = pod.status.as_ref().is_some_and(|status| status.start_time.is_some());
        if in_runtime || started || pod.metadata.deletion_timestamp.is_some() {
            return None;
        }
        let runs = |other: &Arc<Pod>| {
            let known = other.uid().filter(|other_uid| other_uid != uid && self.workers.contains_key(other_uid));
            known.is_some_and(|other_uid| !self.rejected.contains(&other_uid)) && !is_terminal(other)
        };
        if self.shared.shutdown.has_begun() {
            let message = "Pod was rejected as the node is shutting down.".to_owned();
            return Some(Rejection { reason: "NodeShutdown".to_owned(), message });
        }
        let others = self.shared.desired_pods();
        let others = self.shared.allocations.apply_to(others.into_iter().filter(runs));
        admission::rejection(pod, &others, &self.shared.node, &self.shared.node_state())
    }

    /// Replaces a panicked worker; the new one adopts the running containers.
    async fn restart_worker(&mut self, uid: &str) {
        self.workers.remove(uid);
        self.unadopted.extend(list_runtime_pods(&self.shared).await.remove_entry(uid));
        let desired = self.shared.desired_pods();
        match desired.iter().find(|pod| pod.uid().as_deref() == Some(uid)) {
            Some(pod) => self.start(uid.to_owned(), Arc::clone(pod)),
            None => {
                self.remove_orphans(&desired).await;
                // The next version of a static pod was waiting for this one.
                if self.statics.remove(uid).is_some() {
                    self.sync_static_pods();
                }
            }
        }
    }

    fn on_runtime_event(&mut self, event: RuntimeEvent) {
        match event {
            RuntimeEvent::Exited { pod_uid, id, exit } => self.send(&pod_uid, Message::Exited { id, exit }),
            RuntimeEvent::PodLost { pod_uid } => self.send(&pod_uid, Message::SandboxLost),
        }
    }

    fn send(&self, uid: &str, message: Message) {
        if let Some(worker) = self.workers.get(uid) {
            let _ = worker.send(message);
        }
    }
}

/// Lists the pods in the runtime by UID, retrying until it succeeds.
async fn list_runtime_pods(shared: &Shared) -> HashMap<String, PodState> {
    loop {
        match shared.config.runtime.list().await {
            Ok(pods) => return pods.into_iter().map(|pod| (pod.uid.clone(), pod)).collect(),
            // Treating this as an empty node would start every pod a second time.
            Err(error) => tracing::error!(%error, "cannot list pods in the runtime; retrying"),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Streams an informer's changes, starting with its current content.
fn watch_changes(informer: &Informer<Pod>) -> mpsc::UnboundedReceiver<Change> {
    let (sender, receiver) = mpsc::unbounded_channel();
    informer.on_shared_change(Box::new(move |before, after| drop(sender.send((before.cloned(), after.cloned())))));
    receiver
}
