//! Node registration, lease renewal and status reporting.

pub(crate) mod object;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::coordination::v1::{Lease, LeaseSpec};
use corten_api::api::core::v1::{Node, NodeAddress, NodeStatus, ObjectReference};
use corten_api::ip_family::{IpFamily, parse_range};
use corten_api::k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use corten_api::meta::{MicroTime, ObjectMeta};
use corten_api::node_network::{EXTERNAL_IP_ANNOTATION, annotation, internal_ips};
use corten_base::{Backoff, chain};
use corten_client::{Api, Informer, Recorder, reference};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams, PostParams};
use serde_json::json;
use tokio::sync::{Notify, watch};

use crate::checkpoint::Checkpoint;
use crate::config::{Config, OFFLINE_AFTER};
use crate::devices::DeviceCounts;
use crate::disk_monitor::DiskFilling;
use crate::eviction::Pressure;
use crate::machine::Machine;
use crate::ports::PodRange;
use crate::shutdown::NodeShutdown;

/// Lease duration and renewal, as upstream's defaults.
const LEASE_SECONDS: i32 = 40;
const LEASE_RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// An unchanged status is still reported this often, as upstream's default.
const STATUS_REPORT_INTERVAL: Duration = Duration::from_secs(300);
/// Delay between renewing the lease and reporting the status of a node marked Unknown. The control plane may lag, and
/// the two must not overwrite each other in a busy loop.
const UNKNOWN_STATUS_DELAY: Duration = Duration::from_millis(100);
/// How often an unhealthy runtime is checked for recovery.
const RUNTIME_RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before restoring status fields that another writer overwrote, so that two agents with the same node name do
/// not correct each other in a busy loop.
const OVERWRITE_DELAY: Duration = Duration::from_secs(1);
const LEASE_NAMESPACE: &str = "kube-node-lease";
/// The checkpoints of the IPv4 and the IPv6 pod CIDR. Earlier releases read the first.
const POD_CIDR_FILES: [&str; 2] = ["pod-cidr.json", "pod-cidr-ipv6.json"];

/// The parts of the Node object that the agent reacts to.
#[derive(Clone, Debug, PartialEq)]
struct NodeView {
    /// The pod CIDRs; `Err` if one is invalid.
    pod_cidrs: Result<Vec<PodRange>, String>,
    /// The Node was deleted.
    missing: bool,
    /// The control plane missed the node's heartbeats and set its conditions to Unknown.
    marked_unknown: bool,
    /// Extended resources whose allocatable amount does not match their capacity yet.
    extended: BTreeMap<String, Option<Quantity>>,
    /// Another writer overwrote fields that the agent owns.
    overwritten: bool,
}

impl NodeView {
    /// `fixed` holds the status fields that are constant while the agent runs.
    fn from_node(node: &Node, fixed: &NodeStatus, devices: &DeviceCounts) -> Self {
        let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
        let marked_unknown = conditions.into_iter().flatten().any(|condition| condition.status == "Unknown");
        let extended = object::extended_resource_changes(node.status.as_ref(), devices);
        let overwritten = object::is_overwritten(node.status.as_ref(), fixed);
        Self { pod_cidrs: pod_cidrs(node), missing: false, marked_unknown, extended, overwritten }
    }
}

/// Changing inputs of the node status.
pub(crate) struct StatusInputs {
    /// Resource pressure conditions.
    pub(crate) pressure: watch::Receiver<Pressure>,
    pub(crate) disk_filling: watch::Receiver<DiskFilling>,
    pub(crate) devices: watch::Receiver<DeviceCounts>,
}

/// Registers a node and maintains its lease and status.
pub(crate) struct NodeStatusManager {
    config: Arc<Config>,
    machine: Machine,
    recorder: Arc<Recorder>,
    /// This node, from the API server.
    nodes: Informer<Node>,
    inputs: StatusInputs,
    /// Notified when the API server is reachable again.
    reconnected: Notify,
    /// Graceful node shutdown state.
    shutdown: NodeShutdown,
}

impl NodeStatusManager {
    pub(crate) fn new(
        config: Arc<Config>,
        machine: Machine,
        recorder: Arc<Recorder>,
        nodes: Informer<Node>,
        inputs: StatusInputs,
        shutdown: NodeShutdown,
    ) -> Self {
        Self { config, machine, recorder, nodes, inputs, reconnected: Notify::new(), shutdown }
    }

