//! Service load balancer: gives LoadBalancer Services the addresses of nodes (`plan`) or an address from a pool
//! (`pool`), so that they are reachable without a cloud provider.
//!
//! Behaviour: controllers/service of k8s.io/cloud-provider v1.36. Without a pool, clients connect directly to nodes, so
//! a node must be Ready and each of its ports can be used only once. Invariant: a Service never gets a port that the
//! node itself, a pod or an older Service uses at that address.

mod disabled;
mod plan;
mod pool;
mod restrictions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use corten_api::api::core::v1::{LoadBalancerIngress, LoadBalancerStatus, Node, Pod, Service, ServiceStatus};
use corten_api::api::discovery::v1::{EndpointConditions, EndpointSlice};
use corten_api::ip_family::IpFamily;
use corten_api::meta::{Condition, Time};
use corten_api::selector::Labels;
use corten_api::well_known::{POOL_ADDRESS_CONDITION as POOL_ADDRESS, ingress_ports};
use corten_base::Timestamp;
use corten_client::{Informer, Key, Next};
use kube::ResourceExt;
use kube::api::Patch;
use parking_lot::Mutex;
use serde_json::json;

pub(crate) use self::disabled::run_disabled;
use self::plan::{
    Outcome, Plan, PodPorts, View, ingress_ips, is_load_balancer, is_local, needs_load_balancer, node_targets, plan,
    pod_ports,
};
use crate::context::{Context, Error};
use crate::managed_slices::SERVICE_NAME;
use crate::statuses;

const FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
/// Condition that explains why a Service has no address. Events say the same, but they expire.
const PENDING: &str = "corten.dev/LoadBalancerPending";
/// Condition of a Service that has addresses although it asks for a restriction that they lack.
const UNENFORCED: &str = "corten.dev/RestrictionNotEnforced";
/// The API server's Service.
const API_SERVICE: (&str, &str) = ("default", "kubernetes");

/// Informers and indexes of this controller.
#[derive(Clone)]
struct Caches {
    services: Informer<Service>,
    nodes: Informer<Node>,
    slices: Informer<EndpointSlice>,
    /// Host ports by pod; few pods have any.
    pod_ports: Arc<Mutex<PodPorts>>,
    warnings: Arc<Mutex<Warnings>>,
    /// The value of [`View::exempt`] in the last reconcile; `None` before the first.
    exempt: Arc<Mutex<Option<BTreeSet<String>>>>,
}

pub(crate) async fn run(cx: Context) {
    let informers = &cx.informers;
    let (services, nodes, slices) = (informers.get(), informers.get(), informers.get());
    let (caches, pods) = (
        Caches { services, nodes, slices, pod_ports: Arc::default(), warnings: Arc::default(), exempt: Arc::default() },
        informers.get::<Pod>(),
    );
    caches.add_event_handlers(&cx, &pods);
    tokio::join!(caches.services.synced(), caches.nodes.synced(), caches.slices.synced(), pods.synced());
    // Services compete for ports, so one key covers them all.
    cx.run_workers(1, move |cx, _| sync(cx, caches.clone())).await;
}

impl Caches {
    /// Enqueues a reconcile whenever something that affects the addresses changes.
    fn add_event_handlers(&self, cx: &Context, pods: &Informer<Pod>) {
        let queue = cx.queue.clone();
        self.services.on_change(move |old, new| {
            if [old, new].into_iter().flatten().any(is_relevant) {
                queue.add(Key::default());
            }
        });
        let queue = cx.queue.clone();
        self.nodes.on_change(move |old, new| {
            let [before, after] = [old, new].map(|node| node.into_iter().flat_map(pool::node_addresses));
            let [old_targets, new_targets] = [old, new].map(|node| node.into_iter().flat_map(node_targets));
            let [old_ports, new_ports] = [old, new].map(|node| node.into_iter().flat_map(ingress_ports));
            if old_targets.ne(new_targets) || before.ne(after) || old_ports.ne(new_ports) {
                queue.add(Key::default());
            }
        });
        let (queue, services) = (cx.queue.clone(), self.services.clone());
        self.slices.on_change(move |old, new| {
            let matters = |slice: &EndpointSlice| {
                let service = service_of(slice);
                service == Key::new(API_SERVICE.0, API_SERVICE.1)
                    || services.by_key(&service).is_some_and(|cached| is_local(&cached))
            };
            if old.map(ready_nodes) != new.map(ready_nodes) && new.or(old).is_some_and(matters) {
                queue.add(Key::default());
            }
        });
        let (queue, index) = (cx.queue.clone(), Arc::clone(&self.pod_ports));
        pods.on_change(move |old, new| {
            let (before, after) = (old.map(pod_ports).unwrap_or_default(), new.map(pod_ports).unwrap_or_default());
            if before == after {
                return;
            }
            if let Some(pod) = new.or(old) {
                let mut index = index.lock();
                index.insert(Key::from_object(pod), after);
                index.retain(|_, ports| !ports.is_empty());
            }
            queue.add(Key::default());
        });
    }

