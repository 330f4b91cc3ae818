//! EndpointSlice controller: publishes the pods of each Service in slices of at most 100 endpoints.
//!
//! Spec: <https://kubernetes.io/docs/concepts/services-networking/endpoint-slices/>
//! Invariant: touches only slices that carry its own managed-by label.

mod topology;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::core::v1::{Node, Pod, Service};
use corten_api::api::discovery::v1::{
    Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice, ForNode, ForZone,
};
use corten_api::ip_family::IpFamily;
use corten_api::meta::ObjectMeta;
use corten_client::{Index, Informer, Key, Next};
use kube::ResourceExt;

use self::topology::{Capacities, zone};
use crate::context::{Context, Error, pace};
use crate::event::Event;
use crate::managed_slices::{MANAGED_BY, ManagedSlices, Plan, SERVICE_NAME};
use crate::owners;
use crate::services::{
    Backend, Port, backends, enqueue_services_on_change, selected_pods, set_trigger_time, trigger_time,
};

const MANAGER: &str = "endpointslice-controller.k8s.io";
pub(crate) const HEADLESS: &str = "service.kubernetes.io/headless";
const MAX_ENDPOINTS_PER_SLICE: usize = 100;
/// Requeue delay when a pod's node is missing from the cache.
const MISSING_NODE_RETRY: Duration = Duration::from_secs(10);

/// The Services with topology aware routing, under an empty value.
static TOPOLOGY_AWARE: Index<Service> = Index {
    name: "topology-aware",
    values: |service| topology::is_enabled(service).then(String::new).into_iter().collect(),
};

pub(crate) async fn run(cx: Context) {
    let (services, pods) = (cx.informers.get::<Service>(), cx.informers.get::<Pod>());
    let (slices, nodes) = (ManagedSlices::watch(&cx, MANAGER), cx.informers.get::<Node>());
    enqueue_services_on_change(&cx.queue, &services, &pods);
    let (queue, service_cache) = (cx.queue.clone(), services.clone());
    nodes.on_change(move |old, new| {
        if old.zip(new).is_some_and(|(old, new)| zone(old) != zone(new)) {
            service_cache.list().iter().for_each(|service| queue.add(Key::from_object(&**service)));
        } else if old.and_then(topology::capacity) != new.and_then(topology::capacity) {
            let services = service_cache.indexed_keys(&TOPOLOGY_AWARE, "");
            services.into_iter().for_each(|service| queue.add(service));
        }
    });
    tokio::join!(services.synced(), pods.synced(), slices.synced(), nodes.synced());
    let caches = Caches { services, pods, slices, nodes };
    cx.run_workers(4, move |cx, key| sync(cx, caches.clone(), key)).await;
}

#[derive(Clone)]
struct Caches {
    services: Informer<Service>,
    pods: Informer<Pod>,
    slices: ManagedSlices,
    nodes: Informer<Node>,
}

/// `zone_of` returns the zone of a node. `capacities` matter only with topology aware routing.
fn plan(
    service: &Service,
    pods: &[Arc<Pod>],
    existing: &[Arc<EndpointSlice>],
    zone_of: impl Fn(&str) -> Option<String>,
    capacities: &Capacities,
) -> Plan {
    let families = IpFamily::of_service(service);
    let mut plan = Plan::default();
    for &family in families {
        let own: Vec<_> = existing.iter().filter(|slice| slice.address_type == family.name()).cloned().collect();
        let Some(part) = plan_family(service, family, pods, &own, &zone_of, capacities) else { return plan };
        plan.create.extend(part.create);
        plan.update.extend(part.update);
        plan.delete.extend(part.delete);
        plan.events.extend(part.events);
    }
    let is_released = |slice: &&Arc<EndpointSlice>| families.iter().all(|family| slice.address_type != family.name());
    plan.delete.extend(existing.iter().filter(is_released).map(|slice| slice.name_any()));
    plan
}

