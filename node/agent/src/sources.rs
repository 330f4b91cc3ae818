//! Watch-based cache of the ConfigMaps, Secrets, PersistentVolumeClaims and Services used by this node's pods.
//!
//! An object is fetched when a pod first references it, then kept up to date by one watch for as long as any pod does.
//! Watches have no timeout and no bookmarks, so an unchanged object costs nothing.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt::Debug;
use std::sync::{Arc, Weak};
use std::time::Duration;

use corten_api::api::core::v1::{
    ConfigMap, Container, Node, PersistentVolume, PersistentVolumeClaim, Pod, Secret, Service, Volume,
};
use corten_api::api::node::v1::RuntimeClass;
use corten_base::Backoff;
use corten_client::{Api, Informer, Informers, error_message};
use futures::StreamExt;
use kube::api::WatchEvent;
use kube::core::NamespaceResourceScope;
use kube::{Client, Resource};
use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::api_pod::containers;

/// Timeout for the initial fetch of an object.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// A watch that lasted this long is restarted without backoff.
const HEALTHY_WATCH_DURATION: Duration = Duration::from_secs(10);

/// All objects that pods of this node use.
pub(crate) struct Sources {
    client: Client,
    config_maps: Cache<ConfigMap>,
    secrets: Cache<Secret>,
    claims: Cache<PersistentVolumeClaim>,
    services: Informer<Service>,
    /// Informer for this node only.
    nodes: Informer<Node>,
    node: String,
    /// Signals progress that a pod's volumes may be waiting for. Carries the pod UID, or `None` for all pods.
    volume_events: broadcast::Sender<Option<String>>,
}

impl Sources {
    /// Watches the named node. Other objects are fetched only when a pod references them.
    pub(crate) fn new(informers: &Informers, services: Informer<Service>, node: &str) -> Arc<Self> {
        Arc::new(Self {
            client: informers.client().clone(),
            config_maps: Cache::default(),
            secrets: Cache::default(),
            claims: Cache::default(),
            services,
            nodes: informers.filtered(&format!("metadata.name={node}")),
            node: node.to_owned(),
            volume_events: broadcast::Sender::new(64),
        })
    }

    /// Wakes the worker of the pod with this UID or, with `None`, of every pod with externally provided volumes.
    pub(crate) fn notify_volumes(&self, uid: Option<&str>) {
        // There may be no receivers.
        let _ = self.volume_events.send(uid.map(str::to_owned));
    }

    /// Returns the API client.
    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the informer of all Services.
    pub(crate) fn services(&self) -> &Informer<Service> {
        &self.services
    }

    /// Watches every object that a pod references until the result is dropped.
    pub(crate) fn watch_pod(&self, pod: &Pod) -> PodSources {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let names = References::from_pod(pod);
        let config_maps = self.config_maps.watch_all(&self.client, namespace, names.config_maps);
        let secrets = self.secrets.watch_all(&self.client, namespace, names.secrets);
        let claims = self.claims.watch_all(&self.client, namespace, names.claims);
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        let is_external =
            |volume: &Volume| volume.csi.is_some() || volume.nfs.is_some() || claim_of(pod, volume).is_some();
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        let volume_events = volumes.into_iter().any(is_external).then(|| (uid, self.volume_events.clone()));
        PodSources { config_maps, secrets, claims, volume_events }
    }

    /// Fetches a PersistentVolume, uncached; `None` if it does not exist.
    pub(crate) async fn volume(&self, name: &str) -> Result<Option<PersistentVolume>, String> {
        let api: Api<PersistentVolume> = Api::all(self.client.clone());
        api.get_opt(name).await.map_err(|error| error_message(&error))
    }

    /// The name of this node.
    pub(crate) fn node_name(&self) -> &str {
        &self.node
    }

    /// Returns the informer for this node.
    pub(crate) fn nodes(&self) -> &Informer<Node> {
        &self.nodes
    }

    /// Fetches this Node, uncached.
    pub(crate) async fn fetch_node(&self) -> Result<Node, String> {
        let api: Api<Node> = Api::all(self.client.clone());
        let found = api.get_opt(&self.node).await.map_err(|error| error_message(&error))?;
        found.ok_or_else(|| "this node is not registered yet".to_owned())
    }

    /// The name and the labels of this node.
    pub(crate) async fn node(&self) -> (String, BTreeMap<String, String>) {
        self.nodes.synced().await;
        let node = self.nodes.get("", &self.node);
        (self.node.clone(), node.and_then(|node| node.metadata.labels.clone()).unwrap_or_default())
    }

