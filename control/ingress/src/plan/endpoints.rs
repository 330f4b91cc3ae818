//! Chooses the endpoints of a Service's port, and describes the pods of a compose project behind it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use corten_api::ip_family::keep_one_family;
use corten_client::Key;
use corten_routes::ComposeService;

use crate::inputs::{Cluster, Endpoint};

/// Returns the endpoints that get requests. Terminating ones do only while none is ready.
pub(super) fn usable(cluster: &Cluster, service: &Key, port: &str) -> Vec<SocketAddr> {
    let all = serving(cluster, service, port);
    let has_ready = all.clone().any(|(_, endpoint)| endpoint.is_ready);
    addresses(all.filter(|(_, endpoint)| endpoint.is_ready || !has_ready).map(|(address, _)| address))
}

/// Returns `None` unless the Service belongs to a compose project.
pub(super) fn compose_service(cluster: &Cluster, service: &Key, port: &str) -> Option<ComposeService> {
    let replaced_pods = cluster.services.get(service)?.replaced_pods.clone()?;
    let mut releases = BTreeMap::<&str, Vec<_>>::new();
    let mut has_successor = false;
    for (address, endpoint) in serving(cluster, service, port) {
        let pod = endpoint.pod.as_deref().unwrap_or_default();
        has_successor |= endpoint.is_ready && !replaced_pods.iter().any(|replaced| replaced == pod);
        // The name of a pod is that of its ReplicaSet with a random suffix.
        let release = pod.rsplit_once('-').map_or(pod, |(replica_set, _)| replica_set);
        releases.entry(release).or_default().push(address);
    }
    let releases = releases.into_iter().map(|(name, all)| (name.to_owned(), addresses(all))).collect();
    Some(ComposeService { replaced_pods, has_successor, releases })
}

fn serving<'a>(
    cluster: &'a Cluster,
    service: &Key,
    port: &'a str,
) -> impl Iterator<Item = (SocketAddr, &'a Endpoint)> + Clone + use<'a> {
    let slices = cluster.slices.get(service).into_iter().flat_map(|slices| slices.values());
    let slices = slices.filter_map(move |slice| Some((&slice.endpoints, *slice.ports.get(port)?)));
    slices.flat_map(|(all, port)| all.iter().map(move |endpoint| (SocketAddr::new(endpoint.address, port), endpoint)))
}

/// Sorts addresses, and leaves one for each pod of a dual-stack Service.
fn addresses(all: impl IntoIterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let mut sorted = BTreeSet::from_iter(all).into_iter().collect();
    keep_one_family(&mut sorted, SocketAddr::ip);
    sorted
}
