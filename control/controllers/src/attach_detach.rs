//! Attach/detach controller: manages the VolumeAttachments of CSI drivers that require attaching.
//!
//! Behaviour: the CSI part of pkg/controller/volume/attachdetach of Kubernetes v1.36. Invariant: a single-node volume
//! is never attached to two nodes, and no volume is detached while its node is ready and reports it in use.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use corten_api::Typed;
use corten_api::api::core::v1::{AttachedVolume, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use corten_api::api::storage::v1::{CSIDriver, VolumeAttachment};
use corten_api::attachment::{self, VOLUME_PREFIX};
use corten_client::{Api, Index, Informer, Key, Next, Queue};
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PostParams};
use parking_lot::Mutex;
use serde_json::json;
use tokio::time::Instant;

use crate::context::{Context, Error, ignore_already_exists, ignore_not_found};
use crate::nodes::{is_out_of_service, is_ready};
use crate::persistent_volumes::accessors::{claim_of, phase_of_claim, volume_of};
use crate::pods::{PODS_BY_CLAIM, claim_names, is_terminal, node_of};

/// Time an unready node gets to unmount an unneeded volume before it is force-detached. Same as upstream.
const MAX_WAIT_FOR_UNMOUNT: Duration = Duration::from_secs(6 * 60);

pub(crate) async fn run(cx: Context) {
    let caches = Caches {
        pods: cx.informers.get(),
        claims: cx.informers.get(),
        volumes: cx.informers.get(),
        drivers: cx.informers.get(),
        attachments: cx.informers.get(),
        nodes: cx.informers.get(),
        unneeded_since: Arc::default(),
        last_warnings: Arc::default(),
    };
    caches.add_event_handlers(&cx.queue);
    tokio::join!(
        caches.pods.synced(),
        caches.claims.synced(),
        caches.volumes.synced(),
        caches.drivers.synced(),
        caches.attachments.synced(),
        caches.nodes.synced()
    );
    cx.run_workers(1, move |cx, key| {
        let caches = caches.clone();
        async move { caches.sync(&cx, &key).await }
    })
    .await;
}

/// A volume that the pods of a node need attached.
#[derive(Clone, Debug, PartialEq, Eq)]
struct DesiredVolume {
    driver: String,
    handle: String,
    /// Can be attached to only one node.
    exclusive: bool,
    pods: Vec<String>,
}

/// Desired and actual volume state of one node.
#[derive(Debug, Default)]
struct View {
    node: String,
    /// By PersistentVolume name.
    desired: BTreeMap<String, DesiredVolume>,
    /// Attachments of this node, and those of the desired volumes on other nodes.
    attachments: Vec<Attachment>,
    /// The node's `volumesInUse`, as `driver^handle`.
    in_use: Vec<String>,
    node_health: NodeHealth,
}

/// Node state, which determines when its volumes can be detached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum NodeHealth {
    /// Ready; reports when it stops using a volume.
    Ready,
    /// Not ready; may never report that it stopped using a volume.
    NotReady,
    /// Deleted, or not ready and tainted out-of-service.
    #[default]
    OutOfService,
}