    fn view(&self, config: &crate::Config) -> View {
        let services = self.services.find(is_relevant);
        let slices = |service: &Key| {
            let label = BTreeMap::from([(SERVICE_NAME.to_owned(), service.name.clone())]);
            self.slices.labelled(&service.namespace, &Labels::from_map(&label))
        };
        let local_services = services.iter().filter(|service| needs_load_balancer(service) && is_local(service));
        let backends = local_services.map(|service| {
            let key = Key::from_object(&**service);
            let nodes = slices(&key).iter().flat_map(|slice| ready_nodes(slice)).collect();
            (key, nodes)
        });
        let api = slices(&Key::new(API_SERVICE.0, API_SERVICE.1));
        let mut view = View {
            exempt: BTreeSet::new(),
            backends: backends.collect(),
            nodes: self.nodes.list(),
            pod_ports: self.pod_ports.lock().clone(),
            api_ports: api.iter().flat_map(|slice| slice.ports.iter().flatten()).filter_map(|port| port.port).collect(),
            overlay_port: config.overlay_port,
            peer_port: config.peer_port,
            services,
        };
        // An upgrade does not withdraw the addresses that an earlier release has assigned. A restriction that is added
        // to a Service while this controller runs does.
        let (mut exempt, exposed) = (self.exempt.lock(), restrictions::exposed(&view));
        view.exempt = exempt.as_ref().map(|before| before & &exposed).unwrap_or(exposed);
        *exempt = Some(view.exempt.clone());
        view
    }
}

/// Whether a Service affects port assignment or has the finalizer.
fn is_relevant(service: &Service) -> bool {
    let has_ports = service.spec.as_ref().is_some_and(|spec| {
        let node_ports = spec.ports.iter().flatten().any(|port| port.node_port.is_some());
        is_load_balancer(spec) || node_ports || spec.external_ips.as_ref().is_some_and(|ips| !ips.is_empty())
    });
    has_ports || has_finalizer(service) || has_condition(service, POOL_ADDRESS)
}

fn has_condition(service: &Service, name: &str) -> bool {
    let mut conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == name)
}

/// Returns a status without the conditions in which this controller reports problems.
fn without_problems(status: &ServiceStatus) -> ServiceStatus {
    let mut status = status.clone();
    status.conditions.iter_mut().for_each(|all| all.retain(|it| ![PENDING, UNENFORCED].contains(&&*it.type_)));
    status.conditions.take_if(|all| all.is_empty());
    status
}

fn has_finalizer(service: &Service) -> bool {
    service.finalizers().iter().any(|finalizer| finalizer == FINALIZER)
}

fn service_of(slice: &EndpointSlice) -> Key {
    let name = slice.labels().get(SERVICE_NAME).cloned().unwrap_or_default();
    Key::new(slice.namespace().unwrap_or_default(), name)
}

fn ready_nodes(slice: &EndpointSlice) -> BTreeSet<String> {
    let endpoints = slice.endpoints.iter().flatten();
    let is_ready = |conditions: &EndpointConditions| conditions.ready != Some(false);
    let ready = endpoints.filter(|endpoint| endpoint.conditions.as_ref().is_none_or(is_ready));
    ready.filter_map(|endpoint| endpoint.node_name.clone()).collect()
}

/// Next action for a Service.
#[derive(Debug, PartialEq)]
enum Step {
    /// Add the finalizer, which stays until the addresses are withdrawn.
    AddFinalizer,
    /// Update the status.
    SetStatus(ServiceStatus),
    /// Remove this controller's conditions, and leave the rest of the status to another.
    HandOver,
    /// Remove the finalizer.
    RemoveFinalizer,
}

