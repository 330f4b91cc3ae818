//! Sends the pods of a replicated volume to a current copy, places the second copy, and reports the state on the claim.
//!
//! The nodes decide which copy is current. This controller only follows their record.

mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use corten_api::local_volume::{self, attribute};
use corten_api::replication::{self, ANNOTATION, CONDITION, REBUILD_PARAMETER, Replica, Replication, State};
use corten_api::well_known::{HOSTNAME_LABEL, MOVING_FROM_ANNOTATION, VOLUME_NODE_LABEL};
use corten_client::{Api, Index, Informer, Key, Next};
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::context::{Context, Error};
use crate::nodes::is_ready;
use crate::persistent_volumes::accessors::{claim_of, volume_of};
use crate::pods::{PODS_BY_CLAIM, claim_names, is_terminal, phase};
use plan::Placement;
pub(crate) use plan::{Wanted, choose};

/// How often a volume that is not in order is looked at.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// A pod that has not started is left alone for this long, because its controller may put the next one there too.
const MIN_POD_AGE_SECONDS: i64 = 15;

static VOLUMES_BY_NODE: Index<PersistentVolume> = Index {
    name: "replica",
    values: |volume| Replication::of(volume).iter().flat_map(Replication::nodes).map(str::to_owned).collect(),
};

#[derive(Clone)]
struct Controller {
    volumes: Informer<PersistentVolume>,
    claims: Informer<PersistentVolumeClaim>,
    nodes: Informer<Node>,
    pods: Informer<Pod>,
    /// By volume name: since when its second copy has been absent.
    absent: Arc<Mutex<BTreeMap<String, Instant>>>,
}

pub(crate) async fn run(cx: Context) {
    let informers = &cx.informers;
    let (volumes, claims, nodes, pods) = (informers.get(), informers.get(), informers.get(), informers.get());
    let controller = Controller { volumes, claims, nodes, pods, absent: Arc::default() };
    let Controller { volumes, claims, nodes, pods, .. } = &controller;
    let queue = cx.queue.clone();
    volumes.on_change(move |old, new| {
        let replicated = old.into_iter().chain(new).find(|volume| replication::is_replicated(volume));
        replicated.into_iter().for_each(|volume| queue.add(Key::from_object(volume)));
    });
    let (queue, cache) = (cx.queue.clone(), volumes.clone());
    nodes.on_change(move |old, new| {
        if let Some(node) = old.or(new).filter(|_| old.map(is_ready) != new.map(is_ready)) {
            cache.indexed_keys(&VOLUMES_BY_NODE, &node.name_any()).into_iter().for_each(|key| queue.add(key));
        }
    });
    let (queue, caches) = (cx.queue.clone(), controller.clone());
    pods.on_change(move |old, new| {
        if let Some(pod) = old.or(new).filter(|_| old.and_then(node_in_use) != new.and_then(node_in_use)) {
            caches.volumes_of(pod).for_each(|volume| queue.add(Key::from_object(&*volume)));
        }
    });
    tokio::join!(volumes.synced(), claims.synced(), nodes.synced(), pods.synced());
    // With one worker, the volumes of a pod get their second copies in turn, and so on the same node.
    cx.run_workers(1, move |cx, key| {
        let controller = controller.clone();
        async move { controller.sync(&cx, &key.name).await }
    })
    .await;
}

fn node_in_use(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|node| !node.is_empty() && !is_terminal(pod))
}

