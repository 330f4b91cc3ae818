//! Attach/detach controller: manages the VolumeAttachments of CSI drivers that require attaching.
//!
//! Behaviour: the CSI part of pkg/controller/volume/attachdetach of Kubernetes v1.36. Invariant: a single-node volume
//! is never attached to two nodes, and no volume is detached while its node is ready and reports it in use.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use corten_api::Typed;
use corten_api::api::core::v1::{AttachedVolume, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use corten_api::api::storage::v1::{CSIDriver, VolumeAttachment};
use corten_api::attachment::{self, VOLUME_PREFIX};
use corten_client::{Api, Informer, Key, Next, Queue, Writes, reference};
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use serde_json::json;
use tokio::time::Instant;

use crate::context::{Context, Error, or_gone, or_there};
use crate::nodes::{is_out_of_service, is_ready};
use crate::persistent_volumes::facts::{claim_of, phase_of_claim, volume_of};
use crate::pods::{claims_of, has_ended};

/// Time an unready node gets to unmount an unneeded volume before it is force-detached. Same as upstream.
const PATIENCE: Duration = Duration::from_secs(6 * 60);

pub(crate) async fn run(cx: Context) {
    let caches = Caches {
        pods: cx.informers.of(),
        claims: cx.informers.of(),
        volumes: cx.informers.of(),
        drivers: cx.informers.of(),
        attachments: cx.informers.of(),
        nodes: cx.informers.of(),
        index: Arc::default(),
        unneeded: Arc::default(),
        told: Arc::default(),
    };
    caches.follow(&cx.queue);
    tokio::join!(
        caches.pods.synced(),
        caches.claims.synced(),
        caches.volumes.synced(),
        caches.drivers.synced(),
        caches.attachments.synced(),
        caches.nodes.synced()
    );
    cx.work(1, move |cx, key| {
        let caches = caches.clone();
        async move {
            let mut writes = Writes::default();
            let result = caches.sync(&cx, &key, &mut writes).await;
            writes.settle().await;
            result.map(|again| again.map_or(Next::Wait, Next::After))
        }
    })
    .await;
}

/// A volume that the pods of a node need attached.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Need {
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
    needs: BTreeMap<String, Need>,
    /// Attachments of this node, and those of the desired volumes on other nodes.
    attachments: Vec<Attachment>,
    /// The node's `volumesInUse`, as `driver^handle`.
    in_use: Vec<String>,
    holder: Holder,
}

/// Node state, which determines when its volumes can be detached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Holder {
    /// Ready; reports when it stops using a volume.
    Well,
    /// Not ready; may never report that it stopped using a volume.
    Unwell,
    /// Deleted, or not ready and tainted out-of-service.
    #[default]
    Gone,
}

