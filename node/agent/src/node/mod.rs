//! Node registration, lease renewal and status reporting.

pub(crate) mod machine;
pub(crate) mod object;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::coordination::v1::{Lease, LeaseSpec};
use corten_api::api::core::v1::{Node, NodeStatus, ObjectReference};
use corten_api::k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use corten_api::meta::{MicroTime, ObjectMeta, OwnerReference};
use corten_base::{Backoff, chain};
use corten_client::{Api, Informer, Recorder, reference};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::json;
use tokio::sync::{Notify, watch};

use crate::config::Config;
use crate::devices::Amounts;
use crate::pressure::Pressure;
use crate::shutdown::Ending;
use machine::Machine;

/// Lease duration and renewal, as upstream's defaults.
const LEASE_SECONDS: i32 = 40;
const RENEWAL: Duration = Duration::from_secs(10);
/// An unchanged status is still reported this often, as upstream's default.
const REPORT: Duration = Duration::from_secs(300);
/// Delay between renewing the lease and reporting the status of a node marked Unknown. The control plane may lag, and
/// the two must not overwrite each other in a busy loop.
const PATIENCE: Duration = Duration::from_millis(100);
/// How often an unhealthy runtime is checked for recovery.
const RECOVERY: Duration = Duration::from_secs(1);
/// Delay before restoring status fields that another writer overwrote, so that two agents with the same node name do
/// not correct each other in a busy loop.
const TOLERANCE: Duration = Duration::from_secs(1);
const LEASES: &str = "kube-node-lease";

/// The parts of the Node object that the agent reacts to.
#[derive(Clone, Debug, PartialEq)]
struct View {
    /// The pod CIDR; `Err` if it is invalid.
    range: Result<Option<(std::net::Ipv4Addr, u8)>, String>,
    /// The Node was deleted.
    missing: bool,
    /// The control plane missed the node's heartbeats and set its conditions to Unknown.
    doubted: bool,
    /// Extended resources whose allocatable amount does not match their capacity yet.
    extended: BTreeMap<String, Option<Quantity>>,
    /// Another writer overwrote fields that the agent owns.
    overwritten: bool,
}

impl View {
    /// `fixed` holds the status fields that are constant while the agent runs.
    fn of(node: &Node, fixed: &NodeStatus, devices: &Amounts) -> Self {
        let text = node.spec.as_ref().and_then(|spec| spec.pod_cidr.clone()).filter(|text| !text.is_empty());
        let range = text.map(|text| parse_range(&text)).transpose();
        let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
        let doubted = conditions.into_iter().flatten().any(|condition| condition.status == "Unknown");
        let extended = object::extended(node.status.as_ref(), devices);
        let overwritten = object::is_overwritten(node.status.as_ref(), fixed);
        Self { range, missing: false, doubted, extended, overwritten }
    }
}

/// Changing inputs of the node status.
pub(crate) struct Changes {
    /// Resource pressure conditions.
    pub(crate) pressure: watch::Receiver<Pressure>,
    pub(crate) devices: watch::Receiver<Amounts>,
}

/// Registers a node and maintains its lease and status.
pub(crate) struct Keeper {
    config: Arc<Config>,
    machine: Machine,
    recorder: Arc<Recorder>,
    /// This node, from the API server.
    nodes: Informer<Node>,
    changes: Changes,
    /// Notified when the API server is reachable again.
    returned: Notify,
    /// Graceful node shutdown state.
    ending: Ending,
}

impl Keeper {
    pub(crate) fn new(
        config: Arc<Config>,
        machine: Machine,
        recorder: Arc<Recorder>,
        nodes: Informer<Node>,
        changes: Changes,
        ending: Ending,
    ) -> Self {
        Self { config, machine, recorder, nodes, changes, returned: Notify::new(), ending }
    }

    /// Runs until it is dropped. `ready` becomes true once the API server has accepted the node as Ready.
    pub(crate) async fn run(&self, ready: &watch::Sender<bool>) {
        self.register().await;
        tokio::join!(self.keep_lease(), self.keep_status(ready));
    }

    fn api(&self) -> Api<Node> {
        Api::all(self.config.client.clone())
    }

    /// Creates the Node, or updates the labels and annotations of an existing one.
    async fn register(&self) {
        let object = object::object(&self.config, &self.machine);
        retry("register the node", || async {
            match self.api().create(&PostParams::default(), &object).await {
                Err(kube::Error::Api(status)) if status.reason == "AlreadyExists" => {
                    let (labels, annotations) = (object::labels(&self.config), object::annotations(&self.config));
                    let change = json!({"metadata": {"labels": labels, "annotations": annotations}});
                    self.api().patch(&self.config.node_name, &PatchParams::default(), &Patch::Merge(&change)).await
                }
                result => result,
            }
        })
        .await;
    }