impl Controller {
    async fn sync(&self, cx: &Context, name: &str) -> Result<Next, Error> {
        let Some(volume) = self.volumes.get("", name) else {
            self.absent.lock().remove(name);
            return Ok(Next::Wait);
        };
        let claim = self.claim(&volume);
        let Some(stored) = Replication::of(&volume).filter(|record| record.nodes().next().is_some()) else {
            self.report(cx, claim.as_deref(), None).await?;
            return Ok(Next::Wait);
        };
        if volume.annotations().contains_key(MOVING_FROM_ANNOTATION) {
            return Ok(Next::Wait);
        }
        let users = |claim: &Arc<PersistentVolumeClaim>| {
            self.pods
                .indexed(&PODS_BY_CLAIM, &format!("{}/{}", claim.namespace().unwrap_or_default(), claim.name_any()))
        };
        let pods = Vec::from_iter(claim.iter().flat_map(users).filter(|pod| !is_terminal(pod)));
        let mut record = stored.clone();
        let obstacle = self.update_copies(cx, &volume, &mut record, &pods).err();
        let active = volume.labels().get(VOLUME_NODE_LABEL).map_or("", String::as_str);
        let placement =
            plan::placement(&record, active, &Vec::from_iter(pods.iter().filter_map(|pod| node_in_use(pod))));
        let mut patch = placement.as_ref().map_or_else(|| json!({}), |placement| self.assignment(&volume, placement));
        if record != stored {
            patch["metadata"]["annotations"] = json!({ANNOTATION: record.next()});
        }
        if patch != json!({}) {
            patch["metadata"]["resourceVersion"] = json!(volume.resource_version());
            let api: Api<PersistentVolume> = Api::all(cx.client.clone());
            cx.record(&api.patch(name, &PatchParams::default(), &Patch::Merge(patch)).await?);
            return Ok(Next::Wait);
        }
        let is_misplaced = |pod: &&Arc<Pod>| node_in_use(pod).is_some_and(|node| node != active) && placement.is_some();
        let misplaced = Vec::from_iter(pods.iter().filter(is_misplaced));
        for pod in &misplaced {
            evict(cx, pod, &record, active).await?;
        }
        let is_up = |node: &str| self.nodes.get("", node).is_some_and(|node| is_ready(&node));
        let (state, message) = plan::describe(&record, is_up, obstacle.as_deref());
        self.report(cx, claim.as_deref(), Some((state, message))).await?;
        let is_settled = state == State::Replicated && misplaced.is_empty();
        Ok(if is_settled { Next::Wait } else { Next::RequeueAfter(RECHECK_INTERVAL) })
    }

    /// Forgets the files of deleted nodes, and places a missing copy. Fails with what prevents that.
    fn update_copies(
        &self,
        cx: &Context,
        volume: &PersistentVolume,
        record: &mut Replication,
        pods: &[Arc<Pod>],
    ) -> Result<(), String> {
        let (name, exists) = (volume.name_any(), |node: &str| self.nodes.get("", node).is_some());
        record.retired.retain(|replica| exists(&replica.node));
        if volume.metadata.deletion_timestamp.is_some() && self.claim(volume).is_none() {
            let gone = Vec::from_iter(record.nodes().filter(|node| !exists(node)).map(str::to_owned));
            gone.iter().for_each(|node| record.remove(node));
            return Ok(());
        }
        let Some(index) = plan::absent(record) else {
            self.absent.lock().remove(&name);
            return Ok(());
        };
        let since = *self.absent.lock().entry(name.clone()).or_insert_with(Instant::now);
        let delay = replication::rebuild_delay(attribute(volume, REBUILD_PARAMETER))?;
        if record.replicas[index].as_ref().is_some_and(|replica| exists(&replica.node)) && since.elapsed() < delay {
            return Ok(());
        }
        let taken = Vec::from_iter([1 - index, index].iter().flat_map(|at| &record.replicas[*at]).map(|it| &*it.node));
        let siblings = pods.iter().flat_map(|pod| self.volumes_of(pod)).filter_map(|other| Replication::of(&other));
        let preferred =
            siblings.flat_map(|other| other.replicas).flatten().map(|replica| replica.node).collect::<Vec<_>>();
        let image_bytes = record.image_bytes(volume, local_volume::capacity(volume));
        let node =
            choose(&self.nodes.list(), &Wanted { taken: &taken, image_bytes, pods, preferred: &preferred })?.name_any();
        let random = cx.config.random.bytes16();
        let new = Replica::new(&node, u32::from_le_bytes(std::array::from_fn(|at| random[at])));
        if !plan::replace(record, index, new) {
            return Err("too many of its earlier copies are on nodes that are down: delete those nodes".to_owned());
        }
        self.absent.lock().remove(&name);
        Ok(())
    }

