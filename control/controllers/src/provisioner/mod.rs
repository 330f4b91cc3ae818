//! The built-in provisioners: back a claim with a directory (`local-path`) or an image (`local-volume`) on one node.
//!
//! This controller creates the PersistentVolume and deletes it once it is released. The node's agent creates the
//! data, and removes it before removing the volume's finalizer, so an offline node cleans up when it returns.
//!
//! Invariant: only the node that holds a volume's data removes it.

mod plan;
mod source;

use std::sync::Arc;
use std::time::Duration;

use corten_api::Typed;
use corten_api::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use corten_api::api::storage::v1::StorageClass;
use corten_api::local_volume::{DRIVER, SOURCE_ATTRIBUTE, SUPPORT_ANNOTATION, attribute};
use corten_api::names::is_object_name;
use corten_api::replication::{self, Replication};
use corten_api::well_known::{AWAIT_IMPORT_ANNOTATION, SELECTED_NODE_ANNOTATION};
use corten_client::{Api, EventCode, Informer, Key, Next, error_message, reference};
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use serde_json::json;

use crate::context::{Context, Error, ignore_already_exists, ignore_not_found};
use crate::persistent_volumes::accessors::{
    PROVISIONED_BY, PROVISIONER, annotation, claim_of, class_of_claim, data_source, is_built_in, volume_of,
    waits_for_consumer,
};
use crate::pods::PODS_BY_CLAIM;
use plan::{FINALIZER, NODE_LABEL, VolumeAction, provision, root_dir, volume_action};

/// How often a claim looks at a data source that it cannot use yet.
const SOURCE_INTERVAL: Duration = Duration::from_secs(3);
/// How often a replicated claim looks whether the cluster has the nodes for it.
const REPLICATION_INTERVAL: Duration = Duration::from_secs(10);
/// The interval at which the event of a claim that waits for an import is renewed.
const IMPORT_INTERVAL: Duration = Duration::from_mins(10);

pub(crate) async fn run(cx: Context) {
    let (claims, volumes) = (cx.informers.get::<PersistentVolumeClaim>(), cx.informers.get::<PersistentVolume>());
    let (classes, nodes) = (cx.informers.get::<StorageClass>(), cx.informers.get::<Node>());
    cx.enqueue_if(&claims, needs_provisioning);
    let queue = cx.queue.clone();
    volumes.on_change(move |old, new| match new.or(old).filter(|volume| is_provisioned(volume)) {
        Some(volume) if new.is_some() => queue.add(Key::from_object(volume)),
        // Its claim may wait for another attempt.
        Some(volume) => claim_key(volume).into_iter().for_each(|claim| queue.add(claim)),
        None => {}
    });
    let (queue, claim_cache) = (cx.queue.clone(), claims.clone());
    classes.on_change(move |_, new| {
        if new.is_some_and(|class| class.provisioner == DRIVER) {
            let waiting = claim_cache.list().into_iter().filter(|claim| needs_provisioning(claim));
            waiting.for_each(|claim| queue.add(Key::from_object(&*claim)));
        }
    });
    let (queue, volume_cache, claim_cache) = (cx.queue.clone(), volumes.clone(), claims.clone());
    nodes.on_change(move |old, new| {
        let Some(node) = new.or(old).map(ResourceExt::name_any) else { return };
        if new.is_none() {
            let on_node = |volume: &&Arc<PersistentVolume>| volume.labels().get(NODE_LABEL) == Some(&node);
            volume_cache.list().iter().filter(on_node).for_each(|volume| queue.add(Key::from_object(&**volume)));
        }
        if old.map(abilities) != new.map(abilities) {
            let is_waiting = |claim: &&Arc<PersistentVolumeClaim>| {
                needs_provisioning(claim) && annotation(&claim.metadata, SELECTED_NODE_ANNOTATION) == Some(&node)
            };
            claim_cache.list().iter().filter(is_waiting).for_each(|claim| queue.add(Key::from_object(&**claim)));
        }
    });
    tokio::join!(claims.synced(), volumes.synced(), classes.synced(), nodes.synced());
    let caches = Caches { claims, volumes, classes, nodes };
    cx.run_workers(2, move |cx, key| {
        let caches = caches.clone();
        async move { caches.sync(&cx, &key).await }
    })
    .await;
}

#[derive(Clone)]
struct Caches {
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    classes: Informer<StorageClass>,
    nodes: Informer<Node>,
}