    /// Fetches the handler of a RuntimeClass, uncached; `None` if it does not exist.
    pub(crate) async fn runtime_handler(&self, class: &str) -> Result<Option<String>, String> {
        let api: Api<RuntimeClass> = Api::all(self.client.clone());
        let found = api.get_opt(class).await.map_err(|error| error_message(&error))?;
        Ok(found.map(|class| class.handler))
    }

    /// Fetches a Secret, such as a pull secret, uncached; `None` if it does not exist.
    pub(crate) async fn secret(&self, namespace: &str, name: &str) -> Result<Option<Arc<Secret>>, String> {
        let api: Api<Secret> = Api::namespaced(self.client.clone(), namespace);
        let found = api.get_opt(name).await.map_err(|error| error_message(&error))?;
        Ok(found.map(Arc::new))
    }
}

/// The objects that one pod references. They are watched until this is dropped.
#[derive(Clone)]
pub(crate) struct PodSources {
    config_maps: BTreeMap<String, Arc<Watched<ConfigMap>>>,
    secrets: BTreeMap<String, Arc<Watched<Secret>>>,
    claims: BTreeMap<String, Arc<Watched<PersistentVolumeClaim>>>,
    /// Pod UID and volume event channel, if the pod has externally provided volumes.
    volume_events: Option<(String, broadcast::Sender<Option<String>>)>,
}

impl PodSources {
    /// Returns one of the pod's claims; `None` if it does not exist.
    pub(crate) async fn claim(&self, name: &str) -> Result<Option<Arc<PersistentVolumeClaim>>, String> {
        match self.claims.get(name) {
            Some(followed) => followed.current("persistentvolumeclaim").await,
            None => Ok(None),
        }
    }

    /// Returns the current ConfigMaps and Secrets, after their initial fetch.
    pub(crate) async fn objects(&self) -> Result<Objects, String> {
        let mut objects = Objects::default();
        for (name, followed) in &self.config_maps {
            if let Some(object) = followed.current("configmap").await? {
                objects.config_maps.insert(name.clone(), object);
            }
        }
        for (name, followed) in &self.secrets {
            if let Some(object) = followed.current("secret").await? {
                objects.secrets.insert(name.clone(), object);
            }
        }
        Ok(objects)
    }

    /// Subscribes to changes.
    pub(crate) fn changes(&self) -> Changes {
        Changes {
            config_maps: self.config_maps.values().map(|followed| followed.state.subscribe()).collect(),
            secrets: self.secrets.values().map(|followed| followed.state.subscribe()).collect(),
            claims: self.claims.values().map(|followed| followed.state.subscribe()).collect(),
            volume_events: self.volume_events.as_ref().map(|(uid, news)| (uid.clone(), news.subscribe())),
        }
    }
}

/// Waits for any object of a pod to change.
pub(crate) struct Changes {
    config_maps: Vec<watch::Receiver<State<ConfigMap>>>,
    secrets: Vec<watch::Receiver<State<Secret>>>,
    claims: Vec<watch::Receiver<State<PersistentVolumeClaim>>>,
    volume_events: Option<(String, broadcast::Receiver<Option<String>>)>,
}

impl Changes {
    /// Returns when an object has changed since the last call; never if there are none.
    pub(crate) async fn next(&mut self) {
        tokio::select! {
            () = any_changed(&mut self.config_maps) => {}
            () = any_changed(&mut self.secrets) => {}
            () = any_changed(&mut self.claims) => {}
            () = next_volume_event(&mut self.volume_events) => {}
        }
    }
}

async fn any_changed<T>(receivers: &mut [watch::Receiver<T>]) {
    if receivers.is_empty() {
        return std::future::pending().await;
    }
    let changes = receivers.iter_mut().map(|receiver| Box::pin(receiver.changed()));
    if futures::future::select_all(changes).await.0.is_err() {
        // The objects are no longer watched, so the caller is about to be cancelled.
        std::future::pending::<()>().await;
    }
}

/// Returns on a volume event for this pod, or when events were missed.
async fn next_volume_event(events: &mut Option<(String, broadcast::Receiver<Option<String>>)>) {
    let Some((pod_uid, events)) = events else { return std::future::pending().await };
    loop {
        match events.recv().await {
            Ok(Some(uid)) if uid != *pod_uid => {}
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
            Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => return,
        }
    }
}

/// The ConfigMaps and Secrets that exist, by name.
#[derive(Clone, Debug, Default)]
pub(crate) struct Objects {
    config_maps: BTreeMap<String, Arc<ConfigMap>>,
    secrets: BTreeMap<String, Arc<Secret>>,
}

impl Objects {
    /// Returns a ConfigMap, or a "not found" message.
    pub(crate) fn config_map(&self, name: &str) -> Result<&ConfigMap, String> {
        self.config_maps.get(name).map(Arc::as_ref).ok_or_else(|| format!("configmap {name:?} not found"))
    }