/// Returns the next step. `outcome` is `None` if the Service does not, or no longer, need this load balancer.
fn step(service: &Service, outcome: Option<&Outcome>, has_pool: bool, now: Timestamp) -> Option<Step> {
    let (is_protected, is_terminating) = (has_finalizer(service), service.metadata.deletion_timestamp.is_some());
    if outcome.is_some() && !is_protected {
        return Some(Step::AddFinalizer);
    }
    // Even if a user removed the finalizer or set a class: the Service could reclaim an address left in its status.
    if outcome.is_none() && has_condition(service, POOL_ADDRESS) {
        return Some(Step::SetStatus(status(service, None, has_pool, now)));
    }
    // A Service of another class belongs to that controller, which may use the same finalizer.
    let is_balanced = service.spec.as_ref().is_some_and(is_load_balancer);
    if !is_protected || (outcome.is_none() && is_balanced && !is_terminating) {
        return [PENDING, UNENFORCED].iter().any(|name| has_condition(service, name)).then_some(Step::HandOver);
    }
    let status = status(service, outcome, has_pool, now);
    if service.status.as_ref() != Some(&status) {
        return Some(Step::SetStatus(status));
    }
    outcome.is_none().then_some(Step::RemoveFinalizer)
}

fn status(service: &Service, outcome: Option<&Outcome>, has_pool: bool, now: Timestamp) -> ServiceStatus {
    let is_pooled = |ip: &str| has_pool && IpFamily::of_text(ip) == IpFamily::V4;
    let to_ingress = |ip: &String| LoadBalancerIngress {
        ip: Some(ip.clone()),
        ip_mode: Some("VIP".to_owned()),
        ports: Some(plan::port_statuses(service)).filter(|ports| !is_pooled(ip) && !ports.is_empty()),
        ..LoadBalancerIngress::default()
    };
    let addresses = outcome.and_then(|outcome| outcome.as_ref().ok());
    let ingress = addresses.map(|addresses| addresses.iter().map(to_ingress).collect());
    let desired = match outcome {
        Some(Err(refusal)) => Some((PENDING, refusal.reason, refusal.message.clone())),
        Some(Ok(addresses)) => {
            addresses.iter().find(|ip| is_pooled(ip)).map(|ip| (POOL_ADDRESS, "Assigned", ip.clone()))
        }
        None => None,
    };
    let unenforced = addresses.and_then(|_| restrictions::unenforced(service));
    let desired = desired.into_iter().chain(unenforced.map(|why| (UNENFORCED, "UnsupportedAnnotation", why)));
    let before = service.status.clone().and_then(|status| status.conditions).unwrap_or_default();
    let (ours, mut conditions): (Vec<_>, Vec<_>) =
        before.into_iter().partition(|condition| [PENDING, POOL_ADDRESS, UNENFORCED].contains(&&*condition.type_));
    conditions.extend(desired.map(|(type_, reason, message)| {
        let is_same = |old: &Condition| {
            old.type_ == type_ && old.status == "True" && old.reason == reason && old.message == message
        };
        ours.iter().find(|old| is_same(old)).cloned().unwrap_or_else(|| Condition {
            type_: type_.to_owned(),
            status: "True".to_owned(),
            reason: reason.to_owned(),
            message,
            observed_generation: None,
            last_transition_time: Time(now),
        })
    }));
    ServiceStatus {
        load_balancer: Some(LoadBalancerStatus { ingress }),
        conditions: (!conditions.is_empty()).then_some(conditions),
    }
}

async fn sync(cx: Context, caches: Caches) -> Result<Next, Error> {
    let view = caches.view(&cx.config);
    let ranges = &cx.config.load_balancer_pool;
    let pooled = if ranges.is_empty() { BTreeMap::new() } else { pool::plan(&view, ranges) };
    let Plan { outcomes, omissions } = plan(&view, &pooled);
    warn(&cx, &view, omissions, &mut caches.warnings.lock());
    let mut failed = None;
    for service in &view.services {
        let outcome = outcomes.get(&Key::from_object(&**service));
        // A failed update must not block the other Services.
        if let Err(error) = advance(&cx, service, outcome).await {
            failed = Some(error);
        }
    }
    // Each write triggers another reconcile, which takes the next step.
    failed.map_or(Ok(Next::Wait), Err)
}