impl NodeHealth {
    fn from_node(node: &Node) -> Self {
        match (is_ready(node), is_out_of_service(node)) {
            (true, _) => Self::Ready,
            (false, false) => Self::NotReady,
            (false, true) => Self::OutOfService,
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Attachment {
    name: String,
    node: String,
    volume: String,
    driver: String,
    handle: String,
    attached: bool,
    terminating: bool,
    error: Option<String>,
    /// How long no pod on its node has needed the volume.
    unneeded_for: Duration,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Plan {
    /// Attachment name, driver and volume.
    attach: Vec<(String, String, String)>,
    detach: Vec<String>,
    /// The node's desired `volumesAttached`, as `driver^handle`.
    attached: Vec<String>,
    warnings: Vec<AttachWarning>,
    /// Time until the next force-detach is due.
    requeue_after: Option<Duration>,
}

/// A pod and the message of its `FailedAttachVolume` event.
type AttachWarning = (String, String);

fn plan(view: &View) -> Plan {
    let mut plan = Plan::default();
    for (volume, desired) in &view.desired {
        let name = attachment::name(&desired.handle, &desired.driver, &view.node);
        let warn = |plan: &mut Plan, message: String| {
            plan.warnings.extend(desired.pods.iter().map(|pod| (pod.clone(), message.clone())));
        };
        if let Some(existing) = view.attachments.iter().find(|existing| existing.name == name) {
            if let Some(error) = &existing.error {
                warn(&mut plan, format!("AttachVolume.Attach failed for volume {volume:?} : {error}"));
            }
            continue;
        }
        let elsewhere = |existing: &&Attachment| existing.volume == *volume && existing.node != view.node;
        if desired.exclusive && view.attachments.iter().any(|existing| elsewhere(&existing)) {
            let reason = "Volume is already exclusively attached to one node and can't be attached to another";
            warn(&mut plan, format!("Multi-Attach error for volume {volume:?} {reason}"));
        } else if view.node_health != NodeHealth::OutOfService {
            plan.attach.push((name, desired.driver.clone(), volume.clone()));
        }
    }
    for existing in view.attachments.iter().filter(|existing| existing.node == view.node) {
        let id = format!("{}^{}", existing.driver, existing.handle);
        let managed = existing.name == attachment::name(&existing.handle, &existing.driver, &existing.node);
        if existing.attached && !existing.terminating && !existing.handle.is_empty() {
            plan.attached.push(id.clone());
        }
        if !managed || existing.terminating || view.desired.contains_key(&existing.volume) {
            continue;
        }
        let remaining = match view.node_health {
            NodeHealth::Ready if view.in_use.contains(&id) => continue,
            NodeHealth::NotReady if view.in_use.contains(&id) => {
                MAX_WAIT_FOR_UNMOUNT.saturating_sub(existing.unneeded_for)
            }
            _ => Duration::ZERO,
        };
        if remaining.is_zero() {
            plan.detach.push(existing.name.clone());
        } else {
            plan.requeue_after = Some(plan.requeue_after.map_or(remaining, |earliest| earliest.min(remaining)));
        }
    }
    plan.attached.sort();
    plan
}

static BY_NODE: Index<VolumeAttachment> =
    Index { name: "node", values: |attachment| vec![attachment.spec.node_name.clone()] };
static BY_VOLUME: Index<VolumeAttachment> = Index {
    name: "volume",
    values: |attachment| attachment.spec.source.persistent_volume_name.iter().cloned().collect(),
};

/// Returns the attachments on a node, and those of these volumes on any node.
fn related<'a>(
    attachments: &Informer<VolumeAttachment>,
    node: &str,
    volumes: impl Iterator<Item = &'a String>,
) -> BTreeSet<Key> {
    let of_volumes = volumes.flat_map(|volume| attachments.indexed_keys(&BY_VOLUME, volume));
    of_volumes.chain(attachments.indexed_keys(&BY_NODE, node)).collect()
}

#[derive(Clone)]
struct Caches {
    pods: Informer<Pod>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    drivers: Informer<CSIDriver>,
    attachments: Informer<VolumeAttachment>,
    nodes: Informer<Node>,
    /// When each attachment became unneeded, by name.
    unneeded_since: Arc<Mutex<HashMap<String, Instant>>>,
    /// Warnings last recorded, by node.
    last_warnings: Arc<Mutex<HashMap<String, Vec<AttachWarning>>>>,
}

fn csi_of(volume: &PersistentVolume) -> Option<(&str, &str)> {
    let source = volume.spec.as_ref()?.csi.as_ref()?;
    Some((&source.driver, &source.volume_handle))
}

impl Caches {
    fn add_event_handlers(&self, queue: &Queue) {
        let pod_queue = queue.clone();
        self.pods.on_change(move |old, new| {
            let concerned = [old, new].into_iter().flatten().filter(|pod| !claim_names(pod).is_empty());
            concerned.filter_map(node_of).for_each(|node| pod_queue.add(Key::new("", node)));
        });
        // Enqueues a claim's nodes when it becomes bound or its volume is detached elsewhere.
        let (claim_queue, pods) = (queue.clone(), self.pods.clone());
        let enqueue_users = move |namespace: &str, claim: &str| {
            let users = pods.indexed(&PODS_BY_CLAIM, &format!("{namespace}/{claim}"));
            users.iter().filter_map(|pod| node_of(pod)).for_each(|node| claim_queue.add(Key::new("", node)));
        };
        let (changed, volumes) = (enqueue_users.clone(), self.volumes.clone());
        self.claims.on_change(move |old, new| {
            let bound = |claim: Option<&PersistentVolumeClaim>| claim.map_or("", phase_of_claim).to_owned();
            if bound(old) != bound(new)
                && let Some(claim) = new
                && volumes.get("", volume_of(claim)).is_some_and(|volume| csi_of(&volume).is_some())
            {
                changed(&claim.namespace().unwrap_or_default(), &claim.name_any());
            }
        });
        let (attachment_queue, volumes, unneeded) =
            (queue.clone(), self.volumes.clone(), Arc::clone(&self.unneeded_since));
        self.attachments.on_change(move |old, new| {
            let Some(attachment) = new.or(old) else { return };
            if new.is_none() {
                unneeded.lock().remove(&attachment.name_any());
            }
            attachment_queue.add(Key::new("", &*attachment.spec.node_name));
            let volume = attachment.spec.source.persistent_volume_name.as_deref().unwrap_or_default();
            if new.is_none()
                && let Some(volume) = volumes.get("", volume)
                && let Some(claim) = claim_of(&volume)
            {
                let or_empty = |text: &Option<String>| text.clone().unwrap_or_default();
                enqueue_users(&or_empty(&claim.namespace), &or_empty(&claim.name));
            }
        });
        let node_queue = queue.clone();
        self.nodes.on_change(move |old, new| {
            let relevant_state = |node: Option<&Node>| {
                let status = node.and_then(|node| node.status.as_ref());
                let volumes = status.map(|status| (status.volumes_in_use.clone(), status.volumes_attached.clone()));
                (volumes, node.map(NodeHealth::from_node))
            };
            if relevant_state(old) != relevant_state(new) {
                new.or(old).into_iter().for_each(|node| node_queue.add(Key::from_object(node)));
            }
        });
    }

    fn view(&self, node: &str) -> View {
        let mut view = View { node: node.to_owned(), ..View::default() };
        if let Some(node) = self.nodes.get("", node) {
            view.node_health = NodeHealth::from_node(&node);
            let status = node.status.clone().unwrap_or_default();
            let in_use = status.volumes_in_use.unwrap_or_default();
            view.in_use =
                in_use.iter().filter_map(|name| name.strip_prefix(VOLUME_PREFIX)).map(str::to_owned).collect();
        }
        for pod in self.pods.on_node(node).iter().filter(|pod| !is_terminal(pod)) {
            for claim in claim_names(pod) {
                let namespace = pod.namespace().unwrap_or_default();
                let claim = self.claims.get(&namespace, &claim);
                let Some(volume) = claim.and_then(|claim| self.volumes.get("", volume_of(&claim))) else { continue };
                let Some((driver, handle)) = csi_of(&volume) else { continue };
                let csi_driver = self.drivers.get("", driver);
                if driver == corten_api::local_volume::DRIVER
                    || csi_driver.is_some_and(|csi_driver| csi_driver.spec.attach_required == Some(false))
                {
                    continue;
                }
                let modes = volume.spec.as_ref().and_then(|spec| spec.access_modes.clone()).unwrap_or_default();
                let desired = view.desired.entry(volume.name_any()).or_insert_with(|| DesiredVolume {
                    driver: driver.to_owned(),
                    handle: handle.to_owned(),
                    exclusive: !modes.iter().any(|mode| mode.ends_with("Many")),
                    pods: Vec::new(),
                });
                desired.pods.push(format!("{namespace}/{}", pod.name_any()));
            }
        }
        view.attachments = related(&self.attachments, node, view.desired.keys())
            .iter()
            .filter_map(|key| {
                let attachment = self.attachments.by_key(key)?;
                let volume = attachment.spec.source.persistent_volume_name.clone()?;
                let persistent_volume = self.volumes.get("", &volume);
                let handle = persistent_volume.as_deref().and_then(csi_of).map(|(_, handle)| handle.to_owned());
                let status = attachment.status.clone().unwrap_or_default();
                Some(Attachment {
                    name: attachment.name_any(),
                    node: attachment.spec.node_name.clone(),
                    volume,
                    driver: attachment.spec.attacher.clone(),
                    handle: handle.unwrap_or_default(),
                    attached: status.attached,
                    terminating: attachment.metadata.deletion_timestamp.is_some(),
                    error: status.attach_error.and_then(|error| error.message),
                    unneeded_for: Duration::ZERO,
                })
            })
            .collect();
        let mut unneeded = self.unneeded_since.lock();
        for attachment in view.attachments.iter_mut().filter(|attachment| attachment.node == node) {
            if view.desired.contains_key(&attachment.volume) {
                unneeded.remove(&attachment.name);
            } else {
                attachment.unneeded_for =
                    unneeded.entry(attachment.name.clone()).or_insert_with(Instant::now).elapsed();
            }
        }
        drop(unneeded);
        view
    }

    /// Reconciles the attachments of a node and returns the requeue delay.
    async fn sync(&self, cx: &Context, key: &Key) -> Result<Next, Error> {
        let plan = plan(&self.view(&key.name));
        let next = plan.requeue_after.map_or(Next::Wait, Next::RequeueAfter);
        let api: Api<VolumeAttachment> = Api::all(cx.client.clone());
        for (name, driver, volume) in plan.attach {
            let attachment = json!({
                "apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment", "metadata": {"name": name},
                "spec": {"attacher": driver, "nodeName": key.name, "source": {"persistentVolumeName": volume}},
            });
            let attachment = VolumeAttachment::from_value(attachment)?;
            let created = ignore_already_exists(api.create(&PostParams::default(), &attachment).await)?;
            created.iter().for_each(|created| cx.record(created));
        }
        for name in plan.detach {
            let terminating = ignore_not_found(api.delete(&name, &DeleteParams::default()).await)?.flatten();
            terminating.iter().for_each(|attachment| cx.record(attachment));
        }
        self.record_warnings(cx, &key.name, plan.warnings);
        let Some(node) = self.nodes.get("", &key.name) else { return Ok(next) };
        let status = node.status.as_ref();
        let reported = status.and_then(|status| status.volumes_attached.clone()).unwrap_or_default();
        let (foreign, current): (Vec<AttachedVolume>, Vec<AttachedVolume>) =
            reported.into_iter().partition(|volume| !volume.name.starts_with(VOLUME_PREFIX));
        let desired: Vec<AttachedVolume> = plan
            .attached
            .iter()
            .map(|id| AttachedVolume { name: format!("{VOLUME_PREFIX}{id}"), device_path: String::new() })
            .collect();
        if current != desired {
            let all: Vec<AttachedVolume> = foreign.into_iter().chain(desired).collect();
            let patch = Patch::Merge(json!({"status": {"volumesAttached": all}}));
            cx.patch_status(&*node, patch).await?;
        }
        Ok(next)
    }

    /// Records each warning once as an event on its pod.
    fn record_warnings(&self, cx: &Context, node: &str, warnings: Vec<AttachWarning>) {
        let mut last_warnings = self.last_warnings.lock();
        let before = last_warnings.remove(node).unwrap_or_default();
        for (pod, message) in warnings.iter().filter(|warning| !before.contains(warning)) {
            let Some((namespace, name)) = pod.split_once('/') else { continue };
            if let Some(pod) = self.pods.get(namespace, name) {
                cx.warning(&*pod, "FailedAttachVolume", message);
            }
        }
        if !warnings.is_empty() {
            last_warnings.insert(node.to_owned(), warnings);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn desired(exclusive: bool) -> BTreeMap<String, DesiredVolume> {
        let volume =
            DesiredVolume { driver: "d".to_owned(), handle: "h".to_owned(), exclusive, pods: vec!["a/p".to_owned()] };
        BTreeMap::from([("pv".to_owned(), volume)])
    }

    fn attachment(node: &str, attached: bool) -> Attachment {
        Attachment {
            name: attachment::name("h", "d", node),
            node: node.to_owned(),
            volume: "pv".to_owned(),
            driver: "d".to_owned(),
            handle: "h".to_owned(),
            attached,
            ..Attachment::default()
        }
    }

    fn show(
        desired_volumes: BTreeMap<String, DesiredVolume>,
        attachments: Vec<Attachment>,
        in_use: &[&str],
        node_exists: bool,
    ) -> String {
        let in_use = in_use.iter().map(|&id| id.to_owned()).collect();
        let node_health = if node_exists { NodeHealth::Ready } else { NodeHealth::OutOfService };
        let plan = plan(&View { node: "n1".to_owned(), desired: desired_volumes, attachments, in_use, node_health });
        let warnings: Vec<String> = plan.warnings.into_iter().map(|(pod, why)| format!("{pod}: {why}")).collect();
        format!("+{} -{} has {} {}", plan.attach.len(), plan.detach.len(), plan.attached.join(","), warnings.join("; "))
    }

    #[test]
    fn volumes_attach_where_needed_without_multi_attach() {
        let none = BTreeMap::new;
        let failed = Attachment { error: Some("no room".to_owned()), ..attachment("n1", false) };
        let foreign = Attachment { name: "by-hand".to_owned(), ..attachment("n1", true) };
        let terminating = Attachment { terminating: true, ..attachment("n1", true) };
        let lines = [
            show(desired(true), vec![], &[], true),
            show(desired(true), vec![], &[], false),
            show(desired(true), vec![attachment("n1", false)], &[], true),
            show(desired(true), vec![attachment("n1", true)], &[], true),
            show(desired(true), vec![attachment("n2", true)], &[], true),
            show(desired(false), vec![attachment("n2", true)], &[], true),
            show(desired(true), vec![failed], &[], true),
            show(none(), vec![attachment("n1", true)], &[], true),
            show(none(), vec![attachment("n1", true)], &["d^h"], true),
            show(none(), vec![attachment("n1", true)], &["d^h"], false),
            show(none(), vec![attachment("n2", true)], &[], true),
            show(none(), vec![foreign], &[], true),
            show(none(), vec![terminating], &[], true),
        ];
        expect_test::expect![[r#"
            +1 -0 has  
            +0 -0 has  
            +0 -0 has  
            +0 -0 has d^h 
            +0 -0 has  a/p: Multi-Attach error for volume "pv" Volume is already exclusively attached to one node and can't be attached to another
            +1 -0 has  
            +0 -0 has  a/p: AttachVolume.Attach failed for volume "pv" : no room
            +0 -1 has d^h 
            +0 -0 has d^h 
            +0 -1 has d^h 
            +0 -0 has  
            +0 -0 has d^h 
            +0 -0 has  "#]]
        .assert_eq(&lines.join("\n"));
    }

    #[test]
    fn attachments_are_found_by_node_and_by_volume() {
        let attachment = |name: &str, node: &str, volume: &str| -> VolumeAttachment {
            let spec = json!({"attacher": "d", "nodeName": node, "source": {"persistentVolumeName": volume}});
            serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec})).expect("an attachment")
        };
        let found = |all: Vec<VolumeAttachment>| -> String {
            let keys = related(&Informer::fixed(all), "n1", ["x".to_owned(), "y".to_owned()].iter());
            keys.into_iter().map(|key| key.name).collect()
        };
        let (b, c) = (attachment("b", "n2", "y"), attachment("c", "n3", "z"));
        assert_eq!(found(vec![attachment("a", "n1", "x"), b.clone(), c.clone()]), "ab");
        assert_eq!(found(vec![attachment("a", "n1", "z"), c.clone()]), "a");
        assert_eq!(found(vec![attachment("a", "n3", "z"), b, c.clone()]), "b");
        assert_eq!(found(vec![c]), "");
    }

    #[test]
    fn volumes_are_force_detached_from_an_unready_node() {
        let state = |ready: &str, taint: &str| {
            let node = json!({"metadata": {"name": "n1"}, "spec": {"taints": [{"key": taint, "effect": "NoExecute"}]},
                "status": {"conditions": [{"type": "Ready", "status": ready}]}});
            NodeHealth::from_node(&serde_json::from_value(node).expect("a node"))
        };
        let out = "node.kubernetes.io/out-of-service";
        let minutes = |minutes: u64| Duration::from_secs(60 * minutes);
        for (node_health, unneeded, detached, requeue_after) in [
            (state("True", ""), minutes(60), 0, None),
            (state("True", out), minutes(60), 0, None),
            (state("Unknown", ""), minutes(1), 0, Some(minutes(5))),
            (state("Unknown", ""), minutes(6), 1, None),
            (state("Unknown", out), minutes(0), 1, None),
        ] {
            let attachments = vec![Attachment { unneeded_for: unneeded, ..attachment("n1", true) }];
            let in_use = vec!["d^h".to_owned()];
            let plan = plan(&View { node: "n1".to_owned(), attachments, in_use, node_health, ..View::default() });
            assert_eq!(
                (plan.detach.len(), plan.requeue_after),
                (detached, requeue_after),
                "{node_health:?} {unneeded:?}"
            );
        }
    }
}
