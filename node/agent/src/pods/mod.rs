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
mod grants;
pub(crate) mod images;
pub(crate) mod model;
pub(crate) mod permits;
mod plan;
mod pulls;
mod resize;
pub(crate) mod signals;
mod status;
pub(crate) mod sysctls;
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
use futures::FutureExt;
use kube::ResourceExt;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::config::Config;
use crate::cpus::Cpus;
use crate::devices::Devices;
use crate::facts::NodeFacts;
use crate::lookup::Lookup;
use crate::node::object::of_others;
use crate::ports::{PodState, RuntimeEvent};
use crate::pressure::Pressure;
use crate::shutdown::Ending;
use crate::sources::Sources;
use crate::static_pods::{StaticPods, is_own, is_static, shown_by};
use crate::suspend::Suspension;
use crate::volumes::Volumes;
use admission::{Now, Refusal};
pub(crate) use grants::Grants;
pub(crate) use permits::Permits;
pub(crate) use plan::grace_of;
pub(crate) use pulls::Pulls;
use worker::{Message, Worker};

/// State shared by all pod workers.
pub(crate) struct Shared {
    pub(crate) config: Arc<Config>,
    pub(crate) recorder: Arc<Recorder>,
    pub(crate) lookup: Lookup,
    pub(crate) sources: Arc<Sources>,
    pub(crate) pulls: Pulls,
    pub(crate) volumes: Volumes,
    pub(crate) node: Arc<NodeFacts>,
    /// Informer for the pods bound to this node, including mirror pods.
    pub(crate) pods: Informer<Pod>,
    pub(crate) statics: Arc<StaticPods>,
    /// Informer for this node.
    pub(crate) nodes: Informer<Node>,
    /// Resource pressure conditions.
    pub(crate) pressure: watch::Receiver<Pressure>,
    /// Graceful node shutdown state.
    pub(crate) ending: Ending,
    pub(crate) suspension: Suspension,
    pub(crate) grants: Grants,
    pub(crate) devices: Arc<Devices>,
    pub(crate) cpus: Arc<Cpus>,
    /// Notified when a pod releases its resources.
    pub(crate) room: watch::Sender<()>,
}

impl Shared {
    /// Removes a pod's sandbox and unmounts its volumes, retrying indefinitely because volume content may not belong to
    /// the pod. Stops once `should_remove` returns false.
    async fn clear(&self, uid: &str, is_over: impl Fn() -> bool) {
        let remove = async || {
            self.config.runtime.remove_pod(uid).await.map_err(|error| error.message)?;
            self.volumes.unmount(uid).await.map_err(|error| chain(&error))
        };
        let mut backoff = Backoff::new(Duration::from_millis(500), 2, Duration::from_secs(60));
        while is_over()
            && let Err(error) = remove().await
        {
            let delay = backoff.next_delay();
            tracing::warn!(pod = uid, error, ?delay, "pod cleanup failed; retrying");
            tokio::time::sleep(delay).await;
        }
    }

    /// Returns the node state that admission depends on.
    fn now(&self) -> Now {
        let node = self.nodes.get("", &self.config.node_name);
        let allocatable = node.as_ref().and_then(|node| node.status.as_ref()?.allocatable.as_ref());
        let extended = of_others(allocatable, &self.devices.amounts().borrow());
        let units = |(name, amount)| Some((name, Quantity::of(&amount).ok()?.units()));
        Now { pressure: *self.pressure.borrow(), extended: extended.into_iter().filter_map(units).collect() }
    }

    /// Returns the pods that this node should run: static and bound pods, without mirror pods.
    pub(crate) fn bound(&self) -> Vec<Arc<Pod>> {
        let mut pods = self.statics.list();
        pods.extend(self.pods.find(|pod| shown_by(pod).is_none()));
        pods
    }
}

/// A pod was added, updated or deleted at the API server: old and new object.
type Change = (Option<Arc<Pod>>, Option<Arc<Pod>>);

/// Delay before a panicked worker is replaced.
const REVIVAL: Duration = Duration::from_secs(1);

/// How a worker task ended, with the pod's UID.
enum Ended {
    /// The pod is fully cleaned up.
    Gone(String),
    /// The worker panicked; its containers may still run.
    Died(String),
    /// A cleanup task for an orphaned pod finished.
    Cleared,
}