    /// Returns a Secret, or a "not found" message.
    pub(crate) fn secret(&self, name: &str) -> Result<&Secret, String> {
        self.secrets.get(name).map(Arc::as_ref).ok_or_else(|| format!("secret {name:?} not found"))
    }

    /// Objects given as JSON.
    #[cfg(test)]
    pub(crate) fn from_json(config_maps: &[serde_json::Value], secrets: &[serde_json::Value]) -> Self {
        fn read<K: corten_api::Typed + Resource>(list: &[serde_json::Value]) -> BTreeMap<String, Arc<K>> {
            list.iter()
                .map(|value| {
                    let object = K::from_value(value.clone()).expect("an object");
                    (object.meta().name.clone().unwrap_or_default(), Arc::new(object))
                })
                .collect()
        }
        Self { config_maps: read(config_maps), secrets: read(secrets) }
    }
}

/// Names of the objects that a pod references.
#[derive(Debug, Default, PartialEq, Eq)]
struct References {
    config_maps: BTreeSet<String>,
    secrets: BTreeSet<String>,
    claims: BTreeSet<String>,
}

impl References {
    fn from_pod(pod: &Pod) -> Self {
        let mut references = Self::default();
        let Some(spec) = &pod.spec else { return references };
        for (_, container) in containers(spec) {
            references.add_env(&container);
        }
        for volume in spec.volumes.iter().flatten() {
            references.config_maps.extend(volume.config_map.iter().map(|source| source.name.clone()));
            references.secrets.extend(volume.secret.iter().filter_map(|source| source.secret_name.clone()));
            references.claims.extend(claim_of(pod, volume));
            let parts = volume.projected.iter().filter_map(|source| source.sources.as_ref()).flatten();
            for part in parts {
                references.config_maps.extend(part.config_map.iter().map(|source| source.name.clone()));
                references.secrets.extend(part.secret.iter().map(|source| source.name.clone()));
            }
        }
        references
    }

    fn add_env(&mut self, container: &Container) {
        for set in container.env_from.iter().flatten() {
            self.config_maps.extend(set.config_map_ref.iter().map(|source| source.name.clone()));
            self.secrets.extend(set.secret_ref.iter().map(|source| source.name.clone()));
        }
        for from in container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref()) {
            self.config_maps.extend(from.config_map_key_ref.iter().map(|source| source.name.clone()));
            self.secrets.extend(from.secret_key_ref.iter().map(|source| source.name.clone()));
        }
    }
}

/// Returns the claim name of a volume: the referenced claim, or the generated name for an ephemeral volume.
pub(crate) fn claim_of(pod: &Pod, volume: &Volume) -> Option<String> {
    if let Some(source) = &volume.persistent_volume_claim {
        return Some(source.claim_name.clone());
    }
    let pod = pod.metadata.name.as_deref().unwrap_or_default();
    volume.ephemeral.as_ref().map(|_| format!("{pod}-{}", volume.name))
}

/// A kind whose objects can be watched.
trait Kind: corten_client::Kind + Resource<Scope = NamespaceResourceScope> {}

impl<K: corten_client::Kind + Resource<Scope = NamespaceResourceScope>> Kind for K {}

/// Cached state of an object: `None` before the initial fetch, `Some(None)` if it does not exist.
type State<K> = Option<Option<Arc<K>>>;

/// A cached object, watched until this is dropped.
struct Watched<K> {
    state: watch::Sender<State<K>>,
    _watch: DropGuard,
}

impl<K> Watched<K> {
    /// Returns the object, waiting for its initial fetch.
    async fn current(&self, kind: &str) -> Result<Option<Arc<K>>, String> {
        let mut state = self.state.subscribe();
        let found = tokio::time::timeout(SYNC_TIMEOUT, state.wait_for(Option::is_some)).await;
        match found {
            Ok(Ok(state)) => Ok(state.clone().flatten()),
            _ => Err(format!("failed to sync {kind} cache: timed out waiting for the condition")),
        }
    }
}

/// Objects of one kind by namespace and name. Entries are weak, so unreferenced objects are dropped.
type Entries<K> = HashMap<(String, String), Weak<Watched<K>>>;

struct Cache<K>(Mutex<Entries<K>>);

impl<K> Default for Cache<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Kind> Cache<K> {
    fn watch_all(
        &self,
        client: &Client,
        namespace: &str,
        names: BTreeSet<String>,
    ) -> BTreeMap<String, Arc<Watched<K>>> {
        names.into_iter().map(|name| (name.clone(), self.watch(client, namespace, &name))).collect()
    }

