//! Serves the API at an address of the load balancer pool: a Service with the endpoints of the `kubernetes` Service.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use corten_api::api::core::v1::{Node, Service};
use corten_api::api::discovery::v1::EndpointSlice;
use corten_api::ip_family::IpFamily;
use corten_api::node_network::{internal_ip, internal_ip_of};
use corten_client::{Api, Informer, Key, Kind, Next};
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams};
use serde_json::{Value, json};

use crate::context::{Context, Error, ignore_not_found};

const NAMESPACE: &str = "kube-system";
const NAME: &str = "corten-api";
/// The field manager, and the value of the labels that name the manager.
const MANAGER: &str = "corten-api-address";
const MANAGED_BY: &str = "app.kubernetes.io/managed-by";

pub(crate) async fn run(cx: Context) {
    let (services, slices) = (cx.informers.get::<Service>(), cx.informers.get::<EndpointSlice>());
    enqueue_changes(&cx, &services);
    enqueue_changes(&cx, &slices);
    let (nodes, queue) = (cx.informers.get::<Node>(), cx.queue.clone());
    nodes.on_change(move |old, new| {
        if old.and_then(ipv4_behind_ipv6) != new.and_then(ipv4_behind_ipv6) {
            queue.add(Key::default());
        }
    });
    tokio::join!(services.synced(), slices.synced(), nodes.synced());
    cx.run_workers(1, move |cx, _| sync(cx, services.clone(), slices.clone(), nodes.clone())).await;
}

fn enqueue_changes<K: Kind>(cx: &Context, objects: &Informer<K>) {
    let queue = cx.queue.clone();
    objects.on_change(move |old, new| {
        if matches!(new.or(old).and_then(|object| object.meta().name.as_deref()), Some("kubernetes" | NAME)) {
            queue.add(Key::default());
        }
    });
}

async fn sync(
    cx: Context,
    services: Informer<Service>,
    slices: Informer<EndpointSlice>,
    nodes: Informer<Node>,
) -> Result<Next, Error> {
    let service_api = Api::<Service>::namespaced(cx.client.clone(), NAMESPACE);
    let slice_api = Api::<EndpointSlice>::namespaced(cx.client.clone(), NAMESPACE);
    let Some(address) = cx.config.api_address else {
        let is_managed = |service: &Service| service.labels().get(MANAGED_BY).is_some_and(|name| name == MANAGER);
        if services.get(NAMESPACE, NAME).is_some_and(|service| is_managed(&service)) {
            ignore_not_found(slice_api.delete(NAME, &DeleteParams::default()).await)?;
            ignore_not_found(service_api.delete(NAME, &DeleteParams::default()).await)?;
        }
        return Ok(Next::Wait);
    };
    if let Some(servers) = slices.get("default", "kubernetes") {
        let with_both = nodes.find(|node| ipv4_behind_ipv6(node).is_some());
        let second_ips = with_both.iter().filter_map(|node| ipv4_behind_ipv6(node)).collect();
        let ([service, slice], params) = (plan(address, &servers, &second_ips), PatchParams::apply(MANAGER).force());
        service_api.patch(NAME, &params, &Patch::Apply(service)).await?;
        slice_api.patch(NAME, &params, &Patch::Apply(slice)).await?;
    }
    Ok(Next::Wait)
}

/// Returns the node IP and the second address of a node whose node IP is IPv6.
fn ipv4_behind_ipv6(node: &Node) -> Option<(IpAddr, IpAddr)> {
    internal_ip(node).filter(IpAddr::is_ipv6).zip(internal_ip_of(node, IpFamily::V4))
}

/// Returns the Service and its EndpointSlice. The pool is IPv4, so a server with an IPv6 node IP needs a second address.
fn plan(address: Ipv4Addr, servers: &EndpointSlice, second_ips: &BTreeMap<IpAddr, IpAddr>) -> [Value; 2] {
    let ports: Value =
        servers.ports.iter().flatten().map(|port| json!({"name": port.name, "port": port.port})).collect();
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": NAME, "labels": {MANAGED_BY: MANAGER}},
        "spec": {"type": "LoadBalancer", "loadBalancerIP": address, "allocateLoadBalancerNodePorts": false, "ports": ports},
    });
    let endpoints: Value = servers
        .endpoints
        .iter()
        .flatten()
        .filter_map(|server| server.addresses.first()?.parse::<IpAddr>().ok())
        .filter_map(|ip| if ip.is_ipv4() { Some(ip) } else { second_ips.get(&ip).copied() })
        .map(|ip| json!({"addresses": [ip], "conditions": {"ready": true}}))
        .collect();
    let labels = json!({"kubernetes.io/service-name": NAME, "endpointslice.kubernetes.io/managed-by": MANAGER});
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": {"name": NAME, "labels": labels},
        "addressType": "IPv4", "ports": ports, "endpoints": endpoints,
    });
    [service, slice]
}