/// Starts a worker per pod and dispatches messages to the workers.
pub(crate) struct Pods {
    shared: Arc<Shared>,
    workers: HashMap<String, mpsc::UnboundedSender<Message>>,
    tasks: JoinSet<Ended>,
    /// Pods left in the runtime by an earlier agent, by UID, until a worker adopts them.
    found: HashMap<String, PodState>,
    /// UIDs of pods rejected by admission; they hold no resources.
    refused: HashSet<String>,
    /// Static pods that have a worker, by UID. A new version of a static pod waits until the previous one has
    /// terminated.
    statics: HashMap<String, Key>,
}

impl Pods {
    /// Runs until dropped; containers keep running afterwards.
    pub(crate) async fn run(shared: Arc<Shared>) {
        let mut events = shared.config.runtime.events();
        let (mut statics, mut ending) = (shared.statics.changes(), shared.ending.changes());
        let mut pods = Self {
            found: found(&shared).await,
            shared: Arc::clone(&shared),
            workers: HashMap::new(),
            tasks: JoinSet::new(),
            refused: HashSet::new(),
            statics: HashMap::new(),
        };
        // Static pods do not wait for the API server.
        pods.remove_predecessors().await;
        pods.follow_statics();
        let mut synced = std::pin::pin!(shared.pods.synced());
        let mut changes = None;
        loop {
            tokio::select! {
                biased;
                () = &mut synced, if changes.is_none() => changes = Some(pods.take_over().await),
                Some((before, after)) = next(&mut changes) => pods.changed(before, after),
                Ok(()) = statics.changed() => pods.follow_statics(),
                Ok(()) = ending.changed() => {
                    for (uid, grace) in ending.borrow_and_update().iter().flatten() {
                        pods.send(uid, Message::Shutdown(*grace));
                    }
                }
                Some(event) = events.recv() => pods.happened(event),
                Some(Ok(ended)) = pods.tasks.join_next() => match ended {
                    Ended::Gone(uid) => {
                        pods.workers.remove(&uid);
                        pods.refused.remove(&uid);
                        if pods.statics.remove(&uid).is_some() {
                            pods.follow_statics();
                        }
                    }
                    Ended::Died(uid) => pods.revive(&uid).await,
                    Ended::Cleared => {}
                },
            }
        }
    }

    /// Takes over the pods bound to this node, once the informer has synced.
    async fn take_over(&mut self) -> mpsc::UnboundedReceiver<Change> {
        // List again: exit events so far had no worker to receive them.
        self.found = found(&self.shared).await;
        self.found.retain(|uid, _| !self.workers.contains_key(uid));
        let known = self.shared.bound();
        // Every pod gets its worker before the next runtime event is handled.
        let changes = follow(&self.shared.pods);
        self.remove_orphans(&known).await;
        self.open_ports(&known).await;
        changes
    }

    /// Removes static pods left by an earlier agent whose manifests have since changed: only one version per name may
    /// run.
    async fn remove_predecessors(&mut self) {
        let own = self.shared.statics.list();
        let is_outdated = |found: &PodState| {
            let is_it = |pod: &Arc<Pod>| Key::of(&**pod) == Key::new(&*found.namespace, &*found.name);
            let other = |pod: &Arc<Pod>| pod.uid().as_ref() != Some(&found.uid);
            is_static(&found.uid) && own.iter().any(|pod| is_it(pod) && other(pod))
        };
        let outdated: Vec<String> =
            self.found.values().filter(|found| is_outdated(found)).map(|found| found.uid.clone()).collect();
        for uid in outdated {
            self.found.remove(&uid);
            if let Err(error) = self.shared.config.runtime.remove_pod(&uid).await {
                tracing::warn!(pod = uid, %error, "cannot remove an earlier version of a static pod");
            }
        }
    }

    /// Starts new static pods and terminates those whose manifests were removed.
    fn follow_statics(&mut self) {
        let pods = self.shared.statics.list();
        let stays = |uid: &String| pods.iter().any(|pod| pod.uid().as_ref() == Some(uid));
        for uid in self.statics.keys().filter(|uid| !stays(uid)) {
            self.send(uid, Message::Removed);
        }
        for pod in pods {
            let (key, uid) = (Key::of(&*pod), pod.uid().unwrap_or_default());
            if !self.statics.values().any(|known| *known == key) {
                self.statics.insert(uid.clone(), key);
                self.start(uid, pod);
            }
        }
    }