/// Whether a claim is unbound, and may be for this controller. One with a data source waits for no pod.
fn needs_provisioning(claim: &PersistentVolumeClaim) -> bool {
    (annotation(&claim.metadata, PROVISIONER).is_some_and(is_built_in) || data_source(claim).is_some())
        && volume_of(claim).is_empty()
        && claim.metadata.deletion_timestamp.is_none()
}

fn is_provisioned(volume: &PersistentVolume) -> bool {
    annotation(&volume.metadata, PROVISIONED_BY).is_some_and(is_built_in)
}

fn abilities(node: &Node) -> (Option<&str>, bool) {
    (root_dir(node), node.annotations().contains_key(SUPPORT_ANNOTATION))
}

fn claim_key(volume: &PersistentVolume) -> Option<Key> {
    let claim = claim_of(volume)?;
    Some(Key::new(claim.namespace.clone()?, claim.name.clone()?))
}

fn warn(cx: &Context, claim: &PersistentVolumeClaim, reason: &str, code: Option<EventCode>) {
    let message = format!("failed to provision volume with StorageClass {:?}: {reason}", class_of_claim(claim));
    cx.recorder.coded_warning(&cx.config.clock, reference(claim), "ProvisioningFailed", message, code);
}

impl Caches {
    async fn sync(&self, cx: &Context, key: &Key) -> Result<Next, Error> {
        if key.namespace.is_empty() {
            match self.volumes.by_key(key).filter(|volume| is_provisioned(volume)) {
                Some(volume) => self.sync_volume(cx, &volume).await,
                None => Ok(Next::Wait),
            }
        } else {
            match self.claims.by_key(key).filter(|claim| needs_provisioning(claim) && !cx.is_disabled()) {
                Some(claim) => self.sync_claim(cx, &claim).await,
                None => Ok(Next::Wait),
            }
        }
    }

    async fn sync_claim(&self, cx: &Context, claim: &PersistentVolumeClaim) -> Result<Next, Error> {
        let class = self.classes.get("", class_of_claim(claim));
        let selected = annotation(&claim.metadata, SELECTED_NODE_ANNOTATION).unwrap_or_default();
        if class.as_ref().is_some_and(|class| is_built_in(&class.provisioner))
            && claim.annotations().contains_key(AWAIT_IMPORT_ANNOTATION)
        {
            let key = format!("{}/{}", claim.namespace().unwrap_or_default(), claim.name_any());
            let why = format!(
                "the claim waits for `corten volume import {key}`; to start empty, remove its annotation \
                 {AWAIT_IMPORT_ANNOTATION}"
            );
            warn(cx, claim, &why, Some(EventCode::DataSourceUnavailable));
            return Ok(Next::RequeueAfter(IMPORT_INTERVAL));
        }
        let mut source = None;
        match &class {
            Some(class) if class.provisioner == DRIVER => {
                if self.volumes.get("", &format!("pvc-{}", claim.uid().unwrap_or_default())).is_some() {
                    return Ok(Next::Wait);
                }
                source = match source::find(cx, self, claim).await? {
                    Ok(source) => source,
                    Err(why) => {
                        warn(cx, claim, &why, Some(EventCode::DataSourceUnavailable));
                        return Ok(Next::RequeueAfter(SOURCE_INTERVAL));
                    }
                };
                if let Some(source) = source.as_ref().filter(|source| source.node != selected) {
                    return self.select_node(cx, claim, Some(&source.node)).await.map(|()| Next::Wait);
                }
                if selected.is_empty() {
                    if !waits_for_consumer(class) {
                        warn(cx, claim, "the class needs volumeBindingMode: WaitForFirstConsumer", None);
                    }
                    return Ok(Next::Wait);
                }
            }
            Some(class) if !is_built_in(&class.provisioner) => return Ok(Next::Wait),
            _ if !annotation(&claim.metadata, PROVISIONER).is_some_and(is_built_in) => return Ok(Next::Wait),
            _ => {}
        }
        let node = self.nodes.get("", selected);
        // A copy can be made only on the node of its source, so another selection would not help.
        if node.is_none() && !selected.is_empty() && source.is_none() {
            return self.forget_node(cx, claim, selected).await.map(|()| Next::Wait);
        }
        let source = source.as_ref().map(|source| source.name.as_str());
        let volume = match provision(claim, class.as_deref(), node.as_deref().ok_or(selected), source) {
            Ok(volume) => PersistentVolume::from_value(volume)?,
            Err(reason) => {
                warn(cx, claim, &reason, None);
                return Ok(Next::Wait);
            }
        };
        if replication::is_replicated(&volume) {
            let key = format!("{}/{}", claim.namespace().unwrap_or_default(), claim.name_any());
            let pods = cx.informers.get::<Pod>().indexed(&PODS_BY_CLAIM, &key);
            if let Err((reason, code)) = plan::check_replication(&volume, &self.nodes.list(), &pods) {
                warn(cx, claim, &reason, code);
                return Ok(Next::RequeueAfter(REPLICATION_INTERVAL));
            }
        }
        let api: Api<PersistentVolume> = Api::all(cx.client.clone());
        let created = ignore_already_exists(api.create(&PostParams::default(), &volume).await);
        if let Some(created) = created.inspect_err(|error| warn(cx, claim, &error_message(error), None))? {
            cx.record(&created);
            let (reason, message) = match corten_api::local_volume::is_image(&created) {
                true => {
                    ("Provisioning", format!("Waiting for node {selected} to create volume {}", created.name_any()))
                }
                false => ("ProvisioningSucceeded", format!("Successfully provisioned volume {}", created.name_any())),
            };
            cx.normal(claim, reason, message);
        }
        Ok(Next::Wait)
    }