/// Plans the slices of one family; `None` if the Service has no backends by its nature.
fn plan_family(
    service: &Service,
    family: IpFamily,
    pods: &[Arc<Pod>],
    existing: &[Arc<EndpointSlice>],
    zone_of: impl Fn(&str) -> Option<String>,
    capacities: &Capacities,
) -> Option<Plan> {
    let mut groups = backends(service, family, pods)?;
    let zone_of = |backend: &Backend| backend.node.as_deref().and_then(&zone_of);
    let mut plan = Plan::default();
    let allocated = topology::is_enabled(service).then(|| {
        let ready = Vec::from_iter(groups.values().flatten().filter(|backend| backend.ready));
        let zones = topology::allocate(ready.iter().map(|backend| zone_of(backend)).collect(), capacities);
        plan.events.extend(topology_event(zones.as_ref().err(), family, existing));
        let addresses = ready.iter().map(|backend| backend.ip.clone());
        addresses.zip(zones.unwrap_or_default()).collect::<HashMap<_, _>>()
    });
    let endpoint = |backend: &Backend| {
        let zone = zone_of(backend);
        let hints = match &allocated {
            Some(zones) => hints(None, zones.get(&backend.ip)),
            None => distribution_hints(service, backend, zone.as_ref()),
        };
        endpoint(backend, zone, hints)
    };
    if groups.is_empty() {
        // A placeholder slice shows that the Service was reconciled and has no endpoints.
        groups.insert(Vec::new(), Vec::new());
    }
    let mut kept: BTreeSet<String> = BTreeSet::new();
    for (ports, backends) in &groups {
        let mut unassigned: BTreeMap<&str, &Backend> =
            backends.iter().map(|backend| (backend.ip.as_str(), backend)).collect();
        let mut new_slices: Vec<EndpointSlice> = Vec::new();
        let same_ports =
            existing.iter().filter(|slice| slice.ports.as_deref().unwrap_or_default() == endpoint_ports(ports));
        for slice in same_ports {
            // Endpoints stay in their slice, so that a change to one pod updates only one slice.
            let retained =
                slice.endpoints.iter().flatten().filter_map(|old| unassigned.remove(old.addresses.first()?.as_str()));
            let mut slice = (**slice).clone();
            slice.endpoints = Some(retained.map(&endpoint).collect());
            slice.metadata.labels = Some(labels(service));
            kept.insert(slice.name_any());
            new_slices.push(slice);
        }
        for backend in unassigned.into_values() {
            let has_capacity =
                |slice: &&mut EndpointSlice| slice.endpoints.as_ref().map_or(0, Vec::len) < MAX_ENDPOINTS_PER_SLICE;
            match new_slices.iter_mut().find(has_capacity) {
                Some(slice) => slice.endpoints.get_or_insert_default().push(endpoint(backend)),
                None => new_slices.push(slice(service, family, ports, vec![endpoint(backend)])),
            }
        }
        if new_slices.is_empty() {
            new_slices.push(slice(service, family, ports, Vec::new()));
        }
        let several = new_slices.len() > 1;
        for slice in new_slices {
            let before =
                existing.iter().find(|old| old.metadata.name.is_some() && old.metadata.name == slice.metadata.name);
            let empty = slice.endpoints.as_ref().is_none_or(Vec::is_empty);
            match before {
                None => plan.create.push(slice),
                Some(_) if empty && several => plan.delete.push(slice.name_any()),
                Some(before) if before.endpoints != slice.endpoints || before.labels() != slice.labels() => {
                    plan.update.push(slice);
                }
                Some(_) => {}
            }
        }
    }
    plan.delete.extend(existing.iter().map(|slice| slice.name_any()).filter(|name| !kept.contains(name)));
    let changed = plan.create.iter_mut().chain(&mut plan.update).map(|slice| &mut slice.metadata);
    let published = (!existing.is_empty()).then(|| published_addresses(existing));
    let changed_at = trigger_time(service, family, pods, published.as_ref());
    changed.for_each(|slice| set_trigger_time(slice, changed_at));
    Some(plan)
}

/// Returns the addresses in the slices, each with its pod's readiness.
fn published_addresses(slices: &[Arc<EndpointSlice>]) -> HashSet<(&str, bool)> {
    let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
    endpoints
        .filter_map(|endpoint| {
            Some((endpoint.addresses.first()?.as_str(), endpoint.conditions.as_ref()?.serving == Some(true)))
        })
        .collect()
}