impl Holder {
    fn of(node: &Node) -> Self {
        match (is_ready(node), is_out_of_service(node)) {
            (true, _) => Self::Well,
            (false, false) => Self::Unwell,
            (false, true) => Self::Gone,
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
    leaving: bool,
    error: Option<String>,
    /// How long no pod on its node has needed the volume.
    unneeded: Duration,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Plan {
    /// Attachment name, driver and volume.
    attach: Vec<(String, String, String)>,
    detach: Vec<String>,
    /// The node's desired `volumesAttached`, as `driver^handle`.
    attached: Vec<String>,
    trouble: Vec<Trouble>,
    /// Time until the next force-detach is due.
    again: Option<Duration>,
}

/// A pod and the message of its `FailedAttachVolume` event.
type Trouble = (String, String);

fn plan(view: &View) -> Plan {
    let mut plan = Plan::default();
    for (volume, need) in &view.needs {
        let name = attachment::name(&need.handle, &need.driver, &view.node);
        let tell = |plan: &mut Plan, message: String| {
            plan.trouble.extend(need.pods.iter().map(|pod| (pod.clone(), message.clone())));
        };
        if let Some(own) = view.attachments.iter().find(|own| own.name == name) {
            if let Some(error) = &own.error {
                tell(&mut plan, format!("AttachVolume.Attach failed for volume {volume:?} : {error}"));
            }
            continue;
        }
        let elsewhere = |own: &&Attachment| own.volume == *volume && own.node != view.node;
        if need.exclusive && view.attachments.iter().any(|own| elsewhere(&own)) {
            let why = "Volume is already exclusively attached to one node and can't be attached to another";
            tell(&mut plan, format!("Multi-Attach error for volume {volume:?} {why}"));
        } else if view.holder != Holder::Gone {
            plan.attach.push((name, need.driver.clone(), volume.clone()));
        }
    }
    for own in view.attachments.iter().filter(|own| own.node == view.node) {
        let id = format!("{}^{}", own.driver, own.handle);
        let ours = own.name == attachment::name(&own.handle, &own.driver, &own.node);
        if own.attached && !own.leaving && !own.handle.is_empty() {
            plan.attached.push(id.clone());
        }
        if !ours || own.leaving || view.needs.contains_key(&own.volume) {
            continue;
        }
        let left = match view.holder {
            Holder::Well if view.in_use.contains(&id) => continue,
            Holder::Unwell if view.in_use.contains(&id) => PATIENCE.saturating_sub(own.unneeded),
            _ => Duration::ZERO,
        };
        if left.is_zero() {
            plan.detach.push(own.name.clone());
        } else {
            plan.again = Some(plan.again.map_or(left, |again| again.min(left)));
        }
    }
    plan.attached.sort();
    plan
}

/// Index of attachment names. There may be many thousands, of which few are relevant to one node.
#[derive(Debug, Default)]
struct Index {
    by_node: HashMap<String, BTreeSet<String>>,
    by_volume: HashMap<String, BTreeSet<String>>,
}

impl Index {
    fn change(&mut self, old: Option<&VolumeAttachment>, new: Option<&VolumeAttachment>) {
        for (attachment, is_there) in old.map(|old| (old, false)).into_iter().chain(new.map(|new| (new, true))) {
            let (name, spec) = (attachment.name_any(), &attachment.spec);
            let volume = spec.source.persistent_volume_name.as_deref().unwrap_or_default();
            for (index, place) in [(&mut self.by_node, spec.node_name.as_str()), (&mut self.by_volume, volume)] {
                let names = index.entry(place.to_owned()).or_default();
                if is_there {
                    names.insert(name.clone());
                } else {
                    names.remove(&name);
                }
                if names.is_empty() {
                    index.remove(place);
                }
            }
        }
    }

    /// Returns the attachments of a node, and those of `volumes` on any node.
    fn of<'a>(&self, node: &str, volumes: impl Iterator<Item = &'a String>) -> BTreeSet<String> {
        let wanted = volumes.filter_map(|volume| self.by_volume.get(volume));
        self.by_node.get(node).into_iter().chain(wanted).flatten().cloned().collect()
    }
}

#[derive(Clone)]
struct Caches {
    pods: Informer<Pod>,
    claims: Informer<PersistentVolumeClaim>,
    volumes: Informer<PersistentVolume>,
    drivers: Informer<CSIDriver>,
    attachments: Informer<VolumeAttachment>,
    nodes: Informer<Node>,
    index: Arc<Mutex<Index>>,
    /// When each attachment became unneeded, by name.
    unneeded: Arc<Mutex<HashMap<String, Instant>>>,
    /// Warnings last recorded, by node.
    told: Arc<Mutex<HashMap<String, Vec<Trouble>>>>,
}

fn node_of(pod: &Pod) -> Option<String> {
    pod.spec.as_ref()?.node_name.clone().filter(|name| !name.is_empty())
}

fn csi_of(volume: &PersistentVolume) -> Option<(&str, &str)> {
    let source = volume.spec.as_ref()?.csi.as_ref()?;
    Some((&source.driver, &source.volume_handle))
}

impl Caches {
    fn follow(&self, queue: &Queue) {
        let own = queue.clone();
        self.pods.on_change(move |old, new| {
            let concerned = [old, new].into_iter().flatten().filter(|pod| !claims_of(pod).is_empty());
            concerned.filter_map(node_of).for_each(|node| own.add(Key::new("", node)));
        });
        // Enqueues a claim's nodes when it becomes bound or its volume is detached elsewhere.
        let (own, pods) = (queue.clone(), self.pods.clone());
        let users = move |namespace: &str, claim: &str| {
            let users = pods.find_in(namespace, |pod| claims_of(pod).iter().any(|name| name == claim));
            users.iter().filter_map(|pod| node_of(pod)).for_each(|node| own.add(Key::new("", node)));
        };
        let (changed, volumes) = (users.clone(), self.volumes.clone());
        self.claims.on_change(move |old, new| {
            let bound = |claim: Option<&PersistentVolumeClaim>| claim.map_or("", phase_of_claim).to_owned();
            if bound(old) != bound(new)
                && let Some(claim) = new
                && volumes.get("", volume_of(claim)).is_some_and(|volume| csi_of(&volume).is_some())
            {
                changed(&claim.namespace().unwrap_or_default(), &claim.name_any());
            }
        });
        let (own, volumes, unneeded) = (queue.clone(), self.volumes.clone(), Arc::clone(&self.unneeded));
        let index = Arc::clone(&self.index);
        self.attachments.on_change(move |old, new| {
            index.lock().unwrap_or_else(PoisonError::into_inner).change(old, new);
            let Some(attachment) = new.or(old) else { return };
            if new.is_none() {
                unneeded.lock().unwrap_or_else(PoisonError::into_inner).remove(&attachment.name_any());
            }
            own.add(Key::new("", &*attachment.spec.node_name));
            let volume = attachment.spec.source.persistent_volume_name.as_deref().unwrap_or_default();
            if new.is_none()
                && let Some(volume) = volumes.get("", volume)
                && let Some(claim) = claim_of(&volume)
            {
                let part = |text: &Option<String>| text.clone().unwrap_or_default();
                users(&part(&claim.namespace), &part(&claim.name));
            }
        });
        let own = queue.clone();
        self.nodes.on_change(move |old, new| {
            let said = |node: Option<&Node>| {
                let status = node.and_then(|node| node.status.as_ref());
                let volumes = status.map(|status| (status.volumes_in_use.clone(), status.volumes_attached.clone()));
                (volumes, node.map(Holder::of))
            };
            if said(old) != said(new) {
                new.or(old).into_iter().for_each(|node| own.add(Key::of(node)));
            }
        });
    }

    fn view(&self, node: &str) -> View {
        let mut view = View { node: node.to_owned(), ..View::default() };
        if let Some(node) = self.nodes.get("", node) {
            view.holder = Holder::of(&node);
            let status = node.status.clone().unwrap_or_default();
            let in_use = status.volumes_in_use.unwrap_or_default();
            view.in_use =
                in_use.iter().filter_map(|name| name.strip_prefix(VOLUME_PREFIX)).map(str::to_owned).collect();
        }
        for pod in self.pods.on_node(node).iter().filter(|pod| !has_ended(pod)) {
            for claim in claims_of(pod) {
                let namespace = pod.namespace().unwrap_or_default();
                let claim = self.claims.get(&namespace, &claim);
                let Some(volume) = claim.and_then(|claim| self.volumes.get("", volume_of(&claim))) else { continue };
                let Some((driver, handle)) = csi_of(&volume) else { continue };
                let known = self.drivers.get("", driver);
                if known.is_some_and(|known| known.spec.attach_required == Some(false)) {
                    continue;
                }
                let modes = volume.spec.as_ref().and_then(|spec| spec.access_modes.clone()).unwrap_or_default();
                let need = view.needs.entry(volume.name_any()).or_insert_with(|| Need {
                    driver: driver.to_owned(),
                    handle: handle.to_owned(),
                    exclusive: !modes.iter().any(|mode| mode.ends_with("Many")),
                    pods: Vec::new(),
                });
                need.pods.push(format!("{namespace}/{}", pod.name_any()));
            }
        }
        let names = self.index.lock().unwrap_or_else(PoisonError::into_inner).of(node, view.needs.keys());
        view.attachments = names
            .iter()
            .filter_map(|name| {
                let attachment = self.attachments.get("", name)?;
                let volume = attachment.spec.source.persistent_volume_name.clone()?;
                let of = self.volumes.get("", &volume);
                let handle = of.as_deref().and_then(csi_of).map(|(_, handle)| handle.to_owned());
                let status = attachment.status.clone().unwrap_or_default();
                Some(Attachment {
                    name: attachment.name_any(),
                    node: attachment.spec.node_name.clone(),
                    volume,
                    driver: attachment.spec.attacher.clone(),
                    handle: handle.unwrap_or_default(),
                    attached: status.attached,
                    leaving: attachment.metadata.deletion_timestamp.is_some(),
                    error: status.attach_error.and_then(|error| error.message),
                    unneeded: Duration::ZERO,
                })
            })
            .collect();
        let mut unneeded = self.unneeded.lock().unwrap_or_else(PoisonError::into_inner);
        for own in view.attachments.iter_mut().filter(|own| own.node == node) {
            if view.needs.contains_key(&own.volume) {
                unneeded.remove(&own.name);
            } else {
                own.unneeded = unneeded.entry(own.name.clone()).or_insert_with(Instant::now).elapsed();
            }
        }
        drop(unneeded);
        view
    }

    /// Reconciles the attachments of a node and returns the requeue delay.
    async fn sync(&self, cx: &Context, key: &Key, writes: &mut Writes) -> Result<Option<Duration>, Error> {
        let plan = plan(&self.view(&key.name));
        let api: Api<VolumeAttachment> = Api::all(cx.client.clone());
        for (name, driver, volume) in plan.attach {
            let attachment = json!({
                "apiVersion": "storage.k8s.io/v1", "kind": "VolumeAttachment", "metadata": {"name": name},
                "spec": {"attacher": driver, "nodeName": key.name, "source": {"persistentVolumeName": volume}},
            });
            let attachment = VolumeAttachment::from_value(attachment)?;
            let made = or_there(api.create(&PostParams::default(), &attachment).await)?;
            made.iter().for_each(|made| writes.note(&self.attachments, made));
        }
        for name in plan.detach {
            let left = or_gone(api.delete(&name, &DeleteParams::default()).await)?.flatten();
            left.iter().for_each(|attachment| writes.note(&self.attachments, attachment));
        }
        self.tell(cx, &key.name, plan.trouble);
        let Some(node) = self.nodes.get("", &key.name) else { return Ok(plan.again) };
        let status = node.status.as_ref();
        let said = status.and_then(|status| status.volumes_attached.clone()).unwrap_or_default();
        let (foreign, own): (Vec<AttachedVolume>, Vec<AttachedVolume>) =
            said.into_iter().partition(|volume| !volume.name.starts_with(VOLUME_PREFIX));
        let wanted: Vec<AttachedVolume> = plan
            .attached
            .iter()
            .map(|id| AttachedVolume { name: format!("{VOLUME_PREFIX}{id}"), device_path: String::new() })
            .collect();
        if own != wanted {
            let all: Vec<AttachedVolume> = foreign.into_iter().chain(wanted).collect();
            let patch = Patch::Merge(json!({"status": {"volumesAttached": all}}));
            let nodes: Api<Node> = Api::all(cx.client.clone());
            let written = or_gone(nodes.patch_status(&key.name, &PatchParams::default(), &patch).await)?;
            written.iter().for_each(|written| writes.note(&self.nodes, written));
        }
        Ok(plan.again)
    }

    /// Records each warning once as an event on its pod.
    fn tell(&self, cx: &Context, node: &str, trouble: Vec<Trouble>) {
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        let before = told.remove(node).unwrap_or_default();
        for (pod, message) in trouble.iter().filter(|news| !before.contains(news)) {
            let Some((namespace, name)) = pod.split_once('/') else { continue };
            if let Some(pod) = self.pods.get(namespace, name) {
                cx.recorder.warning(&cx.config.clock, reference(&*pod), "FailedAttachVolume", message);
            }
        }
        if !trouble.is_empty() {
            told.insert(node.to_owned(), trouble);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn need(exclusive: bool) -> BTreeMap<String, Need> {
        let need = Need { driver: "d".to_owned(), handle: "h".to_owned(), exclusive, pods: vec!["a/p".to_owned()] };
        BTreeMap::from([("pv".to_owned(), need)])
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

    fn show(needs: BTreeMap<String, Need>, attachments: Vec<Attachment>, in_use: &[&str], there: bool) -> String {
        let in_use = in_use.iter().map(|&id| id.to_owned()).collect();
        let holder = if there { Holder::Well } else { Holder::Gone };
        let plan = plan(&View { node: "n1".to_owned(), needs, attachments, in_use, holder });
        let trouble: Vec<String> = plan.trouble.into_iter().map(|(pod, why)| format!("{pod}: {why}")).collect();
        format!("+{} -{} has {} {}", plan.attach.len(), plan.detach.len(), plan.attached.join(","), trouble.join("; "))
    }

    #[test]
    fn volumes_are_attached_where_they_are_needed_and_not_twice() {
        let none = BTreeMap::new;
        let failed = Attachment { error: Some("no room".to_owned()), ..attachment("n1", false) };
        let foreign = Attachment { name: "by-hand".to_owned(), ..attachment("n1", true) };
        let leaving = Attachment { leaving: true, ..attachment("n1", true) };
        let lines = [
            show(need(true), vec![], &[], true),
            show(need(true), vec![], &[], false),
            show(need(true), vec![attachment("n1", false)], &[], true),
            show(need(true), vec![attachment("n1", true)], &[], true),
            show(need(true), vec![attachment("n2", true)], &[], true),
            show(need(false), vec![attachment("n2", true)], &[], true),
            show(need(true), vec![failed], &[], true),
            show(none(), vec![attachment("n1", true)], &[], true),
            show(none(), vec![attachment("n1", true)], &["d^h"], true),
            show(none(), vec![attachment("n1", true)], &["d^h"], false),
            show(none(), vec![attachment("n2", true)], &[], true),
            show(none(), vec![foreign], &[], true),
            show(none(), vec![leaving], &[], true),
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
        let all = [attachment("a", "n1", "x"), attachment("b", "n2", "y"), attachment("c", "n3", "z")];
        let mut index = Index::default();
        all.iter().for_each(|own| index.change(None, Some(own)));
        let found =
            |index: &Index| index.of("n1", ["x".to_owned(), "y".to_owned()].iter()).into_iter().collect::<String>();
        assert_eq!(found(&index), "ab");
        index.change(Some(&all[0]), Some(&attachment("a", "n3", "z")));
        assert_eq!(found(&index), "b");
        index.change(Some(&all[1]), None);
        assert_eq!(found(&index), "");
        assert_eq!((index.by_node.len(), index.by_volume.len()), (1, 1), "empty index entries are removed");
    }

    #[test]
    fn a_node_that_is_lost_does_not_keep_its_volumes() {
        let state = |ready: &str, taint: &str| {
            let node = json!({"metadata": {"name": "n1"}, "spec": {"taints": [{"key": taint, "effect": "NoExecute"}]},
                "status": {"conditions": [{"type": "Ready", "status": ready}]}});
            Holder::of(&serde_json::from_value(node).expect("a node"))
        };
        let out = "node.kubernetes.io/out-of-service";
        let minutes = |minutes: u64| Duration::from_secs(60 * minutes);
        for (holder, unneeded, detached, again) in [
            (state("True", ""), minutes(60), 0, None),
            (state("True", out), minutes(60), 0, None),
            (state("Unknown", ""), minutes(1), 0, Some(minutes(5))),
            (state("Unknown", ""), minutes(6), 1, None),
            (state("Unknown", out), minutes(0), 1, None),
        ] {
            let attachments = vec![Attachment { unneeded, ..attachment("n1", true) }];
            let in_use = vec!["d^h".to_owned()];
            let plan = plan(&View { node: "n1".to_owned(), attachments, in_use, holder, ..View::default() });
            assert_eq!((plan.detach.len(), plan.again), (detached, again), "{holder:?} {unneeded:?}");
        }
    }
}
