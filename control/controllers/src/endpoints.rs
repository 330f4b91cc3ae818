//! Endpoints controller: publishes the pods of each Service as Endpoints, for older clients.
//!
//! Invariant: writes only for Services with a selector. The Endpoints of others are user-managed, and are only deleted
//! together with their Service.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use corten_api::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Pod, Service};
use corten_api::ip_family::IpFamily;
use corten_api::meta::ObjectMeta;
use corten_client::{Api, Informer, Key, Next};
use kube::ResourceExt;
use kube::api::{DeleteParams, PostParams};
use parking_lot::Mutex;

use crate::context::{Context, Error, ignore_already_exists, pace};
use crate::endpoint_slices::HEADLESS;
use crate::services::{Backend, backends, enqueue_services_on_change, selected_pods, set_trigger_time, trigger_time};

const MANAGED_BY: &str = "endpoints.kubernetes.io/managed-by";
/// Annotation set when the addresses are truncated.
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";
/// Maximum addresses published, because every change rewrites the whole object. EndpointSlices have all of them.
const MAX_ADDRESSES: usize = 1000;

/// The UIDs that Endpoints had when their Service was deleted, until the next reconcile.
type Abandoned = Arc<Mutex<HashMap<Key, String>>>;

pub(crate) async fn run(cx: Context) {
    let (services, pods) = (cx.informers.get::<Service>(), cx.informers.get::<Pod>());
    let endpoints = cx.informers.get::<Endpoints>();
    let abandoned = Abandoned::default();
    let (record, cache) = (Arc::clone(&abandoned), endpoints.clone());
    // This handler comes first, so that the record is complete when the key is enqueued.
    services.on_change(move |old, new| {
        let key = old.filter(|_| new.is_none()).map(Key::from_object);
        record.lock().extend(key.and_then(|key| cache.by_key(&key)?.uid().map(|uid| (key, uid))));
    });
    enqueue_services_on_change(&cx.queue, &services, &pods);
    let queue = cx.queue.clone();
    endpoints.on_change(move |old, new| queue.add(Key::from_object(new.or(old).unwrap_or(&Endpoints::default()))));
    tokio::join!(services.synced(), pods.synced(), endpoints.synced());
    cx.run_workers(4, move |cx, key| {
        sync(cx, services.clone(), pods.clone(), endpoints.clone(), Arc::clone(&abandoned), key)
    })
    .await;
}

/// Returns the subsets of a Service and whether they are complete; `None` if it has no selector.
fn plan(service: &Service, pods: &[Arc<Pod>]) -> Option<(Vec<EndpointSubset>, bool)> {
    let groups = backends(service, primary_family(service), pods)?;
    // Skip pods that have none of the ports, unless the Service has no ports.
    let has_ports =
        service.spec.as_ref().is_some_and(|spec| spec.ports.as_ref().is_some_and(|ports| !ports.is_empty()));
    let serving = groups.iter().filter(|(ports, _)| !has_ports || !ports.is_empty());
    let subsets = serving.map(|(ports, backends)| {
        let with_readiness = |ready: bool| {
            let list: Vec<EndpointAddress> = backends
                .iter()
                .filter(|backend| backend.ready == ready && (ready || !backend.terminating))
                .map(address)
                .collect();
            (!list.is_empty()).then_some(list)
        };
        let ports = ports.iter().map(|(name, protocol, app, number)| EndpointPort {
            name: Some(name.clone()).filter(|name| !name.is_empty()),
            protocol: Some(protocol.clone()),
            app_protocol: app.clone(),
            port: *number,
        });
        let ports = Some(ports.collect()).filter(|ports: &Vec<EndpointPort>| !ports.is_empty());
        EndpointSubset { addresses: with_readiness(true), not_ready_addresses: with_readiness(false), ports }
    });
    let mut subsets: Vec<EndpointSubset> = subsets.collect();
    let is_complete = truncate_addresses(&mut subsets);
    subsets.retain(|subset| subset.addresses.is_some() || subset.not_ready_addresses.is_some());
    Some((subsets, is_complete))
}

/// As upstream, Endpoints have only this family.
fn primary_family(service: &Service) -> IpFamily {
    IpFamily::of_service(service)[0]
}

/// Truncates the addresses to the limit, dropping unready ones first. Returns `true` if none was dropped.
fn truncate_addresses(subsets: &mut [EndpointSubset]) -> bool {
    let (mut capacity, mut is_complete) = (MAX_ADDRESSES, true);
    let mut keep = |addresses: &mut Option<Vec<EndpointAddress>>| {
        let Some(all) = addresses else { return };
        is_complete &= all.len() <= capacity;
        all.truncate(capacity);
        capacity -= all.len();
        addresses.take_if(|all| all.is_empty());
    };
    subsets.iter_mut().for_each(|subset| keep(&mut subset.addresses));
    subsets.iter_mut().for_each(|subset| keep(&mut subset.not_ready_addresses));
    is_complete
}

fn address(backend: &Backend) -> EndpointAddress {
    EndpointAddress {
        ip: backend.ip.clone(),
        hostname: backend.hostname.clone(),
        node_name: backend.node.clone(),
        target_ref: Some(backend.target.clone()),
    }
}

/// Returns the addresses in the Endpoints, each with its pod's readiness.
fn published_addresses(endpoints: &Endpoints) -> HashSet<(&str, bool)> {
    let all = endpoints.subsets.iter().flatten().flat_map(|subset| {
        let ready = subset.addresses.iter().flatten().map(|address| (address.ip.as_str(), true));
        ready.chain(subset.not_ready_addresses.iter().flatten().map(|address| (address.ip.as_str(), false)))
    });
    all.collect()
}