    /// Lets the scheduler choose again, unless the node is only missing from the cache. Its arrival there enqueues
    /// the claim.
    async fn forget_node(&self, cx: &Context, claim: &PersistentVolumeClaim, node: &str) -> Result<(), Error> {
        if !is_object_name(node) || Api::<Node>::all(cx.client.clone()).get_opt(node).await?.is_none() {
            self.select_node(cx, claim, None).await?;
            let message =
                format!("Removed the annotation {SELECTED_NODE_ANNOTATION}, because node {node:?} does not exist");
            cx.normal(claim, "SelectedNodeNotFound", message);
        }
        Ok(())
    }

    /// Without a node, the scheduler selects one again.
    async fn select_node(&self, cx: &Context, claim: &PersistentVolumeClaim, node: Option<&str>) -> Result<(), Error> {
        let metadata =
            json!({"resourceVersion": claim.resource_version(), "annotations": {SELECTED_NODE_ANNOTATION: node}});
        let patch = Patch::Merge(json!({"metadata": metadata}));
        cx.record(&cx.api(claim).patch(&claim.name_any(), &PatchParams::default(), &patch).await?);
        Ok(())
    }

    async fn sync_volume(&self, cx: &Context, volume: &PersistentVolume) -> Result<Next, Error> {
        let node = volume.labels().get(NODE_LABEL).cloned().unwrap_or_default();
        let record = Replication::of(volume).unwrap_or_default();
        let node_exists = record.nodes().chain([&*node]).any(|node| self.nodes.get("", node).is_some());
        match volume_action(volume, node_exists, cx.config.clock.now()) {
            VolumeAction::RemoveFinalizer => remove_finalizer(cx, volume, &node).await?,
            _ if cx.is_disabled() => {}
            VolumeAction::Nothing => {}
            VolumeAction::Delete => self.delete(cx, volume).await?,
            VolumeAction::Retry { why, delay } => {
                let claim = claim_key(volume).and_then(|key| self.claims.by_key(&key));
                let claim = claim.filter(|claim| volume_of(claim).is_empty());
                let reason = format!("on node {node}, {why}");
                claim.iter().for_each(|claim| warn(cx, claim, &reason, Some(EventCode::VolumeFailedOnNode)));
                if !delay.is_zero() {
                    return Ok(Next::RequeueAfter(delay));
                }
                if let Some(claim) = claim.filter(|_| attribute(volume, SOURCE_ATTRIBUTE).is_none()) {
                    self.select_node(cx, &claim, None).await?;
                }
                self.delete(cx, volume).await?;
            }
        }
        Ok(Next::Wait)
    }

    async fn delete(&self, cx: &Context, volume: &PersistentVolume) -> Result<(), Error> {
        let terminating = cx.delete_unchanged(volume, DeleteParams::default()).await?.flatten();
        terminating.iter().for_each(|volume| cx.record(volume));
        Ok(())
    }
}

async fn remove_finalizer(cx: &Context, volume: &PersistentVolume, node: &str) -> Result<(), Error> {
    if Api::<Node>::all(cx.client.clone()).get_opt(node).await?.is_some() {
        return Ok(());
    }
    let name = volume.name_any();
    let remaining: Vec<&String> = volume.finalizers().iter().filter(|finalizer| *finalizer != FINALIZER).collect();
    let patch = json!({"metadata": {"finalizers": remaining, "resourceVersion": volume.resource_version()}});
    let api: Api<PersistentVolume> = Api::all(cx.client.clone());
    ignore_not_found(api.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await)?;
    tracing::info!(
        volume = name,
        node,
        "node was deleted; removed the volume's finalizer without cleaning up its data"
    );
    Ok(())
}