/// Returns the event that says why topology aware routing has no effect, or that it now has one.
fn topology_event(obstacle: Option<&String>, family: IpFamily, existing: &[Arc<EndpointSlice>]) -> Option<Event> {
    let message = |text: &str| format!("{text}, addressType: {}", family.name());
    if let Some(obstacle) = obstacle {
        return Some(Event::warning("TopologyAwareHintsDisabled", message(obstacle)));
    }
    let is_new = existing.iter().flat_map(|slice| slice.endpoints.iter().flatten()).all(|it| it.hints.is_none());
    is_new.then(|| Event::normal("TopologyAwareHintsEnabled", message("Topology Aware Hints has been enabled")))
}

fn endpoint(backend: &Backend, zone: Option<String>, hints: Option<EndpointHints>) -> Endpoint {
    Endpoint {
        hints,
        zone,
        addresses: vec![backend.ip.clone()],
        conditions: Some(EndpointConditions {
            ready: Some(backend.ready),
            serving: Some(backend.serving),
            terminating: Some(backend.terminating),
        }),
        hostname: backend.hostname.clone(),
        node_name: backend.node.clone(),
        target_ref: Some(backend.target.clone()),
        ..Endpoint::default()
    }
}

/// Returns the topology hints of an endpoint, if the Service sets `trafficDistribution`.
fn distribution_hints(service: &Service, backend: &Backend, zone: Option<&String>) -> Option<EndpointHints> {
    let distribution = service.spec.as_ref()?.traffic_distribution.as_ref().filter(|_| backend.ready)?;
    hints(backend.node.as_ref().filter(|_| distribution == "PreferSameNode"), zone)
}

fn hints(node: Option<&String>, zone: Option<&String>) -> Option<EndpointHints> {
    (zone.is_some() || node.is_some()).then(|| EndpointHints {
        for_nodes: node.map(|name| vec![ForNode { name: name.clone() }]),
        for_zones: zone.map(|name| vec![ForZone { name: name.clone() }]),
    })
}

fn endpoint_ports(ports: &[Port]) -> Vec<EndpointPort> {
    let port = |(name, protocol, app, number): &Port| EndpointPort {
        name: Some(name.clone()),
        protocol: Some(protocol.clone()),
        app_protocol: app.clone(),
        port: Some(*number),
    };
    ports.iter().map(port).collect()
}

/// Returns the labels of a Service's slices: its own, plus the service-name and managed-by labels.
fn labels(service: &Service) -> BTreeMap<String, String> {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.insert(SERVICE_NAME.to_owned(), service.name_any());
    labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    // The headless label follows `clusterIP`, regardless of the Service's labels.
    labels.remove(HEADLESS);
    if service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref()) == Some("None") {
        labels.insert(HEADLESS.to_owned(), String::new());
    }
    labels
}

fn slice(service: &Service, family: IpFamily, ports: &[Port], endpoints: Vec<Endpoint>) -> EndpointSlice {
    EndpointSlice {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", service.name_any())),
            namespace: service.namespace(),
            labels: Some(labels(service)),
            owner_references: Some(vec![owners::reference(service)]),
            ..ObjectMeta::default()
        },
        address_type: family.name().to_owned(),
        endpoints: Some(endpoints),
        ports: Some(endpoint_ports(ports)),
    }
}