    /// Renews the node lease (the heartbeat) periodically.
    async fn keep_lease(&self) {
        loop {
            if self.renew_lease().await > 0 {
                // The node may have been marked Unknown meanwhile, and the watches take a while to report that.
                self.returned.notify_one();
            }
            tokio::time::sleep(RENEWAL).await;
        }
    }

    /// Renews the lease, retrying until it succeeds. Returns the number of failed attempts.
    async fn renew_lease(&self) -> u32 {
        let api: Api<Lease> = Api::namespaced(self.config.client.clone(), LEASES);
        let name = &self.config.node_name;
        retry("renew the node's lease", || async {
            let spec = LeaseSpec {
                holder_identity: Some(name.clone()),
                lease_duration_seconds: Some(LEASE_SECONDS),
                // Use the time of this attempt, not of the first.
                renew_time: Some(MicroTime(self.config.clock.now())),
                ..LeaseSpec::default()
            };
            // A recreated Node has a new UID, and the lease is garbage-collected with its owner.
            let owners = self.nodes.get("", name).map(|node| vec![owner(&node)]);
            let mut change = json!({"spec": spec});
            if let Some(owners) = &owners {
                change["metadata"] = json!({"ownerReferences": owners});
            }
            match api.patch(name, &PatchParams::default(), &Patch::Merge(change)).await {
                Err(kube::Error::Api(status)) if status.code == 404 => {
                    let metadata = ObjectMeta {
                        name: Some(name.clone()),
                        namespace: Some(LEASES.to_owned()),
                        owner_references: owners,
                        ..ObjectMeta::default()
                    };
                    api.create(&PostParams::default(), &Lease { metadata, spec: Some(spec) }).await
                }
                result => result,
            }
        })
        .await
    }

