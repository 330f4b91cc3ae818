//! Service load balancer: gives LoadBalancer Services the addresses of nodes, so that they are reachable without a
//! cloud provider.
//!
//! Behaviour: controllers/service of k8s.io/cloud-provider v1.36. Clients connect directly to nodes, so a node must be
//! Ready and each of its ports can be used only once. Invariant: a Service never gets a port that the node itself, a
//! pod or an older Service uses at that address.

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use corten_api::api::core::v1::{LoadBalancerIngress, LoadBalancerStatus, Node, Pod, Service, ServiceStatus};
use corten_api::api::discovery::v1::{EndpointConditions, EndpointSlice};
use corten_api::meta::{Condition, Time};
use corten_base::Timestamp;
use corten_client::{Api, Informer, Key, Next, Writes, reference};
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use self::plan::{Outcome, PodPorts, View, given, is_balanced, is_local, is_wanted, place, plan, pod_ports};
use crate::context::{Context, Error, or_gone};
use crate::own_slices::SERVICE_NAME;
use crate::statuses;

const FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
/// Condition that explains why a Service has no address. Events say the same, but they expire.
const PENDING: &str = "corten.dev/LoadBalancerPending";
/// The API server's Service.
const API: (&str, &str) = ("default", "kubernetes");

/// Informers and indexes of this controller.
#[derive(Clone)]
struct Caches {
    services: Informer<Service>,
    nodes: Informer<Node>,
    slices: Informer<EndpointSlice>,
    /// Host ports by pod; few pods have any.
    pod_ports: Arc<Mutex<PodPorts>>,
}

pub(crate) async fn run(cx: Context) {
    let informers = &cx.informers;
    let (services, nodes, slices) = (informers.of(), informers.of(), informers.of());
    let (caches, pods) = (Caches { services, nodes, slices, pod_ports: Arc::default() }, informers.of::<Pod>());
    caches.feed(&cx, &pods);
    tokio::join!(caches.services.synced(), caches.nodes.synced(), caches.slices.synced(), pods.synced());
    // Services compete for ports, so one key covers them all.
    cx.work(1, move |cx, _| sync(cx, caches.clone())).await;
}

impl Caches {
    /// Enqueues a reconcile whenever something that affects the addresses changes.
    fn feed(&self, cx: &Context, pods: &Informer<Pod>) {
        let queue = cx.queue.clone();
        self.services.on_change(move |old, new| {
            if [old, new].into_iter().flatten().any(is_concerned) {
                queue.add(Key::default());
            }
        });
        let queue = cx.queue.clone();
        self.nodes.on_change(move |old, new| {
            if old.and_then(place) != new.and_then(place) {
                queue.add(Key::default());
            }
        });
        let (queue, services) = (cx.queue.clone(), self.services.clone());
        self.slices.on_change(move |old, new| {
            let matters = |slice: &EndpointSlice| {
                let service = service_of(slice);
                service == Key::new(API.0, API.1) || services.by_key(&service).is_some_and(|own| is_local(&own))
            };
            if old.map(ready_nodes) != new.map(ready_nodes) && new.or(old).is_some_and(matters) {
                queue.add(Key::default());
            }
        });
        let (queue, known) = (cx.queue.clone(), Arc::clone(&self.pod_ports));
        pods.on_change(move |old, new| {
            let (before, after) = (old.map(pod_ports).unwrap_or_default(), new.map(pod_ports).unwrap_or_default());
            if before == after {
                return;
            }
            if let Some(pod) = new.or(old) {
                let mut known = known.lock().unwrap_or_else(PoisonError::into_inner);
                known.insert(Key::of(pod), after);
                known.retain(|_, ports| !ports.is_empty());
            }
            queue.add(Key::default());
        });
    }

    fn view(&self) -> View {
        let services = self.services.find(is_concerned);
        let slices = |service: &Key| {
            let label = BTreeMap::from([(SERVICE_NAME.to_owned(), service.name.clone())]);
            self.slices.labelled(&service.namespace, &label)
        };
        let keeps_traffic = services.iter().filter(|service| is_wanted(service) && is_local(service));
        let backends = keeps_traffic.map(|service| {
            let key = Key::of(&**service);
            let nodes = slices(&key).iter().flat_map(|slice| ready_nodes(slice)).collect();
            (key, nodes)
        });
        let api = slices(&Key::new(API.0, API.1));
        View {
            backends: backends.collect(),
            nodes: self.nodes.list(),
            pod_ports: self.pod_ports.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            api_ports: api.iter().flat_map(|slice| slice.ports.iter().flatten()).filter_map(|port| port.port).collect(),
            services,
        }
    }
}