    /// Returns the patch that gives a volume its node and node affinity, which is empty if it has them.
    fn assignment(&self, volume: &PersistentVolume, placement: &Placement<'_>) -> Value {
        let hostname = |name: &&str| {
            let label = self.nodes.get("", name).and_then(|node| node.labels().get(HOSTNAME_LABEL).cloned());
            label.unwrap_or_else(|| (*name).to_owned())
        };
        let values = Vec::from_iter(placement.allowed.iter().map(hostname));
        let requirement = json!({"key": HOSTNAME_LABEL, "operator": "In", "values": values});
        let affinity = json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [requirement]}]}});
        let has_node = volume.labels().get(VOLUME_NODE_LABEL).is_some_and(|node| node == placement.active);
        if has_node && json!(volume.spec.as_ref().map(|spec| &spec.node_affinity)) == affinity {
            return json!({});
        }
        json!({"metadata": {"labels": {VOLUME_NODE_LABEL: placement.active}}, "spec": {"nodeAffinity": affinity}})
    }

    /// Sets the claim's condition, or removes it.
    async fn report(
        &self,
        cx: &Context,
        claim: Option<&PersistentVolumeClaim>,
        state: Option<(State, String)>,
    ) -> Result<(), Error> {
        let Some(claim) = claim else { return Ok(()) };
        let mut conditions = claim.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let old = conditions.find(|condition| condition.type_ == CONDITION);
        let reported = old.map(|old| (old.reason.as_deref(), old.message.as_deref()));
        if reported == state.as_ref().map(|(state, message)| (Some(state.name()), Some(&**message))) {
            return Ok(());
        }
        let condition = state.map_or_else(
            || json!({"type": CONDITION, "$patch": "delete"}),
            |(state, message)| {
                let status = if state == State::Replicated { "True" } else { "False" };
                let since = old.filter(|old| old.status == status).and_then(|old| old.last_transition_time.clone());
                let since = since.unwrap_or_else(|| corten_api::meta::Time(cx.config.clock.now()));
                json!({"type": CONDITION, "status": status, "reason": state.name(), "message": message, "lastTransitionTime": since})
            },
        );
        let patch = Patch::Strategic(json!({"metadata": {"uid": claim.uid()}, "status": {"conditions": [condition]}}));
        cx.patch_status(claim, patch).await?;
        Ok(())
    }

    fn claim(&self, volume: &PersistentVolume) -> Option<Arc<PersistentVolumeClaim>> {
        let reference = claim_of(volume)?;
        let claim = self.claims.get(reference.namespace.as_deref()?, reference.name.as_deref()?)?;
        (claim.metadata.uid == reference.uid).then_some(claim)
    }

    fn volumes_of(&self, pod: &Pod) -> impl Iterator<Item = Arc<PersistentVolume>> {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let claims = claim_names(pod).into_iter().filter_map(move |name| self.claims.get(namespace, &name));
        let volumes = claims.filter_map(|claim| self.volumes.get("", volume_of(&claim)));
        volumes.filter(|volume| replication::is_replicated(volume))
    }
}

/// Deletes a pod on another node than its volume. If that node's copy is not current, none of the pod's writes can
/// succeed any more, so its replacement need not wait for it.
async fn evict(cx: &Context, pod: &Pod, record: &Replication, active: &str) -> Result<(), Error> {
    let age = pod.creation_timestamp().map_or(0, |created| cx.config.clock.now().as_second() - created.0.as_second());
    let is_fenced = !record.copies().any(|replica| replica.current && node_in_use(pod) == Some(&replica.node));
    if (phase(pod) == "Pending" && age < MIN_POD_AGE_SECONDS)
        || (!is_fenced && pod.metadata.deletion_timestamp.is_some())
    {
        return Ok(());
    }
    cx.delete(pod, DeleteParams { grace_period_seconds: is_fenced.then_some(0), ..DeleteParams::default() }).await?;
    let message = format!("Deleting the pod, because its replicated volume is in use on node {active}");
    cx.warning(pod, "VolumeFailover", message);
    Ok(())
}