    /// Removes the sandboxes, network state, logs, allocations and volumes of pods that no longer exist.
    async fn remove_orphans(&mut self, known: &[Arc<Pod>]) {
        // Pods that are still terminating have a worker.
        let uids: Vec<String> = known.iter().filter_map(|pod| pod.uid()).chain(self.workers.keys().cloned()).collect();
        let orphans: Vec<String> = self.found.keys().filter(|uid| !uids.contains(uid)).cloned().collect();
        let config = &self.shared.config;
        if let Err(error) = config.network.retain(&uids).await {
            tracing::warn!(%error, "cannot remove network links of orphaned pods");
        }
        let mut holders = uids.clone();
        for uid in orphans {
            self.found.remove(&uid);
            if let Err(error) = config.runtime.remove_pod(&uid).await {
                tracing::warn!(pod = uid, %error, "cannot remove orphaned pod");
                // It may still be using its resources.
                holders.push(uid);
            }
        }
        if let Err(error) = crate::remove_pod_logs(&config.data_dir, &holders) {
            tracing::warn!(%error, "cannot remove logs of orphaned pods");
        }
        self.shared.devices.retain(|uid| holders.iter().any(|own| own == uid));
        self.shared.cpus.retain(|uid| holders.iter().any(|own| own == uid));
        let left = self.shared.volumes.known().await.unwrap_or_default().into_iter().chain(holders);
        let left: BTreeSet<String> = left.filter(|uid| !uids.contains(uid)).collect();
        for uid in left {
            let shared = Arc::clone(&self.shared);
            // In a task, because a volume driver may be slow or unavailable.
            self.tasks.spawn(async move {
                // A static pod gets the same UID if its manifest is restored.
                let is_over = || !shared.bound().iter().any(|pod| pod.metadata.uid.as_deref() == Some(&*uid));
                shared.clear(&uid, is_over).await;
                if is_over() {
                    shared.devices.retain(|own| own != uid);
                    shared.cpus.retain(|own| own != uid);
                }
                Ended::Cleared
            });
        }
    }

    /// Restores host ports, which exist only as kernel rules and are lost when the rules are rewritten. Includes those
    /// of terminating pods.
    async fn open_ports(&self, known: &[Arc<Pod>]) {
        let network = &self.shared.config.network;
        for pod in known {
            let runs = |uid: &String| self.found.get(uid).is_some_and(|found| found.netns.is_some());
            let (Some(uid), ports) = (pod.uid().filter(runs), admission::host_ports(pod)) else { continue };
            if !ports.is_empty()
                && let Err(error) = network.expose(&uid, &ports).await
            {
                tracing::warn!(pod = uid, %error, "cannot restore the pod's host ports");
            }
        }
    }

