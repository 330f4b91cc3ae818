//! Replaces the pods whose data has been replaced or moved.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use corten_api::well_known::SELECTED_NODE_ANNOTATION;
use corten_client::Wait;
use serde_json::{Value, json};

use crate::cluster::{Cluster, NODES, VOLUMES};
use crate::json::{self, controller, has_condition, is_finished, name, namespace};
use crate::views::{Claim, Object, Pod, Volume};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time beyond its grace period in which a pod must be gone.
const MARGIN: Duration = Duration::from_secs(60);

/// Returns the pods that run or wait to run.
pub(crate) fn active_pods(cluster: &Cluster) -> anyhow::Result<Vec<Value>> {
    Ok(cluster.list("/api/v1/pods")?.into_iter().filter(|pod| !is_finished(pod)).collect())
}

/// Deletes pods and waits until they are gone. Those without a controller are created again.
pub(crate) fn restart(cluster: &Cluster, pods: &[Value]) -> anyhow::Result<()> {
    let start = Instant::now();
    for pod in pods {
        // A node that is down never confirms.
        let node = cluster.get(&format!("{NODES}/{}", json::node_of(pod)))?;
        cluster.delete(pod, !node.is_some_and(|node| has_condition(&node, "Ready")))?;
    }
    let mut results = Vec::new();
    for pod in pods {
        let restarted = recreate(cluster, pod, start);
        results.push(restarted.with_context(|| format!("cannot restart the pod {}/{}", namespace(pod), name(pod))));
    }
    results.into_iter().collect()
}

fn recreate(cluster: &Cluster, pod: &Value, deleted: Instant) -> anyhow::Result<()> {
    let grace = Duration::from_secs(Pod(pod).grace_seconds().unwrap_or_default());
    let timeout = grace.saturating_add(MARGIN).saturating_sub(deleted.elapsed());
    let mut wait = Wait::new(timeout, POLL_INTERVAL);
    while cluster.current(pod)?.is_some_and(|current| Object(&current).uid() == Object(pod).uid()) {
        ensure!(wait.pause_blocking(), "it is still terminating");
    }
    if controller(pod).is_none() && !json::is_terminating(pod) {
        let mut pod = pod.clone();
        json::renew(&mut pod);
        cluster.create(&pod)?;
    }
    Ok(())
}

/// Assigns a local volume and its claim to a node. `change` adds to the same update of the volume.
pub(crate) fn assign(cluster: &Cluster, volume: &str, node: &Value, change: impl Fn(&mut Value)) -> anyhow::Result<()> {
    let volume =
        cluster.get(&format!("{VOLUMES}/{volume}"))?.with_context(|| format!("the volume {volume} is gone"))?;
    cluster.update(&volume, |volume| {
        // The affinity of a replicated volume may also name its other copy.
        if json::label(volume, corten_api::well_known::VOLUME_NODE_LABEL) == name(node)
            && json::replication(volume).is_none()
        {
            json::remove(volume, "/metadata/annotations", &[corten_api::well_known::MOVING_FROM_ANNOTATION]);
            json::forget_image(volume);
        } else {
            json::assign(volume, name(node), json::hostname(node));
        }
        change(volume);
    })?;
    if let Some(claim) = claim_of(cluster, &volume)? {
        cluster.update(&claim, |claim| json::set_annotation(claim, SELECTED_NODE_ANNOTATION, name(node)))?;
    }
    Ok(())
}

/// Reads the claim that is bound to a volume.
pub(crate) fn claim_of(cluster: &Cluster, volume: &Value) -> anyhow::Result<Option<Value>> {
    let Some(reference) = Volume(volume).claim() else { return Ok(None) };
    let metadata = json!({"name": reference.name(), "namespace": reference.namespace()});
    let claim = cluster.current(&json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata}))?;
    Ok(claim.filter(|claim| Claim(claim).volume_name() == Some(name(volume))))
}