    /// Reports the node status when it changes, and every few minutes.
    async fn keep_status(&self, ready: &watch::Sender<bool>) {
        // An empty cache has no pod range. Reporting that would make a restarted node NotReady and close its load balancers.
        self.nodes.synced().await;
        let mut said = false;
        let (mut views, mut ending) = (self.views(), self.ending.changes());
        let (mut pressure, mut devices) = (self.changes.pressure.clone(), self.changes.devices.clone());
        let node = || reference_to(&self.config.node_name);
        self.recorder.normal(&self.config.clock, node(), "Starting", "Starting kubelet.");
        loop {
            let view = views.borrow_and_update().clone();
            pressure.mark_unchanged();
            devices.mark_unchanged();
            ending.mark_unchanged();
            let problem = match view.range.clone() {
                Ok(Some(range)) => self.config.network.set_pod_range(range).await.err().map(|error| error.message),
                Ok(None) => {
                    Some("container runtime network not ready: the node has no pod CIDR yet".to_owned())
                }
                Err(why) => Some(why),
            };
            let trouble = self.config.runtime.check().await.err().map(|error| error.message);
            let runs = trouble.is_none();
            let problem = trouble.or(problem);
            let problem = if self.ending.has_begun() { Some("node is shutting down".to_owned()) } else { problem };
            if view.doubted {
                // The node lifecycle controller checks the lease: without a renewal it would mark the node Unknown
                // again.
                self.renew_lease().await;
                tokio::time::sleep(PATIENCE).await;
            }
            self.report(problem.as_deref()).await;
            if problem.is_none() && !said {
                said = true;
                let message = format!("Node {} status is now: NodeReady", self.config.node_name);
                self.recorder.normal(&self.config.clock, node(), "NodeReady", message);
            }
            ready.send_replace(problem.is_none());
            let news = async {
                while views.changed().await.is_ok() {
                    let next = views.borrow_and_update().clone();
                    // Ignore changes caused by the report itself.
                    let extended = !next.extended.is_empty() && next.extended != view.extended;
                    if next.range != view.range || next.missing || next.doubted || extended {
                        return;
                    }
                    if next.overwritten {
                        tokio::time::sleep(TOLERANCE).await;
                        if views.borrow().overwritten {
                            return;
                        }
                    }
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = news => {}
                () = self.runtime_changed(runs) => {}
                () = self.returned.notified() => {}
                Ok(()) = pressure.changed() => {}
                Ok(()) = devices.changed() => {}
                Ok(()) = ending.changed() => {}
                () = tokio::time::sleep(REPORT) => {}
            }
        }
    }

    /// Returns when the runtime's health changes. Only an external runtime needs this polling.
    async fn runtime_changed(&self, runs: bool) {
        let pause = if runs { RENEWAL } else { RECOVERY };
        loop {
            tokio::time::sleep(pause).await;
            if self.config.runtime.check().await.is_ok() != runs {
                return;
            }
        }
    }

    async fn report(&self, problem: Option<&str>) {
        let change = self.status(problem).await;
        let name = &self.config.node_name;
        retry("update node status", || async {
            match self.api().patch_status(name, &PatchParams::default(), &change).await {
                // The Node was deleted: recreate it, as a restarted kubelet would.
                Err(kube::Error::Api(status)) if status.code == 404 => {
                    let object = object::object(&self.config, &self.machine);
                    self.api().create(&PostParams::default(), &object).await?;
                    self.api().patch_status(name, &PatchParams::default(), &change).await
                }
                result => result,
            }
        })
        .await;
    }

    /// Builds the status patch.
    async fn status(&self, problem: Option<&str>) -> Patch<serde_json::Value> {
        let images = self.config.images.list().await.unwrap_or_default();
        // Bypass the cache: after a disconnect it may lack what others wrote to this Node.
        let before = self.api().get_opt(&self.config.node_name).await.ok().flatten();
        let before = before.and_then(|node| node.status);
        let devices = self.changes.devices.borrow().clone();
        let extended = object::extended(before.as_ref(), &devices);
        let before = before.and_then(|status| status.conditions).unwrap_or_default();
        let state = object::State {
            not_ready: problem,
            images: &images,
            pressure: *self.changes.pressure.borrow(),
            now: self.config.clock.now(),
        };
        let mut change = json!({"status": object::status(&self.config, &self.machine, &before, &state)});
        for (name, amount) in extended {
            change["status"]["allocatable"][name] = json!(amount);
        }
        for (name, (all, well)) in devices {
            change["status"]["capacity"][&name] = json!(all.to_string());
            change["status"]["allocatable"][name] = json!(well.to_string());
        }
        Patch::Strategic(change)
    }

    /// Watches the Node object.
    fn views(&self) -> watch::Receiver<View> {
        let unknown =
            View { range: Ok(None), missing: false, doubted: false, extended: BTreeMap::new(), overwritten: false };
        let (sender, receiver) = watch::channel(unknown);
        let fixed = object::fixed(&self.config, &self.machine);
        let (name, devices) = (self.config.node_name.clone(), self.changes.devices.clone());
        self.nodes.on_change(move |before, after| {
            let view = |node: &Node| View::of(node, &fixed, &devices.borrow());
            let own = |node: Option<&Node>| node.filter(|node| node.name_any() == name).map(view);
            let view = match (own(before), own(after)) {
                (_, Some(view)) => view,
                (Some(before), None) => View { missing: true, ..before },
                (None, None) => return,
            };
            sender.send_if_modified(|old| std::mem::replace(old, view.clone()) != view);
        });
        receiver
    }
}

/// Returns the node reference for events. As with the kubelet, the UID is the node name.
pub(crate) fn reference_to(name: &str) -> ObjectReference {
    let metadata = ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() };
    ObjectReference { uid: Some(name.to_owned()), ..reference(&Node { metadata, ..Node::default() }) }
}

fn parse_range(text: &str) -> Result<(std::net::Ipv4Addr, u8), String> {
    let parts = text.split_once('/').and_then(|(address, length)| Some((address.parse().ok()?, length.parse().ok()?)));
    parts.ok_or_else(|| format!("the node's podCIDR {text:?} is not an IPv4 CIDR such as 10.42.0.0/24"))
}

fn owner(node: &Node) -> OwnerReference {
    OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Node".to_owned(),
        name: node.name_any(),
        uid: node.uid().unwrap_or_default(),
        ..OwnerReference::default()
    }
}

/// Retries with backoff until success. Returns the number of failures.
async fn retry<T, F, R>(what: &str, mut attempt: F) -> u32
where
    F: FnMut() -> R,
    R: Future<Output = Result<T, kube::Error>>,
{
    let mut failures = 0;
    let mut backoff = Backoff::new(Duration::from_millis(50), 2, Duration::from_secs(7));
    loop {
        match attempt().await {
            Ok(_) => return failures,
            Err(error) => {
                failures += 1;
                let delay = backoff.next_delay();
                tracing::warn!(error = chain(&error), ?delay, "cannot {what}");
                tokio::time::sleep(delay).await;
            }
        }
    }
}