async fn sync(
    cx: Context,
    services: Informer<Service>,
    pods: Informer<Pod>,
    endpoints: Informer<Endpoints>,
    abandoned: Abandoned,
    key: Key,
) -> Result<Next, Error> {
    let api: Api<Endpoints> = Api::namespaced(cx.client.clone(), &key.namespace);
    let existing = endpoints.by_key(&key);
    let abandoned_uid = abandoned.lock().get(&key).cloned();
    let service = services.by_key(&key);
    // Endpoints have no owner reference, so the garbage collector does not delete them.
    if let Some(existing) = existing.as_ref().filter(|_| service.is_none()) {
        let live: Api<Service> = Api::namespaced(cx.client.clone(), &key.namespace);
        if existing.labels().contains_key(MANAGED_BY)
            || (existing.uid() == abandoned_uid && live.get_opt(&key.name).await?.is_none())
        {
            cx.delete(&**existing, DeleteParams::default()).await?;
        }
    }
    if abandoned_uid.is_some() {
        abandoned.lock().remove(&key);
    }
    let Some(service) = service else { return Ok(Next::Wait) };
    let pods = selected_pods(&service, &pods);
    let Some((subsets, is_complete)) = plan(&service, &pods) else { return Ok(Next::Wait) };
    let subsets = (!subsets.is_empty()).then_some(subsets);
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.insert(MANAGED_BY.to_owned(), "endpoint-controller".to_owned());
    labels.remove(HEADLESS);
    if service.spec.as_ref().and_then(|spec| spec.cluster_ip.as_deref()) == Some("None") {
        labels.insert(HEADLESS.to_owned(), String::new());
    }
    let mut annotations = existing.as_ref().map(|existing| existing.annotations().clone()).unwrap_or_default();
    if is_complete {
        annotations.remove(OVER_CAPACITY);
    } else {
        annotations.insert(OVER_CAPACITY.to_owned(), "truncated".to_owned());
    }
    match existing {
        None => {
            let mut new = Endpoints {
                metadata: ObjectMeta {
                    name: Some(key.name.clone()),
                    namespace: Some(key.namespace.clone()),
                    labels: Some(labels),
                    annotations: Some(annotations),
                    ..ObjectMeta::default()
                },
                subsets,
            };
            set_trigger_time(&mut new.metadata, trigger_time(&service, primary_family(&service), &pods, None));
            ignore_already_exists(api.create(&PostParams::default(), &new).await)?
                .iter()
                .for_each(|new| cx.record(new));
        }
        Some(old) if old.subsets != subsets || *old.labels() != labels || *old.annotations() != annotations => {
            let mut new = (*old).clone();
            new.subsets = subsets;
            new.metadata.labels = Some(labels);
            new.metadata.annotations = Some(annotations);
            set_trigger_time(
                &mut new.metadata,
                trigger_time(&service, primary_family(&service), &pods, Some(&published_addresses(&old))),
            );
            cx.replace(&new).await?;
        }
        Some(_) => {}
    }
    cx.wait_for_caches().await;
    pace(pods).await;
    Ok(Next::Wait)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(number: usize, ports: &Value, ready: bool) -> Arc<Pod> {
        let ready = if ready { "True" } else { "False" };
        let object = json!({
            "metadata": {"name": format!("p{number}"), "labels": {"app": "web"}},
            "spec": {"containers": [{"name": "c", "ports": ports}]},
            "status": {"podIP": format!("10.42.{}.{}", number / 256, number % 256),
                "conditions": [{"type": "Ready", "status": ready}]},
        });
        Arc::new(serde_json::from_value(object).expect("a pod"))
    }

    fn show(ports: Value, pods: &[Arc<Pod>]) -> String {
        let object = json!({"metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "ports": ports}});
        let (subsets, is_complete) = plan(&serde_json::from_value(object).expect("a service"), pods).expect("a plan");
        let count = |addresses: &Option<Vec<EndpointAddress>>| addresses.as_ref().map_or(0, Vec::len);
        let lines = subsets.iter().map(|subset| {
            let ports: Vec<i32> = subset.ports.iter().flatten().map(|port| port.port).collect();
            format!("{}+{} at {ports:?}", count(&subset.addresses), count(&subset.not_ready_addresses))
        });
        format!("{}{}", lines.collect::<Vec<_>>().join(", "), if is_complete { "" } else { ", cut" })
    }

    #[test]
    fn pods_are_grouped_by_port() {
        let (http, none) = (json!([{"name": "http", "containerPort": 8080, "protocol": "TCP"}]), json!([]));
        let pods = [pod(1, &http, true), pod(2, &http, false), pod(3, &none, true)];
        let port = |target: Value| json!({"name": "a", "port": 80, "protocol": "TCP", "targetPort": target});
        assert_eq!(show(json!([port(json!("http"))]), &pods), "1+1 at [8080]", "one pod lacks the port");
        assert_eq!(show(json!([port(json!(9))]), &pods), "2+1 at [9]");
        assert_eq!(show(json!([]), &pods), "2+1 at []", "a service without ports");
    }

    #[test]
    fn addresses_are_truncated_to_1000_preferring_ready_ones() {
        let pods = |ready: usize, all: usize| -> Vec<Arc<Pod>> {
            (0..all).map(|number| pod(number, &json!([]), number < ready)).collect()
        };
        let port = || json!([{"port": 80, "protocol": "TCP"}]);
        assert_eq!(show(port(), &pods(600, 1000)), "600+400 at [80]");
        assert_eq!(show(port(), &pods(600, 1100)), "600+400 at [80], cut");
        assert_eq!(show(port(), &pods(1001, 1100)), "1000+0 at [80], cut");
    }
}
