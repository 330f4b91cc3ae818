//! Deletes the stateless pods of a node that is down before their tolerations end, if they or the cluster ask for that.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::apps::v1::{Deployment, ReplicaSet};
use corten_api::api::core::v1::{Node, Pod};
use corten_api::placement::ReplaceAfter;
use corten_client::{Api, Informer, Key};
use kube::ResourceExt;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::stateless;
use super::zones::{EvictionPermit, Zones};
use crate::context::{Context, Error};
use crate::pods::is_active;
use crate::taint_eviction::evict;
use crate::{SilentNodes, owners};

#[derive(Clone)]
pub(super) struct Replacer {
    nodes: Informer<Node>,
    pods: Informer<Pod>,
    /// The brake on mass eviction. It counts nodes that do not respond to probes, so it acts before their first pod is due.
    zones: Arc<Mutex<Zones>>,
}

impl Replacer {
    pub(super) fn watch(cx: &Context, nodes: &Informer<Node>, pods: &Informer<Pod>) -> Self {
        let replacer = Self { nodes: nodes.clone(), pods: pods.clone(), zones: Arc::default() };
        let (zones, cx) = (Arc::clone(&replacer.zones), cx.clone());
        nodes.on_change(move |old, new| update_zones(&cx, &zones, old, new));
        replacer
    }

    /// Enqueues the nodes that stop or start responding to probes.
    pub(super) async fn follow_silent_nodes(&self, cx: &Context) -> Infallible {
        let mut updates = cx.config.silent_nodes.clone();
        let mut known = SilentNodes::new();
        loop {
            let current = updates.borrow_and_update().clone();
            for name in known.keys().chain(current.keys()) {
                update_zones(cx, &self.zones, None, self.nodes.get("", name).as_deref());
                cx.queue.add(Key::new("", name));
            }
            known = current;
            if updates.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Deletes the pods that are due, and returns the time until the next one is.
    pub(super) async fn sync(&self, cx: &Context, node: &Node, down_for: Duration) -> Result<Option<Duration>, Error> {
        let mut waits = Vec::new();
        for pod in self.pods.on_node(&node.name_any()).iter().filter(|pod| is_active(pod)) {
            let Some(delay) = stateless::delay(pod, cx.config.replace_pods_after) else { continue };
            if down_for < delay {
                waits.push(delay - down_for);
                continue;
            }
            let Some(pod) = replaceable(cx, pod).await? else { continue };
            let permit = self.zones.lock().try_evict(node, Instant::now());
            match permit {
                EvictionPermit::Now => {}
                EvictionPermit::Later(wait) => return Ok(Some(wait)),
                EvictionPermit::Never => return Ok(None),
            }
            let message = format!("Node {} has not responded for {}s", node.name_any(), down_for.as_secs());
            evict(cx, &pod, "NodeUnreachable", &message).await?;
            cx.warning(&pod, "Replacing", message);
        }
        Ok(waits.into_iter().min())
    }
}

fn update_zones(cx: &Context, zones: &Mutex<Zones>, old: Option<&Node>, new: Option<&Node>) {
    let is_silent = |name: &str| cx.config.silent_nodes.borrow().contains_key(name);
    let affected = zones.lock().update_unless_silent(old, new, is_silent);
    affected.into_iter().for_each(|name| cx.queue.add(Key::new("", name)));
}

/// Returns the pod if a second instance of it may run. Reads it again, because the cache lacks most kinds of volume.
async fn replaceable(cx: &Context, cached: &Pod) -> Result<Option<Pod>, Error> {
    let Key { namespace, name } = Key::from_object(cached);
    let pod = Api::<Pod>::namespaced(cx.client.clone(), &namespace).get_opt(&name).await?;
    let Some(pod) = pod.filter(|pod| pod.uid() == cached.uid() && is_active(pod)) else { return Ok(None) };
    let (sets, deployments) = (cx.informers.get::<ReplicaSet>(), cx.informers.get::<Deployment>());
    tokio::join!(sets.synced(), deployments.synced());
    let set = owners::controller(&pod.metadata).and_then(|owner| sets.get(&namespace, &owner.name));
    let owner = set.as_ref().and_then(|set| owners::controller(&set.metadata));
    let deployment = owner.and_then(|owner| deployments.get(&namespace, &owner.name));
    let Some(obstacle) = stateless::obstacle(&pod, set.as_deref(), deployment.as_deref()) else { return Ok(Some(pod)) };
    if matches!(ReplaceAfter::of(&pod.metadata), ReplaceAfter::Delay(_)) {
        let message = format!("The node does not respond, but the pod is not replaced early, because {obstacle}");
        cx.warning(&pod, "NotReplaced", message);
    }
    Ok(None)
}
