//! The watches that fill the inputs. A cluster without routes has three, all idle.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use corten_api::api::core::v1 as core;
use corten_client::{Api, Events, Informers, Key, definition_states, partial_events};
use futures::StreamExt;
use futures::future::{BoxFuture, FutureExt, OptionFuture, join_all};
use kube::core::ApiResource;
use kube::runtime::watcher::{self, Config, Event};
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::NAMESPACE;
use crate::inputs::{Cluster, Inputs, host_ports};
use crate::metadata::{Kind, Metadata};
use crate::object::{Object, Objects};
use crate::plan::OWNERS_CONFIG_MAP;
use crate::secret::{CONFIG_MAP_PREFIX, Secret};

/// Secrets can have a megabyte each.
const SECRET_PAGE_SIZE: u32 = 20;

type Task = BoxFuture<'static, ()>;

pub(crate) struct Sources {
    informers: Informers,
    pub(crate) inputs: Mutex<Inputs>,
    pub(crate) changed: Notify,
    unsynced: AtomicUsize,
}

/// Holds back planning until it is dropped, which a watch does after its first list.
struct Unsynced(Arc<Sources>);

impl Drop for Unsynced {
    fn drop(&mut self) {
        self.0.unsynced.fetch_sub(1, Ordering::SeqCst);
        self.0.changed.notify_one();
    }
}

impl Sources {
    pub(crate) fn new(informers: Informers) -> Arc<Self> {
        Arc::new(Self { informers, inputs: Mutex::default(), changed: Notify::new(), unsynced: AtomicUsize::new(0) })
    }

    pub(crate) fn is_synced(&self) -> bool {
        self.unsynced.load(Ordering::SeqCst) == 0
    }

    fn begin(self: &Arc<Self>) -> (Arc<Self>, Option<Unsynced>) {
        self.unsynced.fetch_add(1, Ordering::SeqCst);
        (Arc::clone(self), Some(Unsynced(Arc::clone(self))))
    }

