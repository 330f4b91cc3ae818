//! IPAddress repair controller: ensures that every cluster IP of a Service has an IPAddress and that none is leaked.
//!
//! The API server creates and deletes IPAddresses with their Services; this only repairs changes made by others.
//!
//! Behaviour: pkg/registry/core/service/ipallocator/controller/repairip.go of Kubernetes v1.36.

use std::collections::BTreeMap;

use corten_api::api::core::v1::Service;
use corten_api::api::networking::v1::{IPAddress, IPAddressSpec, ParentReference};
use corten_api::meta::ObjectMeta;
use corten_client::{Api, Informer, Key, Next};
use kube::ResourceExt;
use kube::api::{DeleteParams, PostParams};

use crate::context::{Context, Error, ignore_already_exists};

const MANAGED_BY: (&str, &str) = ("ipaddress.kubernetes.io/managed-by", "ipallocator.k8s.io");
const FAMILY: &str = "ipaddress.kubernetes.io/ip-family";

/// Whether the API server allocated this address to a Service.
pub(crate) fn is_managed(address: &IPAddress) -> bool {
    address.labels().get(MANAGED_BY.0).is_some_and(|by| by == MANAGED_BY.1)
}

/// Keys without a namespace are IPAddresses; the others are Services.
pub(crate) async fn run(cx: Context) {
    let (services, addresses) = (cx.informers.get::<Service>(), cx.informers.get::<IPAddress>());
    tokio::join!(services.synced(), addresses.synced());
    services.list().iter().for_each(|service| cx.queue.add(Key::from_object(&**service)));
    let queue = cx.queue.clone();
    addresses.on_change(move |old, new| {
        if let Some(old) = old
            && new.is_none_or(|new| new.spec != old.spec || new.labels() != old.labels())
        {
            queue.add(parent(old));
        }
        new.filter(|new| is_managed(new)).into_iter().for_each(|new| queue.add(Key::from_object(new)));
    });
    cx.run_workers(1, move |cx, key| {
        let (services, addresses) = (services.clone(), addresses.clone());
        async move {
            if key.namespace.is_empty() {
                delete_leaked(&cx, &services, &addresses, &key).await?;
            } else {
                repair(&cx, &services, &addresses, &key).await?;
            }
            Ok(Next::Wait)
        }
    })
    .await;
}

fn parent(address: &IPAddress) -> Key {
    let parent = &address.spec.parent_ref;
    Key::new(parent.namespace.clone().unwrap_or_default(), parent.name.clone())
}

fn cluster_ips(service: &Service) -> Vec<String> {
    let listed = service.spec.iter().flat_map(|spec| spec.cluster_ips.iter().flatten());
    listed.filter(|ip| !ip.is_empty() && *ip != "None").cloned().collect()
}

/// Whether an IPAddress matches what the API server creates for this Service.
fn is_valid_for(address: &IPAddress, service: &Key) -> bool {
    let is_service = address.spec.parent_ref.resource == "services"
        && address.spec.parent_ref.group.as_deref().is_none_or(str::is_empty);
    is_service && parent(address) == *service && is_managed(address) && address.labels().contains_key(FAMILY)
}

async fn repair(
    cx: &Context,
    services: &Informer<Service>,
    addresses: &Informer<IPAddress>,
    key: &Key,
) -> Result<(), Error> {
    let wrong = |ip: &String| addresses.get("", ip).is_none_or(|address| !is_valid_for(&address, key));
    if !services.by_key(key).is_some_and(|service| cluster_ips(&service).iter().any(wrong)) {
        return Ok(());
    }
    // The cache may still show a Service that was deleted along with its address.
    let Some(service) = Api::<Service>::namespaced(cx.client.clone(), &key.namespace).get_opt(&key.name).await? else {
        return Ok(());
    };
    let api: Api<IPAddress> = Api::all(cx.client.clone());
    for ip in cluster_ips(&service) {
        match api.get_opt(&ip).await? {
            Some(address) if is_valid_for(&address, key) => continue,
            // Two Services have the same IP, which needs manual intervention.
            Some(other)
                if services
                    .by_key(&parent(&other))
                    .is_some_and(|holder| parent(&other) != *key && cluster_ips(&holder).contains(&ip)) =>
            {
                let message = format!("Cluster IP {ip} was assigned to multiple services; please recreate service");
                cx.warning(&service, "ClusterIPAlreadyAllocated", message);
                continue;
            }
            Some(wrong) => drop(cx.delete(&wrong, DeleteParams::default()).await?),
            None => {}
        }
        if ignore_already_exists(api.create(&PostParams::default(), &address(&ip, key)).await)?.is_some() {
            let message = format!("Cluster IP [{}]: {ip} is not allocated; repairing", family(&ip));
            cx.warning(&service, "ClusterIPNotAllocated", message);
        }
    }
    Ok(())
}

/// Deletes an IPAddress whose parent Service does not use it.
async fn delete_leaked(
    cx: &Context,
    services: &Informer<Service>,
    addresses: &Informer<IPAddress>,
    key: &Key,
) -> Result<(), Error> {
    let Some(address) = addresses.by_key(key) else { return Ok(()) };
    let parent = parent(&address);
    let has = |service: &Service| cluster_ips(service).contains(&key.name);
    if services.by_key(&parent).is_some_and(|service| has(&service)) {
        return Ok(());
    }
    let live = Api::<Service>::namespaced(cx.client.clone(), &parent.namespace).get_opt(&parent.name).await?;
    if live.is_some_and(|service| has(&service)) {
        return Ok(());
    }
    cx.delete(&*address, DeleteParams::default()).await?;
    Ok(())
}

fn family(ip: &str) -> &'static str {
    if ip.contains(':') { "IPv6" } else { "IPv4" }
}

fn address(ip: &str, service: &Key) -> IPAddress {
    let labels = [(MANAGED_BY.0, MANAGED_BY.1), (FAMILY, family(ip))];
    let labels: BTreeMap<String, String> = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let parent_ref = ParentReference {
        group: None,
        resource: "services".to_owned(),
        namespace: Some(service.namespace.clone()),
        name: service.name.clone(),
    };
    let metadata = ObjectMeta { name: Some(ip.to_owned()), labels: Some(labels), ..ObjectMeta::default() };
    IPAddress { metadata, spec: IPAddressSpec { parent_ref } }
}