    /// Runs until it is dropped. `ready` becomes true once the API server has accepted the node as Ready.
    pub(crate) async fn run(&self, ready: &watch::Sender<bool>) {
        let report = async {
            self.register().await;
            tokio::join!(self.lease_loop(), self.status_loop(ready));
        };
        tokio::join!(report, self.restore_pod_ranges());
    }

    /// The last known pod CIDRs. Only static pods can start before the API server tells the current ones.
    fn saved_pod_ranges(&self) -> impl Iterator<Item = Checkpoint> {
        let names = POD_CIDR_FILES.into_iter().filter(|_| self.config.manifests.is_some());
        names.map(|name| Checkpoint::new(&self.config.data_dir, name))
    }

    async fn restore_pod_ranges(&self) {
        if tokio::time::timeout(OFFLINE_AFTER, self.nodes.synced()).await.is_ok() {
            return;
        }
        let ranges: Vec<PodRange> = self.saved_pod_ranges().map_while(|file| file.load()).collect();
        if !ranges.is_empty()
            && let Err(error) = self.config.network.set_pod_ranges(ranges).await
        {
            tracing::warn!(%error, "cannot use the saved pod CIDR");
        }
    }

    async fn set_pod_ranges(&self, ranges: Vec<PodRange>) -> Option<String> {
        for (index, file) in self.saved_pod_ranges().enumerate() {
            match ranges.get(index) {
                Some(range) if file.load::<Option<_>>() != Some(*range) => file.save(range),
                None if file.exists() => file.remove(),
                _ => {}
            }
        }
        self.config.network.set_pod_ranges(ranges).await.err().map(|error| error.message)
    }

    fn api(&self) -> Api<Node> {
        Api::all(self.config.client.clone())
    }

    /// Updates the labels and annotations of the Node, or creates it.
    async fn register(&self) {
        let object = object::object(&self.config, &self.machine);
        let (labels, annotations) = (object::labels(&self.config), object::annotations(&self.config));
        let change = json!({"metadata": {"labels": labels, "annotations": annotations}});
        retry("register the node", || async {
            match self.api().patch(&self.config.node_name, &PatchParams::default(), &Patch::Merge(&change)).await {
                Err(kube::Error::Api(status)) if status.code == 404 => {
                    self.api().create(&PostParams::default(), &object).await
                }
                result => result,
            }
        })
        .await;
    }

    /// Renews the node lease (the heartbeat) periodically.
    async fn lease_loop(&self) {
        let views = self.views();
        loop {
            // The lease of a deleted node would have no owner, and never be garbage-collected.
            if !views.borrow().missing && self.renew_lease().await > 0 {
                // The node may have been marked Unknown meanwhile, and the watches take a while to report that.
                self.reconnected.notify_one();
            }
            tokio::time::sleep(LEASE_RENEW_INTERVAL).await;
        }
    }