    fn changed(&mut self, before: Option<Arc<Pod>>, after: Option<Arc<Pod>>) {
        // Mirror pods are passed to their static pod's worker and never run. Any client can set the mirror annotation,
        // so the name must match too.
        let shown = |pod: &Option<Arc<Pod>>| {
            let (pod, uid) = (pod.as_deref()?, pod.as_deref().and_then(shown_by)?);
            (self.statics.get(uid) == Some(&Key::of(pod))).then(|| uid.to_owned())
        };
        let (was, is) = (shown(&before), shown(&after));
        if let Some(uid) = was.filter(|uid| is.as_ref() != Some(uid)) {
            self.send(&uid, Message::Mirror(None));
        }
        if let Some(uid) = is {
            self.send(&uid, Message::Mirror(after.clone()));
        }
        let to_run = |pod: &Arc<Pod>| shown_by(pod).is_none();
        let (before, after) = (before.filter(to_run), after.filter(to_run));
        if before.as_deref().is_some_and(|before| !is_over(before)) && after.as_deref().is_none_or(is_over) {
            self.shared.room.send_replace(());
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
        let found = self.found.remove(&uid);
        let (sender, inbox) = mpsc::unbounded_channel();
        if is_own(&pod)
            && let Some(mirror) = self.shared.pods.by_key(&Key::of(&*pod)).filter(|own| shown_by(own) == Some(&*uid))
        {
            let _ = sender.send(Message::Mirror(Some(mirror)));
        }
        let refusal = self.refusal(&uid, &pod, found.is_some());
        if refusal.is_some() {
            self.refused.insert(uid.clone());
        }
        let worker = Worker::new(Arc::clone(&self.shared), pod, (found, refusal), (sender.downgrade(), inbox));
        self.workers.insert(uid.clone(), sender);
        self.tasks.spawn(async move {
            if AssertUnwindSafe(worker.run()).catch_unwind().await.is_ok() {
                return Ended::Gone(uid);
            }
            tracing::error!(pod = uid, "pod worker panicked");
            tokio::time::sleep(REVIVAL).await;
            Ended::Died(uid)
        });
    }

    /// Runs admission for a pod. A pod that was admitted before is not checked again.
    fn refusal(&self, uid: &str, pod: &Pod, is_here: bool) -> Option<Refusal> {
        let started = pod.status.as_ref().is_some_and(|status| status.start_time.is_some());
        if is_here || started || pod.metadata.deletion_timestamp.is_some() {
            return None;
        }
        let runs = |other: &Arc<Pod>| {
            let known = other.uid().filter(|own| own != uid && self.workers.contains_key(own));
            known.is_some_and(|own| !self.refused.contains(&own)) && !is_over(other)
        };
        if self.shared.ending.has_begun() {
            let message = "Pod was rejected as the node is shutting down.".to_owned();
            return Some(Refusal { reason: "NodeShutdown".to_owned(), message });
        }
        let others = self.shared.bound();
        let others = self.shared.grants.of(others.into_iter().filter(runs));
        admission::refusal(pod, &others, &self.shared.node, &self.shared.now())
    }

    /// Replaces a panicked worker; the new one adopts the running containers.
    async fn revive(&mut self, uid: &str) {
        self.workers.remove(uid);
        self.found.extend(found(&self.shared).await.remove_entry(uid));
        let known = self.shared.bound();
        match known.iter().find(|pod| pod.uid().as_deref() == Some(uid)) {
            Some(pod) => self.start(uid.to_owned(), Arc::clone(pod)),
            None => {
                self.remove_orphans(&known).await;
                // The next version of a static pod was waiting for this one.
                if self.statics.remove(uid).is_some() {
                    self.follow_statics();
                }
            }
        }
    }

    fn happened(&mut self, event: RuntimeEvent) {
        match event {
            RuntimeEvent::Exited { pod_uid, id, exit } => self.send(&pod_uid, Message::Exited { id, exit }),
            RuntimeEvent::PodLost { pod_uid } => self.send(&pod_uid, Message::Lost),
        }
    }

    fn send(&self, uid: &str, message: Message) {
        if let Some(worker) = self.workers.get(uid) {
            let _ = worker.send(message);
        }
    }
}

/// Whether a pod is in a terminal phase and needs no resources.
pub(crate) fn is_over(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default();
    ["Succeeded", "Failed"].contains(&phase)
}

/// Lists the pods in the runtime by UID, retrying until it succeeds.
async fn found(shared: &Shared) -> HashMap<String, PodState> {
    loop {
        match shared.config.runtime.list().await {
            Ok(pods) => return pods.into_iter().map(|pod| (pod.uid.clone(), pod)).collect(),
            // Treating this as an empty node would start every pod a second time.
            Err(error) => tracing::error!(%error, "cannot list pods in the runtime; retrying"),
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Returns the next change; never resolves before the watch has started.
async fn next(changes: &mut Option<mpsc::UnboundedReceiver<Change>>) -> Option<Change> {
    match changes {
        Some(changes) => changes.recv().await,
        None => std::future::pending().await,
    }
}

/// Streams an informer's changes, starting with its current content.
fn follow(informer: &Informer<Pod>) -> mpsc::UnboundedReceiver<Change> {
    let (sender, receiver) = mpsc::unbounded_channel();
    informer.on_change(move |before, after| {
        let _ = sender.send((before.cloned().map(Arc::new), after.cloned().map(Arc::new)));
    });
    receiver
}