/// Whether a Service affects port assignment or has the finalizer.
fn is_concerned(service: &Service) -> bool {
    let has_ports = service.spec.as_ref().is_some_and(|spec| {
        let node_ports = spec.ports.iter().flatten().any(|port| port.node_port.is_some());
        is_balanced(spec) || node_ports || spec.external_ips.as_ref().is_some_and(|ips| !ips.is_empty())
    });
    has_ports || is_held(service)
}

fn is_held(service: &Service) -> bool {
    service.finalizers().iter().any(|own| own == FINALIZER)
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
    Hold,
    /// Update the status.
    Say(ServiceStatus),
    /// Remove the finalizer.
    Release,
}

/// Returns the next step. `outcome` is `None` if the Service does not, or no longer, need this load balancer.
fn step(service: &Service, outcome: Option<&Outcome>, now: Timestamp) -> Option<Step> {
    let (is_held, is_leaving) = (is_held(service), service.metadata.deletion_timestamp.is_some());
    if outcome.is_some() && !is_held {
        return Some(Step::Hold);
    }
    // A Service of another class belongs to that controller, which may use the same finalizer.
    let is_balanced = service.spec.as_ref().is_some_and(is_balanced);
    if !is_held || (outcome.is_none() && is_balanced && !is_leaving) {
        return None;
    }
    let status = status(service, outcome, now);
    if service.status.as_ref() != Some(&status) {
        return Some(Step::Say(status));
    }
    outcome.is_none().then_some(Step::Release)
}