    /// Renews the lease, retrying until it succeeds. Returns the number of failed attempts.
    async fn renew_lease(&self) -> u32 {
        let api: Api<Lease> = Api::namespaced(self.config.client.clone(), LEASE_NAMESPACE);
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
            let owners = self.nodes.get("", name).map(|node| vec![crate::node_info::owner_reference(&node)]);
            let mut change = json!({"spec": spec});
            if let Some(owners) = &owners {
                change["metadata"] = json!({"ownerReferences": owners});
            }
            match api.patch(name, &PatchParams::default(), &Patch::Merge(change)).await {
                Err(kube::Error::Api(status)) if status.code == 404 => {
                    let metadata = ObjectMeta {
                        name: Some(name.clone()),
                        namespace: Some(LEASE_NAMESPACE.to_owned()),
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
    async fn status_loop(&self, ready: &watch::Sender<bool>) {
        // An empty cache has no pod range. Reporting that would make a restarted node NotReady and close its load
        // balancers.
        self.nodes.synced().await;
        let mut reported_ready = false;
        let (mut views, mut shutdown) = (self.views(), self.shutdown.changes());
        let (mut pressure, mut devices) = (self.inputs.pressure.clone(), self.inputs.devices.clone());
        let mut disk_filling = self.inputs.disk_filling.clone();
        let node = || reference_to(&self.config.node_name);
        self.recorder.normal(&self.config.clock, node(), "Starting", "Starting kubelet.");
        loop {
            let view = views.borrow_and_update().clone();
            pressure.mark_unchanged();
            disk_filling.mark_unchanged();
            devices.mark_unchanged();
            shutdown.mark_unchanged();
            let problem = match view.pod_cidrs.clone() {
                Ok(ranges) if !ranges.is_empty() => self.set_pod_ranges(ranges).await,
                Ok(_) => Some("container runtime network not ready: the node has no pod CIDR yet".to_owned()),
                Err(why) => Some(why),
            };
            let runtime_error = self.config.runtime.check().await.err().map(|error| error.message);
            let runtime_healthy = runtime_error.is_none();
            let problem = runtime_error.or(problem);
            let problem = if self.shutdown.has_begun() { Some("node is shutting down".to_owned()) } else { problem };
            if view.marked_unknown {
                // The node lifecycle controller checks the lease: without a renewal it would mark the node Unknown
                // again.
                self.renew_lease().await;
                tokio::time::sleep(UNKNOWN_STATUS_DELAY).await;
            }
            self.report(problem.as_deref()).await;
            if problem.is_none() && !reported_ready {
                reported_ready = true;
                let message = format!("Node {} status is now: NodeReady", self.config.node_name);
                self.recorder.normal(&self.config.clock, node(), "NodeReady", message);
            }
            ready.send_replace(problem.is_none());
            let node_changed = async {
                while views.changed().await.is_ok() {
                    let next = views.borrow_and_update().clone();
                    // Ignore changes caused by the report itself.
                    let extended = !next.extended.is_empty() && next.extended != view.extended;
                    if next.pod_cidrs != view.pod_cidrs
                        || next.missing
                        || view.missing
                        || next.marked_unknown
                        || extended
                    {
                        return;
                    }
                    if next.overwritten {
                        tokio::time::sleep(OVERWRITE_DELAY).await;
                        if views.borrow().overwritten {
                            return;
                        }
                    }
                }
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = node_changed => {}
                () = self.runtime_changed(runtime_healthy) => {}
                () = self.reconnected.notified() => {}
                Ok(()) = pressure.changed() => {}
                Ok(()) = disk_filling.changed() => {}
                Ok(()) = devices.changed() => {}
                Ok(()) = shutdown.changed() => {}
                () = tokio::time::sleep(STATUS_REPORT_INTERVAL) => {}
            }
        }
    }

    /// Returns when the runtime's health changes. Only an external runtime needs this polling.
    async fn runtime_changed(&self, was_healthy: bool) {
        let pause = if was_healthy { LEASE_RENEW_INTERVAL } else { RUNTIME_RECHECK_INTERVAL };
        loop {
            tokio::time::sleep(pause).await;
            if self.config.runtime.check().await.is_ok() != was_healthy {
                return;
            }
        }
    }

    async fn report(&self, problem: Option<&str>) {
        let change = self.status_patch(problem).await;
        let name = &self.config.node_name;
        retry("update node status", || async {
            match self.api().patch_status(name, &PatchParams::default(), &change).await {
                // The Node was deleted.
                Err(kube::Error::Api(status)) if status.code == 404 && !self.config.recreate_node => {
                    Ok(Node::default())
                }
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
    async fn status_patch(&self, problem: Option<&str>) -> Patch<serde_json::Value> {
        let images = self.config.images.list().await.unwrap_or_default();
        // Bypass the cache: after a disconnect it may lack what others wrote to this Node.
        let before = self.api().get_opt(&self.config.node_name).await.ok().flatten();
        let node = before.clone().map(Arc::new).or_else(|| self.nodes.get("", &self.config.node_name));
        let addresses = node.as_deref().and_then(pod_addresses);
        let had_external_ip = node.as_deref().is_some_and(|node| annotation(node, EXTERNAL_IP_ANNOTATION).is_some());
        let before = before.and_then(|node| node.status);
        let devices = self.inputs.devices.borrow().clone();
        let extended = object::extended_resource_changes(before.as_ref(), &devices);
        let before = before.and_then(|status| status.conditions).unwrap_or_default();
        let state = object::State {
            not_ready: problem,
            images: &images,
            pressure: *self.inputs.pressure.borrow(),
            disk_filling: self.inputs.disk_filling.borrow().clone(),
            now: self.config.clock.now(),
        };
        let mut status = object::status(&self.config, &self.machine, &before, &state);
        if node.as_deref().is_some_and(|node| object::has_cloud_addresses(node, self.config.node_ip)) {
            status.addresses = None;
        }
        let mut change = json!({"status": status});
        if had_external_ip || self.config.external_ip.is_some() {
            change["metadata"] = json!({"annotations": {EXTERNAL_IP_ANNOTATION: self.config.external_ip}});
        }
        if let Some(list) = change.pointer_mut("/status/addresses").and_then(serde_json::Value::as_array_mut) {
            let drops_external_ip = had_external_ip && self.config.external_ip.is_none();
            // Addresses are merged by type, so a list with two of one type must be replaced.
            if self.config.second_ip.is_some() || node.as_deref().is_some_and(|node| internal_ips(node).count() > 1) {
                let is_foreign = |address: &&NodeAddress| {
                    list.iter().all(|own| own["type"] != address.type_)
                        && !(drops_external_ip && address.type_ == "ExternalIP")
                };
                let known = node.iter().filter_map(|node| node.status.as_ref()?.addresses.as_ref()).flatten();
                let foreign: Vec<_> = known.filter(is_foreign).map(|address| json!(address)).collect();
                list.extend(foreign);
                list.push(json!({"$patch": "replace"}));
            } else if drops_external_ip {
                list.push(json!({"type": "ExternalIP", "$patch": "delete"}));
            }
        }
        if let Some(addresses) = addresses.filter(|addresses| *addresses < self.config.node.max_pods) {
            for field in ["capacity", "allocatable"] {
                change["status"][field]["pods"] = json!(addresses.to_string());
            }
        }
        for (name, amount) in extended {
            change["status"]["allocatable"][name] = json!(amount);
        }
        for (name, (capacity, healthy)) in devices {
            change["status"]["capacity"][&name] = json!(capacity.to_string());
            change["status"]["allocatable"][name] = json!(healthy.to_string());
        }
        Patch::Strategic(change)
    }

    /// Watches the Node object.
    fn views(&self) -> watch::Receiver<NodeView> {
        let unknown = NodeView {
            pod_cidrs: Ok(Vec::new()),
            missing: false,
            marked_unknown: false,
            extended: BTreeMap::new(),
            overwritten: false,
        };
        let (sender, receiver) = watch::channel(unknown);
        let fixed = object::fixed_status(&self.config, &self.machine);
        let (name, devices) = (self.config.node_name.clone(), self.inputs.devices.clone());
        self.nodes.on_change(move |before, after| {
            let view = |node: &Node| NodeView::from_node(node, &fixed, &devices.borrow());
            let view_of = |node: Option<&Node>| node.filter(|node| node.name_any() == name).map(view);
            let view = match (view_of(before), view_of(after)) {
                (_, Some(view)) => view,
                (Some(before), None) => NodeView { missing: true, ..before },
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

/// Returns the number of pods that the node's pod CIDR has addresses for, once it has one.
pub(crate) fn pod_addresses(node: &Node) -> Option<u32> {
    pod_cidrs(node).ok()?.first().map(|(_, prefix_length)| corten_node_settings::pod_addresses(*prefix_length))
}

/// Returns the IPv4 pod CIDR, and then the IPv6 one if the node has it.
fn pod_cidrs(node: &Node) -> Result<Vec<PodRange>, String> {
    let Some(spec) = &node.spec else { return Ok(Vec::new()) };
    let Some(text) = spec.pod_cidr.as_deref().filter(|text| !text.is_empty()) else { return Ok(Vec::new()) };
    let first = IpFamily::V4
        .find_range(parse_range(text))
        .ok_or_else(|| format!("the node's podCIDR {text:?} is not an IPv4 CIDR such as 10.42.0.0/24"))?;
    let second = IpFamily::V6.find_range(spec.pod_cidrs.iter().flatten().filter_map(|text| parse_range(text)));
    Ok([first].into_iter().chain(second).collect())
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
