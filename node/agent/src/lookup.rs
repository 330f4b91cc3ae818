//! Read-only view of this node's pods, used by logs, exec, attach and port-forward.
//!
//! Workers publish, the HTTPS server reads. A view is an immutable snapshot.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use corten_api::api::core::v1::Pod;
use corten_base::Timestamp;
use hyper::upgrade::OnUpgrade;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{oneshot, watch};

use crate::api_pod::ContainerKind;
use crate::metrics::Metrics;
use crate::ports::Runtime;
use crate::probes::ProbeMetrics;
use crate::volumes::PodVolumes;

/// Finds pods by name. Cheap to clone; every clone sees the same pods.
#[derive(Clone)]
pub struct Lookup {
    runtime: Arc<dyn Runtime>,
    pods: Arc<RwLock<HashMap<Key, SameName>>>,
    changed: watch::Sender<u64>,
    probes: Arc<ProbeMetrics>,
    metrics: Arc<Metrics>,
    /// Keyed by pod UID.
    volumes: Arc<Mutex<HashMap<String, Weak<PodVolumes>>>>,
    /// The pods that wait for the connection of a build, by UID.
    builds: Arc<Mutex<HashMap<String, oneshot::Sender<OnUpgrade>>>>,
}

/// Namespace and name.
type Key = (String, String);

/// The pods with one name. One that was deleted by force may still be stopping when its successor starts.
#[derive(Default)]
struct SameName(Vec<Arc<PodView>>);

impl SameName {
    fn put(&mut self, view: PodView) {
        match self.0.iter_mut().find(|known| known.uid == view.uid) {
            Some(known) => *known = Arc::new(view),
            None => self.0.push(Arc::new(view)),
        }
    }

    /// Of pods that were created in the same second, the one that arrived last.
    fn newest(&self) -> Option<Arc<PodView>> {
        self.0.iter().max_by_key(|view| view.pod.metadata.creation_timestamp.as_ref().map(|time| time.0)).cloned()
    }
}

/// A pod and its containers at one moment.
#[derive(Clone, Debug)]
pub struct PodView {
    /// Pod UID; identifies the pod to the runtime.
    pub uid: String,
    /// The pod as last seen at the API server.
    pub pod: Arc<Pod>,
    /// Its addresses, once it has any.
    pub ips: Vec<IpAddr>,
    /// Every container of the spec: init containers first, then containers, then ephemeral ones, in the spec's order.
    pub containers: Vec<ContainerView>,
}

/// A container of a pod at one moment.
#[derive(Clone, Debug)]
pub struct ContainerView {
    /// Name in the pod.
    pub name: String,
    /// Which list it is from.
    pub kind: ContainerKind,
    /// Id of the newest attempt at the runtime; `None` before the first start.
    pub id: Option<String>,
    /// Restart count of the newest attempt.
    pub attempt: u32,
    /// The newest attempt runs now.
    pub running: bool,
    /// When the newest attempt started.
    pub started_at: Option<Timestamp>,
    /// Has a terminal.
    pub tty: bool,
    /// Keeps stdin open for attach.
    pub stdin: bool,
    /// Closes stdin after the first attach session.
    pub stdin_once: bool,
    /// Holds `<attempt>.log`; the previous attempt's log is `<attempt - 1>.log` if it is still there.
    pub log_dir: PathBuf,
    /// Waiting reason, as in `status.containerStatuses[].state.waiting`: `ContainerCreating`, `CrashLoopBackOff`.
    pub waiting: Option<String>,
}

impl ContainerView {
    /// Log of the newest attempt.
    #[must_use]
    pub fn log_path(&self) -> PathBuf {
        self.log_dir.join(format!("{}.log", self.attempt))
    }

    /// Log of the attempt before the newest, if there was one.
    #[must_use]
    pub fn previous_log_path(&self) -> Option<PathBuf> {
        let attempt = self.attempt.checked_sub(1)?;
        Some(self.log_dir.join(format!("{attempt}.log")))
    }
}

impl PodView {
    /// The container with this name.
    #[must_use]
    pub fn container(&self, name: &str) -> Option<&ContainerView> {
        self.containers.iter().find(|container| container.name == name)
    }

    /// Whether any container is running.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.containers.iter().any(|container| container.running)
    }
}

impl Lookup {
    /// Creates an empty lookup.
    pub(crate) fn new(runtime: Arc<dyn Runtime>, metrics: Arc<Metrics>) -> Self {
        let (changed, volumes) = (watch::Sender::new(0), Arc::default());
        Self {
            runtime,
            pods: Arc::default(),
            changed,
            probes: Arc::default(),
            metrics,
            volumes,
            builds: Arc::default(),
        }
    }