    fn events<T: DeserializeOwned + 'static>(&self, resource: &ApiResource, config: Config) -> Events<Event<T>> {
        partial_events(self.informers.client().clone(), resource, config)
    }

    fn change(&self, apply: impl FnOnce(&mut Inputs) -> bool) {
        if apply(&mut self.inputs.lock()) {
            self.changed.notify_one();
        }
    }

    /// Watches the routing objects.
    pub(crate) fn watch_routes(self: &Arc<Self>) -> Task {
        use Kind::{BackendTLSPolicy, GRPCRoute, Gateway, HTTPRoute, ReferenceGrant, TLSRoute};
        let dependents = &[Gateway, HTTPRoute, GRPCRoute, TLSRoute, BackendTLSPolicy, ReferenceGrant];
        let gateways = self.watch_while_defined(Kind::GatewayClass, dependents);
        let ingresses = [Kind::Ingress, Kind::IngressClass].map(|kind| self.watch(kind, Config::default()));
        join_all(ingresses.into_iter().chain([gateways])).map(drop).boxed()
    }

    /// Watches what routes refer to, until the result is dropped.
    pub(crate) fn watch_backends(self: &Arc<Self>) -> DropGuard {
        self.inputs.lock().cluster = Cluster::default();
        let stop = CancellationToken::new();
        let owners =
            Config::default().fields(&format!("metadata.namespace={NAMESPACE},metadata.name={OWNERS_CONFIG_MAP}"));
        let tasks = [
            self.follow(&stop, |_| true, Cluster::set_service),
            self.follow(&stop, |_| true, Cluster::set_slice),
            self.follow(&stop, |_| true, Cluster::set_node),
            self.follow(&stop, |_| true, Cluster::set_namespace),
            self.follow(&stop, |pod| host_ports(pod).is_some(), Cluster::set_pod),
            self.watch(Kind::ConfigMap, owners),
            self.watch_contents(&ApiResource::erase::<core::Secret>(&()), ""),
        ];
        tokio::spawn(stop.clone().run_until_cancelled_owned(join_all(tasks)));
        stop.drop_guard()
    }

    /// Watches the ConfigMaps, which few routes refer to, until the result is dropped.
    pub(crate) fn watch_config_maps(self: &Arc<Self>) -> DropGuard {
        let stop = CancellationToken::new();
        let watch = self.watch_contents(&ApiResource::erase::<core::ConfigMap>(&()), CONFIG_MAP_PREFIX);
        tokio::spawn(stop.clone().run_until_cancelled_owned(watch));
        stop.drop_guard()
    }

    /// Follows a shared informer.
    fn follow<K: corten_client::Kind>(
        self: &Arc<Self>,
        stop: &CancellationToken,
        is_relevant: fn(&K) -> bool,
        set: fn(&mut Cluster, Option<&K>, Option<&K>) -> bool,
    ) -> Task {
        let ((sources, unsynced), stop) = (self.begin(), stop.clone());
        let informer = self.informers.until(stop.clone()).get::<K>();
        informer.on_change(move |old, new| {
            if !stop.is_cancelled() && old.into_iter().chain(new).any(is_relevant) {
                sources.change(|inputs| set(&mut inputs.cluster, old, new));
            }
        });
        Box::pin(async move {
            informer.synced().await;
            drop(unsynced);
        })
    }

    fn watch(self: &Arc<Self>, kind: Kind, config: Config) -> Task {
        let ((sources, mut unsynced), mut events) = (self.begin(), self.events::<Object>(&kind.resource(), config));
        let entry = move |mut object: Object| {
            object.kind = kind;
            object.metadata.annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
            (object.metadata.key(), Arc::new(object))
        };
        Box::pin(async move {
            let mut listed = Objects::new();
            let edit = |apply: &mut dyn FnMut(&mut Objects)| {
                apply(sources.inputs.lock().objects.entry(kind).or_default());
                sources.changed.notify_one();
            };
            while let Some(event) = events.next().await {
                match event {
                    Ok(Event::Init) => listed.clear(),
                    Ok(Event::InitApply(object)) => listed.extend([entry(object)]),
                    Ok(Event::InitDone) => {
                        edit(&mut |all| *all = std::mem::take(&mut listed));
                        drop(unsynced.take());
                    }
                    Ok(Event::Apply(mut object)) => edit(&mut |all| all.extend([entry(std::mem::take(&mut object))])),
                    Ok(Event::Delete(object)) => edit(&mut |all| drop(all.remove(&object.metadata.key()))),
                    // An old release of Gateway API lacks this version. That must not hold back Ingresses.
                    Err(watcher::Error::InitialListFailed(kube::Error::Api(status))) if status.code == 404 => {
                        if unsynced.take().is_some() {
                            tracing::warn!("{kind:?} is not served as {}", kind.resource().api_version);
                        }
                    }
                    Err(error) => tracing::debug!(?kind, %error, "watch failed; restarting"),
                }
            }
        })
    }

    /// Watches a custom resource while its definition is established, and the `dependents` likewise.
    fn watch_while_defined(self: &Arc<Self>, kind: Kind, dependents: &'static [Kind]) -> Task {
        let (sources, mut unsynced) = self.begin();
        let mut states = definition_states(self.informers.client().clone(), &kind.resource());
        Box::pin(async move {
            let mut watches = None;
            loop {
                let is_defined = tokio::select! {
                    Some(is_defined) = states.next() => is_defined,
                    Some(_) = OptionFuture::from(watches.as_mut()) => return,
                };
                if is_defined && watches.is_none() {
                    let others = dependents.iter().map(|other| sources.watch_while_defined(*other, &[]));
                    watches = Some(join_all(others.chain([sources.watch(kind, Config::default())])));
                } else if !is_defined && watches.take().is_some() {
                    sources.inputs.lock().objects.retain(|other, _| *other != kind && !dependents.contains(other));
                    sources.changed.notify_one();
                }
                drop(unsynced.take());
            }
        })
    }

    /// Evicts changed Secrets or ConfigMaps from the cache. Only those that a plan asks for are read.
    fn watch_contents(self: &Arc<Self>, resource: &ApiResource, prefix: &'static str) -> Task {
        #[derive(Deserialize)]
        struct Named {
            metadata: Metadata,
        }
        let (sources, mut unsynced) = self.begin();
        let mut events = self.events(resource, Config::default().page_size(SECRET_PAGE_SIZE));
        Box::pin(async move {
            while let Some(event) = events.next().await {
                sources.change(|Inputs { cluster: Cluster { secrets, fetching, .. }, .. }| match event {
                    Ok(Event::Apply(Named { metadata }) | Event::Delete(Named { metadata })) => {
                        let key = Key::new(metadata.namespace, format!("{prefix}{}", metadata.name));
                        fetching.remove(&key);
                        secrets.remove(&key).is_some()
                    }
                    Ok(Event::InitDone) => {
                        (*secrets, *fetching) = Default::default();
                        drop(unsynced.take());
                        true
                    }
                    _ => false,
                });
            }
        })
    }

    /// Reads Secrets into the cache. The caller plans again, and so asks again for those that are still missing.
    pub(crate) async fn fetch_secrets(&self, keys: &HashSet<Key>) -> kube::Result<()> {
        for key in keys {
            self.inputs.lock().cluster.fetching.insert(key.clone());
            let client = self.informers.client().clone();
            let secret = match key.name.strip_prefix(CONFIG_MAP_PREFIX) {
                Some(name) => {
                    Api::namespaced(client, &key.namespace).get_opt(name).await?.as_ref().map(Secret::from_config_map)
                }
                None => Api::namespaced(client, &key.namespace).get_opt(&key.name).await?.as_ref().map(Secret::new),
            };
            let cluster = &mut self.inputs.lock().cluster;
            if cluster.fetching.remove(key) {
                cluster.secrets.insert(key.clone(), secret.map(Arc::new));
            }
        }
        Ok(())
    }
}