/// The messages that have an event, by Service and reason.
type Warnings = BTreeMap<(Key, &'static str), String>;

/// Records an event for each omitted family, conflict of an external IP and unenforced restriction that was not
/// `reported` last time.
fn warn<'a>(cx: &Context, view: &'a View, omissions: Vec<(&'a Service, String)>, reported: &mut Warnings) {
    let known = std::mem::take(reported);
    let pods = cx.config.cluster_cidrs.iter().map(|cluster| cluster.cidr);
    let ranges: Vec<_> = pods.chain(cx.config.service_cidrs.iter().copied()).collect();
    let conflicts = plan::external_ip_conflicts(view, &ranges).into_iter().map(|it| ("ExternalIPConflict", it));
    let omissions = omissions.into_iter().map(|it| ("IPFamilyUnavailable", it));
    let exempt =
        view.services.iter().filter(|it| it.metadata.uid.as_ref().is_some_and(|uid| view.exempt.contains(uid)));
    let exempt = exempt.filter_map(|it| Some(("RestrictionNotEnforced", (&**it, restrictions::unenforced(it)?))));
    for (reason, (service, why)) in conflicts.chain(omissions).chain(exempt) {
        let key = (Key::from_object(service), reason);
        if known.get(&key) != Some(&why) {
            cx.warning(service, reason, &*why);
        }
        reported.insert(key, why);
    }
}

async fn advance(cx: &Context, service: &Service, outcome: Option<&Outcome>) -> Result<(), Error> {
    let has_pool = !cx.config.load_balancer_pool.is_empty();
    let Some(step) = step(service, outcome, has_pool, cx.config.clock.now()) else { return Ok(()) };
    let record_event = |reason, message: &str| cx.normal(service, reason, message);
    match step {
        Step::AddFinalizer => {
            let finalizers = service.finalizers().iter().map(String::as_str).chain([FINALIZER]).collect();
            if set_finalizers(cx, service, finalizers).await? {
                record_event("EnsuringLoadBalancer", "Ensuring load balancer");
            }
        }
        Step::SetStatus(status) => {
            let before = service.status.clone().unwrap_or_default();
            if statuses::update(cx, service, &before, &status).await?.is_none() {
                return Ok(());
            }
            match outcome {
                None => {}
                Some(Err(why)) => cx.warning(service, why.reason, &*why.message),
                Some(Ok(_)) if ingress_ips(service).next().is_some() => {
                    record_event("UpdatedLoadBalancer", "Updated load balancer with new hosts");
                }
                Some(Ok(_)) => record_event("EnsuredLoadBalancer", "Ensured load balancer"),
            }
        }
        Step::HandOver => {
            let before = service.status.clone().unwrap_or_default();
            statuses::update(cx, service, &before, &without_problems(&before)).await?;
        }
        Step::RemoveFinalizer => {
            record_event("DeletingLoadBalancer", "Deleting load balancer");
            let others =
                service.finalizers().iter().map(String::as_str).filter(|finalizer| *finalizer != FINALIZER).collect();
            set_finalizers(cx, service, others).await?;
            record_event("DeletedLoadBalancer", "Deleted load balancer");
        }
    }
    Ok(())
}

/// Returns whether the write was made.
async fn set_finalizers(cx: &Context, service: &Service, finalizers: Vec<&str>) -> Result<bool, Error> {
    let metadata =
        json!({"uid": service.uid(), "resourceVersion": service.resource_version(), "finalizers": finalizers});
    Ok(cx.patch(service, Patch::Merge(json!({ "metadata": metadata }))).await?.is_some())
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// Returns the steps taken for a Service until it converges.
    fn steps(mut service: Value, outcome: Option<&Outcome>) -> Vec<&'static str> {
        let mut taken = Vec::new();
        while taken.len() < 9 {
            let object: Service = serde_json::from_value(service.clone()).expect("a service");
            match step(&object, outcome, false, Timestamp::UNIX_EPOCH) {
                None => break,
                Some(Step::AddFinalizer) => {
                    service["metadata"]["finalizers"] = json!([FINALIZER]);
                    taken.push("hold");
                }
                Some(Step::SetStatus(status)) => {
                    let refused = status.conditions.iter().flatten().any(|condition| condition.type_ == PENDING);
                    let given = status.load_balancer.as_ref().is_some_and(|balancer| balancer.ingress.is_some());
                    service["status"] = json!(status);
                    taken.push(match (given, refused) {
                        (true, false) => "give",
                        (false, true) => "refuse",
                        (false, false) => "take back",
                        (true, true) => "both",
                    });
                }
                Some(Step::HandOver) => {
                    service["status"] = json!(object.status.as_ref().map(without_problems));
                    taken.push("hand over");
                }
                Some(Step::RemoveFinalizer) => {
                    service["metadata"]["finalizers"] = json!([]);
                    taken.push("release");
                }
            }
        }
        taken
    }

    #[test]
    fn only_a_pool_address_has_the_condition_that_nodes_announce() {
        let given: Outcome = Ok(vec!["192.0.2.240".to_owned()]);
        let refused: Outcome = Err(plan::PendingReason { reason: "No", message: "why".to_owned() });
        let mut service = Service::default();
        for (outcome, has_pool, expected) in [
            (Some(&refused), true, &[(PENDING, "why")][..]),
            (Some(&given), true, &[(POOL_ADDRESS, "192.0.2.240")]),
            (Some(&given), false, &[]),
            (Some(&given), true, &[(POOL_ADDRESS, "192.0.2.240")]),
            (None, true, &[]),
        ] {
            let new = status(&service, outcome, has_pool, Timestamp::UNIX_EPOCH);
            let conditions = new.conditions.iter().flatten().map(|condition| (&*condition.type_, &*condition.message));
            assert_eq!(conditions.collect::<Vec<_>>(), expected);
            service.status = Some(new.clone());
            assert_eq!(status(&service, outcome, has_pool, Timestamp::MAX), new, "a second reconcile writes nothing");
        }
    }

    #[test]
    fn a_pool_address_is_withdrawn_without_the_finalizer() {
        let given: Outcome = Ok(vec!["192.0.2.240".to_owned()]);
        let status = status(&Service::default(), Some(&given), true, Timestamp::UNIX_EPOCH);
        for spec in [json!({"type": "ClusterIP"}), json!({"type": "LoadBalancer", "loadBalancerClass": "a/b"})] {
            assert_eq!(steps(json!({"metadata": {}, "spec": spec, "status": status}), None), ["take back"]);
        }
    }

    #[test]
    fn service_keeps_its_finalizer_while_it_has_addresses() {
        let given: Outcome = Ok(vec!["10.0.0.1".to_owned()]);
        let other: Outcome = Ok(vec!["10.0.0.2".to_owned()]);
        let refused: Outcome = Err(plan::PendingReason { reason: "No", message: "why".to_owned() });
        let service = |spec: Value, meta: Value, address: Option<&str>| {
            let ingress = address.map(|ip| json!([{"ip": ip, "ipMode": "VIP"}]));
            json!({"metadata": meta, "spec": spec, "status": {"loadBalancer": {"ingress": ingress}}})
        };
        let (balanced, plain) = (json!({"type": "LoadBalancer"}), json!({"type": "ClusterIP"}));
        let foreign = json!({"type": "LoadBalancer", "loadBalancerClass": "a/b"});
        let (free, held) = (json!({}), json!({"finalizers": [FINALIZER]}));
        let terminating = json!({"finalizers": [FINALIZER], "deletionTimestamp": "2026-01-01T00:00:00Z"});
        let old = Some("10.0.0.1");
        for (spec, meta, address, outcome, expected) in [
            (&balanced, &free, None, Some(&given), &["hold", "give"][..]),
            (&balanced, &free, None, Some(&refused), &["hold", "refuse"]),
            (&balanced, &held, old, Some(&given), &[]),
            (&balanced, &held, old, Some(&other), &["give"]),
            (&balanced, &held, old, Some(&refused), &["refuse"]),
            (&balanced, &terminating, old, None, &["take back", "release"]),
            (&plain, &held, old, None, &["take back", "release"]),
            (&plain, &free, None, None, &[]),
            (&foreign, &held, old, None, &[]),
        ] {
            assert_eq!(
                steps(service(spec.clone(), meta.clone(), address), outcome),
                expected,
                "{spec} {meta} {outcome:?}"
            );
        }
    }
}
