//! After a restore of the store, holds the built-in volumes of whose claim some node has newer data.
//!
//! Invariant: a node's report can only hold a volume. Moving a claim to that node takes an administrator.

use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Node, PersistentVolume};
use corten_api::generation::{self, HOLD_ANNOTATION, Hold, INVENTORY_ANNOTATION};
use corten_api::well_known::{RETAIN_UNTIL_ANNOTATION, VOLUME_NODE_LABEL};
use corten_base::Timestamp;
use corten_client::{Api, Informer, Key, Next};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio::time::Instant;

use crate::context::{Context, Error};
use crate::persistent_volumes::accessors::{annotation, claim_of, phase_of_volume};

/// Time after the start in which the nodes must report. One that is gone must not stop all applications for good.
const REPORT_TIMEOUT: Duration = Duration::from_mins(5);
/// The warning of a held volume is repeated, so that its age tells whether it still applies.
const REMINDER: Duration = Duration::from_secs(20);

pub(crate) async fn run(cx: Context) {
    let (volumes, nodes) = (cx.informers.get::<PersistentVolume>(), cx.informers.get::<Node>());
    let clock = cx.config.clock.clone();
    cx.enqueue_if(&volumes, move |volume| is_restored(volume, clock.now()));
    let (queue, clock, cache) = (cx.queue.clone(), cx.config.clock.clone(), volumes.clone());
    nodes.on_change(move |old, new| {
        let [old, new] = [old, new].map(|node| annotation(&node?.metadata, INVENTORY_ANNOTATION));
        if old != new {
            let restored = cache.list().into_iter().filter(|volume| is_restored(volume, clock.now()));
            restored.for_each(|volume| queue.add(Key::from_object(&*volume)));
        }
    });
    tokio::join!(volumes.synced(), nodes.synced());
    let deadline = Instant::now() + REPORT_TIMEOUT;
    cx.run_workers(1, move |cx, key| sync(cx, volumes.clone(), nodes.clone(), deadline, key)).await;
}

/// Whether a volume is held, or existed at a recent restore.
fn is_restored(volume: &PersistentVolume, now: Timestamp) -> bool {
    let until = annotation(&volume.metadata, RETAIN_UNTIL_ANNOTATION).and_then(|time| time.parse::<Timestamp>().ok());
    volume.labels().contains_key(VOLUME_NODE_LABEL) && (Hold::of(volume).is_some() || until.is_some_and(|it| now < it))
}

fn plan(volume: &PersistentVolume, nodes: &[Arc<Node>], is_patient: bool) -> Option<Hold> {
    let claim = generation::claim(volume).filter(|_| phase_of_volume(volume) == "Bound")?;
    let inventories = Vec::from_iter(nodes.iter().map(|node| (generation::inventory(node), node)));
    let copies =
        inventories.iter().filter_map(|(inventory, node)| Some((*inventory.as_ref()?.get(&claim)?, node.name_any())));
    let newer = copies.max().filter(|(newest, _)| *newest > generation::of(volume));
    let is_waiting = is_patient && inventories.iter().any(|(inventory, _)| inventory.is_none());
    match (Hold::of(volume), newer) {
        // A node that has yet to report may have even newer data, so no node is recommended before it has.
        (Some(Hold::Unconfirmed), _) | (None, Some(_)) if is_waiting => Some(Hold::Unconfirmed),
        (_, newer) => newer.map(|(_, node)| Hold::NewerOn(node)),
    }
}

async fn sync(
    cx: Context,
    volumes: Informer<PersistentVolume>,
    nodes: Informer<Node>,
    deadline: Instant,
    key: Key,
) -> Result<Next, Error> {
    let Some(volume) = volumes.by_key(&key) else { return Ok(Next::Wait) };
    let hold = plan(&volume, &nodes.list(), Instant::now() < deadline);
    if hold != Hold::of(&volume) {
        let annotations = json!({HOLD_ANNOTATION: hold.as_ref().map(Hold::encode)});
        let patch = json!({"metadata": {"resourceVersion": volume.resource_version(), "annotations": annotations}});
        let api: Api<PersistentVolume> = Api::all(cx.client.clone());
        cx.record(&api.patch(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await?);
    }
    let Some((hold, claim)) = hold.zip(claim_of(&volume)) else { return Ok(Next::Wait) };
    let message = hold.describe(&generation::claim(&volume).unwrap_or_default());
    cx.recorder.warning(&cx.config.clock, claim.clone(), "VolumeHeld", message);
    Ok(Next::RequeueAfter(REMINDER))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_waits_for_the_nodes_and_stays_held_if_one_has_newer_data() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let check = |hold: Option<Hold>, inventories: &[Option<i64>], is_patient| {
            let annotations =
                json!({generation::ANNOTATION: at(5), HOLD_ANNOTATION: hold.map(|it| it.encode()).unwrap_or_default()});
            let spec = json!({"claimRef": {"namespace": "a", "name": "b"}});
            let volume = json!({"metadata": {"annotations": annotations}, "spec": spec, "status": {"phase": "Bound"}});
            let node = |(index, second): (usize, &Option<i64>)| {
                let text = second.map_or(generation::REQUESTED.to_owned(), |it| json!({"a/b": at(it)}).to_string());
                let metadata = json!({"name": format!("n{index}"), "annotations": {INVENTORY_ANNOTATION: text}});
                Arc::new(serde_json::from_value(json!({"metadata": metadata})).unwrap())
            };
            let nodes = Vec::from_iter(inventories.iter().enumerate().map(node));
            plan(&serde_json::from_value(volume).unwrap(), &nodes, is_patient)
        };
        let (unconfirmed, newer) = (Some(Hold::Unconfirmed), Some(Hold::NewerOn("n1".to_owned())));
        assert_eq!(check(unconfirmed.clone(), &[Some(5), None], true), unconfirmed);
        assert_eq!(check(unconfirmed.clone(), &[Some(5), None], false), None);
        assert_eq!(check(unconfirmed.clone(), &[Some(5), Some(4)], true), None);
        assert_eq!(check(unconfirmed.clone(), &[Some(6), None], true), unconfirmed, "the other node may be newer");
        assert_eq!(check(None, &[Some(6), None], true), unconfirmed);
        assert_eq!(check(unconfirmed.clone(), &[Some(6), Some(7)], true), newer);
        assert_eq!(check(unconfirmed, &[Some(6), Some(7), None], false), newer);
        assert_eq!(check(newer.clone(), &[Some(6), Some(7), None], true), newer, "a restart does not wait again");
        assert_eq!(check(None, &[Some(5), Some(7)], false), newer, "a node that returns late");
        assert_eq!(check(None, &[Some(5), None], true), None);
        assert_eq!(check(newer, &[Some(5)], true), None);
    }
}