    /// Returns the agent's metrics.
    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Creates a lookup with a snapshot of one pod that no agent manages, so that the node's server can reach it.
    #[must_use]
    pub fn with_pod(runtime: Arc<dyn Runtime>, namespace: &str, name: &str, view: PodView) -> Self {
        let lookup = Self::new(runtime, Arc::default());
        lookup.publish(namespace, name, view);
        lookup
    }

    /// The pod of that name on this node.
    #[must_use]
    pub fn pod(&self, namespace: &str, name: &str) -> Option<Arc<PodView>> {
        let pods = self.pods.read();
        pods.get(&(namespace.to_owned(), name.to_owned()))?.newest()
    }

    /// The newest pod of each name on this node, in no order.
    #[must_use]
    pub fn pods(&self) -> Vec<Arc<PodView>> {
        self.pods.read().values().filter_map(SameName::newest).collect()
    }

    /// Changes whenever any view does: to wait for a container to start or restart without polling.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Waits until no pod matches.
    pub(crate) async fn wait_until_none(&self, matches: impl Fn(&PodView) -> bool) {
        let mut changes = self.changes();
        while self.pods().iter().any(|view| matches(view)) && changes.changed().await.is_ok() {}
    }

    /// Returns the container runtime.
    #[must_use]
    pub fn runtime(&self) -> &Arc<dyn Runtime> {
        &self.runtime
    }

    /// Returns the probe result counters.
    pub(crate) fn probes(&self) -> &Arc<ProbeMetrics> {
        &self.probes
    }

    /// The volumes of a pod, while it has any.
    pub(crate) fn volumes(&self, uid: &str) -> Option<Arc<PodVolumes>> {
        self.volumes.lock().get(uid)?.upgrade()
    }

    /// Registers the volumes of a pod.
    pub(crate) fn register_volumes(&self, uid: &str, volumes: &Arc<PodVolumes>) {
        let mut by_uid = self.volumes.lock();
        by_uid.retain(|_, volumes| volumes.strong_count() > 0);
        by_uid.insert(uid.to_owned(), Arc::downgrade(volumes));
    }

    /// Returns the connection of a pod's build, once a server makes it.
    pub(crate) fn expect_build(&self, uid: &str) -> oneshot::Receiver<OnUpgrade> {
        let (sender, receiver) = oneshot::channel();
        let mut builds = self.builds.lock();
        builds.retain(|_, sender| !sender.is_closed());
        builds.insert(uid.to_owned(), sender);
        receiver
    }

    /// Returns false if the pod does not expect a build.
    pub(crate) fn connect_build(&self, uid: &str, connection: OnUpgrade) -> bool {
        self.builds.lock().remove(uid).is_some_and(|sender| sender.send(connection).is_ok())
    }

    /// Replaces the view of a pod.
    pub(crate) fn publish(&self, namespace: &str, name: &str, view: PodView) {
        let mut pods = self.pods.write();
        pods.entry((namespace.to_owned(), name.to_owned())).or_default().put(view);
        drop(pods);
        self.changed.send_modify(|version| *version += 1);
    }

    /// Removes a pod, and keeps any other with its name.
    pub(crate) fn forget(&self, namespace: &str, name: &str, uid: &str) {
        let key = (namespace.to_owned(), name.to_owned());
        let mut pods = self.pods.write();
        if let Some(SameName(views)) = pods.get_mut(&key) {
            views.retain(|view| view.uid != uid);
            if views.is_empty() {
                pods.remove(&key);
            }
        }
        let uids: HashSet<&str> = pods.values().flat_map(|same| &same.0).map(|view| &*view.uid).collect();
        self.probes().retain(|uid| uids.contains(uid));
        drop(pods);
        self.changed.send_modify(|version| *version += 1);
    }
}

#[cfg(test)]
mod tests {
    use corten_api::meta::Time;

    use super::*;

    #[test]
    fn a_stopping_pod_does_not_replace_its_successor() {
        for updates in [[("old", 5), ("new", 5), ("old", 5)], [("new", 6), ("old", 5), ("old", 5)]] {
            let mut same = SameName::default();
            for (uid, second) in updates {
                let mut pod = Pod::default();
                pod.metadata.creation_timestamp = Timestamp::from_second(second).ok().map(Time);
                same.put(PodView { uid: uid.to_owned(), pod: Arc::new(pod), ips: Vec::new(), containers: Vec::new() });
            }
            assert_eq!((same.0.len(), same.newest().map(|view| view.uid.clone())), (2, Some("new".to_owned())));
        }
    }
}