async fn sync(cx: Context, caches: Caches, key: Key) -> Result<Next, Error> {
    let Caches { services, pods, slices, nodes } = caches;
    // The garbage collector deletes the slices of a deleted Service.
    let Some(service) = services.by_key(&key).filter(|service| service.metadata.deletion_timestamp.is_none()) else {
        return Ok(Next::Wait);
    };
    let zone_of = |node: &str| nodes.get("", node).and_then(|node| zone(&node).cloned());
    let pods = selected_pods(&service, &pods);
    let capacities =
        if topology::is_enabled(&service) { topology::capacities(&nodes.list()) } else { Capacities::new() };
    let plan = plan(&service, &pods, &slices.for_service(&key), zone_of, &capacities);
    slices.execute(&cx, &key.namespace, &plan).await?;
    plan.events.iter().for_each(|event| cx.emit(&*service, event));
    let has_missing_node = |pod: &Arc<Pod>| {
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
        node.is_some_and(|node| nodes.get("", node).is_none())
    };
    // Retry if a node is missing, because its zone is not in the slices yet.
    let next = if pods.iter().any(has_missing_node) { Next::RequeueAfter(MISSING_NODE_RETRY) } else { Next::Wait };
    pace(pods).await;
    Ok(next)
}

#[cfg(test)]
mod tests {
    use corten_api::meta::Time;
    use serde_json::{Value, json};

    use super::*;