fn status(service: &Service, outcome: Option<&Outcome>, now: Timestamp) -> ServiceStatus {
    let place = |ip: &String| LoadBalancerIngress {
        ip: Some(ip.clone()),
        ip_mode: Some("VIP".to_owned()),
        ..LoadBalancerIngress::default()
    };
    let addresses = outcome.and_then(|outcome| outcome.as_ref().ok());
    let ingress = addresses.map(|addresses| addresses.iter().map(place).collect());
    let refusal = outcome.and_then(|outcome| outcome.as_ref().err());
    let before = service.status.clone().and_then(|status| status.conditions).unwrap_or_default();
    let (own, mut conditions): (Vec<_>, Vec<_>) = before.into_iter().partition(|own| own.type_ == PENDING);
    conditions.extend(refusal.map(|refusal| {
        let is_same = |own: &Condition| own.reason == refusal.reason && own.message == refusal.message;
        own.into_iter().find(is_same).unwrap_or_else(|| Condition {
            type_: PENDING.to_owned(),
            status: "True".to_owned(),
            reason: refusal.reason.to_owned(),
            message: refusal.message.clone(),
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
    let view = caches.view();
    let outcomes = plan(&view);
    let (mut writes, mut failed) = (Writes::default(), None);
    for service in &view.services {
        let outcome = outcomes.get(&Key::of(&**service));
        // A failed update must not block the other Services.
        if let Err(error) = advance(&cx, service, outcome, &caches.services, &mut writes).await {
            failed = Some(error);
        }
    }
    // Each write triggers another reconcile, which takes the next step.
    writes.settle().await;
    failed.map_or(Ok(Next::Wait), Err)
}

async fn advance(
    cx: &Context,
    service: &Service,
    outcome: Option<&Outcome>,
    cache: &Informer<Service>,
    writes: &mut Writes,
) -> Result<(), Error> {
    let clock = &cx.config.clock;
    let Some(step) = step(service, outcome, clock.now()) else { return Ok(()) };
    let say = |reason, message: &str| cx.recorder.normal(clock, reference(service), reason, message);
    match step {
        Step::Hold => {
            say("EnsuringLoadBalancer", "Ensuring load balancer");
            let finalizers = service.finalizers().iter().map(String::as_str).chain([FINALIZER]).collect();
            set_finalizers(cx, service, finalizers, cache, writes).await?;
        }
        Step::Say(status) => {
            let before = service.status.clone().unwrap_or_default();
            statuses::store(cx, service, &before, &status, cache, writes).await?;
            match outcome {
                None => say("DeletingLoadBalancer", "Deleting load balancer"),
                Some(Err(why)) => cx.recorder.warning(clock, reference(service), why.reason, &*why.message),
                Some(Ok(_)) if given(service).next().is_some() => {
                    say("UpdatedLoadBalancer", "Updated load balancer with new hosts");
                }
                Some(Ok(_)) => say("EnsuredLoadBalancer", "Ensured load balancer"),
            }
        }
        Step::Release => {
            let others = service.finalizers().iter().map(String::as_str).filter(|own| *own != FINALIZER).collect();
            set_finalizers(cx, service, others, cache, writes).await?;
            say("DeletedLoadBalancer", "Deleted load balancer");
        }
    }
    Ok(())
}

async fn set_finalizers(
    cx: &Context,
    service: &Service,
    finalizers: Vec<&str>,
    cache: &Informer<Service>,
    writes: &mut Writes,
) -> Result<(), Error> {
    let api: Api<Service> = Api::namespaced(cx.client.clone(), &service.namespace().unwrap_or_default());
    let known = json!({"uid": service.uid(), "resourceVersion": service.resource_version(), "finalizers": finalizers});
    let patch = Patch::Merge(json!({ "metadata": known }));
    let written = or_gone(api.patch(&service.name_any(), &PatchParams::default(), &patch).await)?;
    written.iter().for_each(|service| writes.note(cache, service));
    Ok(())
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
            match step(&object, outcome, Timestamp::UNIX_EPOCH) {
                None => break,
                Some(Step::Hold) => {
                    service["metadata"]["finalizers"] = json!([FINALIZER]);
                    taken.push("hold");
                }
                Some(Step::Say(status)) => {
                    let refused = status.conditions.iter().flatten().any(|own| own.type_ == PENDING);
                    let given = status.load_balancer.as_ref().is_some_and(|own| own.ingress.is_some());
                    service["status"] = json!(status);
                    taken.push(match (given, refused) {
                        (true, false) => "give",
                        (false, true) => "refuse",
                        (false, false) => "take back",
                        (true, true) => "both",
                    });
                }
                Some(Step::Release) => {
                    service["metadata"]["finalizers"] = json!([]);
                    taken.push("release");
                }
            }
        }
        taken
    }

    #[test]
    fn a_service_is_held_as_long_as_it_has_addresses() {
        let given: Outcome = Ok(vec!["10.0.0.1".to_owned()]);
        let other: Outcome = Ok(vec!["10.0.0.2".to_owned()]);
        let refused: Outcome = Err(plan::Refusal { reason: "No", message: "why".to_owned() });
        let service = |spec: Value, meta: Value, address: Option<&str>| {
            let ingress = address.map(|ip| json!([{"ip": ip, "ipMode": "VIP"}]));
            json!({"metadata": meta, "spec": spec, "status": {"loadBalancer": {"ingress": ingress}}})
        };
        let (balanced, plain) = (json!({"type": "LoadBalancer"}), json!({"type": "ClusterIP"}));
        let foreign = json!({"type": "LoadBalancer", "loadBalancerClass": "a/b"});
        let (free, held) = (json!({}), json!({"finalizers": [FINALIZER]}));
        let leaving = json!({"finalizers": [FINALIZER], "deletionTimestamp": "2026-01-01T00:00:00Z"});
        let old = Some("10.0.0.1");
        for (spec, meta, address, outcome, wanted) in [
            (&balanced, &free, None, Some(&given), &["hold", "give"][..]),
            (&balanced, &free, None, Some(&refused), &["hold", "refuse"]),
            (&balanced, &held, old, Some(&given), &[]),
            (&balanced, &held, old, Some(&other), &["give"]),
            (&balanced, &held, old, Some(&refused), &["refuse"]),
            (&balanced, &leaving, old, None, &["take back", "release"]),
            (&plain, &held, old, None, &["take back", "release"]),
            (&plain, &free, None, None, &[]),
            (&foreign, &held, old, None, &[]),
        ] {
            assert_eq!(
                steps(service(spec.clone(), meta.clone(), address), outcome),
                wanted,
                "{spec} {meta} {outcome:?}"
            );
        }
    }
}