    fn watch(&self, client: &Client, namespace: &str, name: &str) -> Arc<Watched<K>> {
        let mut entries = self.0.lock();
        let key = (namespace.to_owned(), name.to_owned());
        if let Some(followed) = entries.get(&key).and_then(Weak::upgrade) {
            return followed;
        }
        // The map only grows here, so pruning dead entries before it reallocates has constant amortized cost.
        if entries.len() == entries.capacity() {
            entries.retain(|_, followed| followed.strong_count() > 0);
        }
        let (state, cancel) = (watch::Sender::new(None), CancellationToken::new());
        let task = watch_object(client.clone(), namespace.to_owned(), name.to_owned(), state.clone());
        let followed = Arc::new(Watched { state, _watch: cancel.clone().drop_guard() });
        entries.insert(key, Arc::downgrade(&followed));
        tokio::spawn(cancel.run_until_cancelled_owned(task));
        followed
    }
}

/// Keeps `state` in sync with the API server. Never returns.
async fn watch_object<K: Kind>(client: Client, namespace: String, name: String, state: watch::Sender<State<K>>) {
    let mut backoff = Backoff::new(Duration::from_millis(100), 2, Duration::from_secs(30));
    loop {
        let start = tokio::time::Instant::now();
        if let Err(error) = watch_once(&client, &namespace, &name, &state).await {
            let kind = K::kind(&());
            tracing::debug!(%kind, namespace, name, error = error_message(&error), "watch failed; restarting");
        }
        if start.elapsed() > HEALTHY_WATCH_DURATION {
            backoff.reset();
        } else {
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}

async fn watch_once<K: Kind>(
    client: &Client,
    namespace: &str,
    name: &str,
    state: &watch::Sender<State<K>>,
) -> Result<(), kube::Error> {
    // Start the watch before the GET, so that no later change is missed.
    let mut events = corten_client::changes::<K>(client, namespace, name).await?;
    let object = Api::<K>::namespaced(client.clone(), namespace).get_opt(name).await?;
    set(state, object);
    while let Some(event) = events.next().await {
        match event? {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => set(state, Some(object)),
            WatchEvent::Deleted(_) => set(state, None),
            WatchEvent::Bookmark(_) => {}
            WatchEvent::Error(status) => return Err(kube::Error::Api(status)),
        }
    }
    Ok(())
}

/// Stores an object and notifies subscribers only if it changed.
fn set<K: Kind>(state: &watch::Sender<State<K>>, object: Option<K>) {
    state.send_if_modified(|cached| {
        let identity = |object: &K| (object.meta().uid.clone(), object.meta().resource_version.clone());
        if let Some(cached) = cached
            && cached.as_deref().map(identity) == object.as_ref().map(identity)
        {
            return false;
        }
        *cached = Some(object.map(Arc::new));
        true
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, FakeApi};
    use serde_json::json;

    #[tokio::test]
    async fn objects_are_watched_while_referenced() {
        let api = FakeApi::default();
        api.put("configmaps", "demo", "cfg", json!({"data": {"a": "1"}}));
        let informers = Informers::new(api.client(), CancellationToken::new());
        let sources = Sources::new(&informers, informers.get(), "n1");
        let pod = testing::pod(json!({
            "metadata": {"name": "web", "namespace": "demo"},
            "spec": {"containers": [{"name": "a", "env": [
                {"name": "X", "valueFrom": {"secretKeyRef": {"name": "later", "key": "k"}}}]}],
                "volumes": [{"name": "v", "configMap": {"name": "cfg"}}]},
        }));
        assert!(sources.secret("demo", "later").await.expect("a response").is_none());
        let used = sources.watch_pod(&pod);
        let other = sources.watch_pod(&pod);
        let objects = used.objects().await.expect("objects");
        assert!(objects.secret("later").is_err());
        let mut changes = used.changes();
        api.put("secrets", "demo", "later", json!({"data": {"k": "eA=="}}));
        changes.next().await;
        assert!(used.objects().await.expect("objects").secret("later").is_ok());
        api.put("configmaps", "demo", "cfg", json!({"data": {"a": "2"}}));
        changes.next().await;
        let objects = used.objects().await.expect("objects");
        assert_eq!(objects.config_map("cfg").expect("it").data.as_ref().expect("data")["a"], "2");
        api.delete("configmaps", "demo", "cfg");
        changes.next().await;
        assert!(used.objects().await.expect("objects").config_map("cfg").is_err());
        // One watch for both pods, and none when both are gone (services keep theirs).
        assert_eq!(api.watches("configmaps"), 1);
        drop((used, other, changes));
        api.no_watches("configmaps").await;
    }
}