    fn service(target: Value) -> Service {
        let object = json!({"metadata": {"name": "web", "namespace": "a", "uid": "s"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": target, "protocol": "TCP"}]}});
        serde_json::from_value(object).expect("a service")
    }

    fn pod(number: u8, ready: bool, deleted: bool) -> Arc<Pod> {
        let mut object = json!({
            "metadata": {"name": format!("p{number}"), "namespace": "a", "labels": {"app": "web"}},
            "spec": {"containers": [{"name": "c", "ports": [{"name": "http", "containerPort": 8080, "protocol": "TCP"}]}]},
            "status": {"podIP": format!("10.42.0.{number}"), "conditions": [{"type": "Ready", "status": if ready { "True" } else { "False" }}]},
        });
        if deleted {
            object["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        }
        Arc::new(serde_json::from_value(object).expect("a pod"))
    }

    fn named(mut slices: Vec<EndpointSlice>) -> Vec<Arc<EndpointSlice>> {
        for (index, slice) in slices.iter_mut().enumerate() {
            slice.metadata.name.get_or_insert_with(|| format!("web-{index}"));
        }
        slices.into_iter().map(Arc::new).collect()
    }

    fn plan(
        service: &Service,
        pods: &[Arc<Pod>],
        existing: &[Arc<EndpointSlice>],
        zone_of: impl Fn(&str) -> Option<String>,
    ) -> Plan {
        super::plan(service, pods, existing, zone_of, &Capacities::new())
    }

    fn no_zone(_node: &str) -> Option<String> {
        None
    }

    #[test]
    fn endpoints_have_zones_and_topology_hints() {
        let mut pods = [pod(1, true, false), pod(2, false, false)];
        for pod in &mut pods {
            Arc::make_mut(pod).spec.as_mut().expect("a spec").node_name = Some("n".to_owned());
        }
        let lines = [None, Some("PreferClose"), Some("PreferSameZone"), Some("PreferSameNode")].map(|distribution| {
            let mut service = service(json!(80));
            service.spec.as_mut().expect("a spec").traffic_distribution = distribution.map(str::to_owned);
            let plan = plan(&service, &pods, &[], |node| (node == "n").then(|| "z".to_owned()));
            let endpoints = plan.create[0].endpoints.iter().flatten();
            endpoints.map(|endpoint| json!([endpoint.zone, endpoint.hints]).to_string()).collect::<Vec<_>>().join(" ")
        });
        expect_test::expect![[r#"
            ["z",null] ["z",null]
            ["z",{"forZones":[{"name":"z"}]}] ["z",null]
            ["z",{"forZones":[{"name":"z"}]}] ["z",null]
            ["z",{"forNodes":[{"name":"n"}],"forZones":[{"name":"z"}]}] ["z",null]"#]]
        .assert_eq(&lines.join("\n"));
    }

    #[test]
    fn slices_follow_the_pods() {
        let service = service(json!("http"));
        let pods = [pod(1, true, false), pod(2, false, false), pod(3, true, true)];
        let first = plan(&service, &pods, &[], no_zone);
        let slice = &first.create[0];
        assert_eq!(slice.ports.as_ref().expect("ports")[0].port, Some(8080));
        let ready: Vec<_> =
            slice.endpoints.iter().flatten().map(|e| e.conditions.clone().and_then(|c| c.ready)).collect();
        assert_eq!(ready, [Some(true), Some(false), Some(false)]);
        let existing = named(first.create);
        let same = plan(&service, &pods, &existing, no_zone);
        assert!(same.create.is_empty() && same.update.is_empty() && same.delete.is_empty());
        let fewer = plan(&service, &pods[..1], &existing, no_zone);
        assert_eq!((fewer.update.len(), fewer.update[0].endpoints.as_ref().map(Vec::len)), (1, Some(1)));
    }

    #[test]
    fn slices_have_a_last_change_trigger_time() {
        let mut service = service(json!(8080));
        service.metadata.creation_timestamp = Some(Time("2026-01-01T00:00:00Z".parse().expect("a time")));
        let ready_at = |number, time: &str| {
            let mut pod = pod(number, true, false);
            let status = Arc::make_mut(&mut pod).status.as_mut().expect("a status");
            status.conditions.as_mut().expect("conditions")[0].last_transition_time =
                Some(Time(time.parse().expect("a time")));
            pod
        };
        let pods = [1, 2, 3].map(|number| ready_at(number, &format!("2026-01-01T00:00:0{number}Z")));
        let time = |slice: &EndpointSlice| slice.annotations().values().cloned().collect::<String>();
        let first = plan(&service, &pods[..1], &[], no_zone);
        assert_eq!(time(&first.create[0]), "2026-01-01T00:00:00Z", "the creation time of the service");
        let existing = named(first.create);
        let more = plan(&service, &pods, &existing, no_zone);
        assert_eq!(time(&more.update[0]), "2026-01-01T00:00:02Z", "the earliest of the added pods");
        let fewer = plan(&service, &pods[..1], &named(more.update), no_zone);
        assert_eq!(time(&fewer.update[0]), "", "pod deletions have no timestamp");
    }

    #[test]
    fn slice_holds_at_most_100_endpoints() {
        let service = service(json!(8080));
        let pods: Vec<Arc<Pod>> = (0..250).map(|number| pod(number, true, false)).collect();
        let plan = plan(&service, &pods, &[], no_zone);
        let mut sizes: Vec<usize> =
            plan.create.iter().map(|slice| slice.endpoints.as_ref().map_or(0, Vec::len)).collect();
        sizes.sort_unstable();
        assert_eq!(sizes, [50, 100, 100]);
        let existing = named(plan.create);
        let none = self::plan(&service, &[], &existing, no_zone);
        assert_eq!(none.create.len() + none.update.len(), 1, "one empty slice stays");
    }

    #[test]
    fn each_family_of_a_service_has_its_slices() {
        let with_families = |families: &[&str]| {
            let mut service = service(json!(80));
            let spec = service.spec.as_mut().expect("a spec");
            spec.cluster_ip = Some("None".to_owned());
            spec.ip_families = Some(families.iter().map(ToString::to_string).collect());
            service
        };
        let mut pods = [pod(1, true, false), pod(2, true, false)];
        Arc::make_mut(&mut pods[0]).status.as_mut().expect("a status").pod_ips =
            serde_json::from_value(json!([{"ip": "10.42.0.1"}, {"ip": "fd00::1"}])).expect("addresses");
        let describe = |slice: &EndpointSlice| {
            let addresses = slice.endpoints.iter().flatten().map(|endpoint| endpoint.addresses.join(","));
            format!("{} {}", slice.address_type, addresses.collect::<Vec<_>>().join(" "))
        };
        let dual = with_families(&["IPv6", "IPv4"]);
        let created = plan(&dual, &pods, &[], no_zone).create;
        assert_eq!(created.iter().map(describe).collect::<Vec<_>>(), ["IPv6 fd00::1", "IPv4 10.42.0.1 10.42.0.2"]);
        let existing = named(created);
        for (service, deleted) in [(dual, &[][..]), (with_families(&["IPv6"]), &["web-1"])] {
            let next = plan(&service, &pods, &existing, no_zone);
            assert!(next.create.is_empty() && next.update.is_empty());
            assert_eq!(next.delete, deleted);
        }
    }
}
