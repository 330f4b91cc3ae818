//! The endpoints of the `kubernetes` Service: the API servers that are alive.
//!
//! Servers that share a store each keep a key there that expires with a lease, as upstream does. Every server derives
//! the endpoints from those keys, so all write the same.

use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use corten_api::ip_family::IpFamily;
use corten_api::status::Status;
use corten_store::{LeaseId, Op, Snapshot, Store, StoreError, Txn};
use serde_json::{Value, json};

use super::{delete, ensure};
use crate::storage;
use crate::write::Pipeline;

/// The keys of the servers that are alive.
pub const PREFIX: &str = "/registry/masterleases/";
/// A server that has died stays an endpoint for this long.
const TTL: Duration = Duration::from_secs(5);
pub(crate) const RENEW_INTERVAL: Duration = Duration::from_millis(1500);

/// Returns the metadata of the Service and of its endpoints.
pub(super) fn metadata(labels: Value) -> Value {
    json!({"name": "kubernetes", "namespace": "default", "labels": labels})
}

/// Returns the addresses of the registered servers.
pub(crate) fn registered(snapshot: &Snapshot) -> Vec<IpAddr> {
    let address = |key: &Bytes| str::from_utf8(&key[PREFIX.len()..]).ok()?.parse().ok();
    snapshot.prefix(PREFIX.as_bytes()).filter_map(|(key, _)| address(key)).collect()
}

/// Renews a server's registration, or creates it. `lease` is its lease from the previous call.
pub(crate) async fn register(store: &Store, address: IpAddr, lease: &mut Option<LeaseId>) -> Result<(), StoreError> {
    let id = match *lease {
        Some(id) if store.keep_alive(id).await?.is_some() => id,
        _ => *lease.insert(store.grant(TTL).await?),
    };
    let key = Bytes::from(format!("{PREFIX}{address}"));
    if store.snapshot().get(&key).is_none_or(|entry| entry.lease != id) {
        let put = Op::Put { key, value: Bytes::new(), stamp: None, lease: id };
        store.transact(Txn { compare: Vec::new(), then: vec![put] }).await?;
    }
    Ok(())
}

/// Ends a server's registration at once.
pub(crate) async fn unregister(store: &Store, address: IpAddr) -> Result<(), StoreError> {
    let lease = store.snapshot().get(format!("{PREFIX}{address}").as_bytes()).map(|entry| entry.lease);
    match lease {
        Some(lease) => store.revoke(lease).await,
        None => Ok(()),
    }
}

/// Writes the Endpoints and the EndpointSlice, if they differ.
pub(crate) async fn publish(pipeline: &Pipeline, servers: &[IpAddr], port: u16) -> Result<(), Status> {
    // A slice has one family, and so have the node IPs of the servers.
    let family = servers.iter().copied().map(IpFamily::of).min().unwrap_or(IpFamily::V4);
    let servers: Vec<IpAddr> = servers.iter().copied().filter(|ip| family.contains(*ip)).collect();
    let ports = json!([{"name": "https", "port": port, "protocol": "TCP"}]);
    let addresses: Vec<Value> = servers.iter().map(|ip| json!({"ip": ip})).collect();
    let endpoints = json!({
        "apiVersion": "v1", "kind": "Endpoints",
        "metadata": metadata(json!({"endpointslice.kubernetes.io/skip-mirror": "true"})),
        "subsets": [{"addresses": addresses, "ports": ports}],
    });
    ensure(pipeline, endpoints, true).await?;
    let ready = json!({"ready": true, "serving": true, "terminating": false});
    let endpoints: Vec<Value> = servers.iter().map(|ip| json!({"addresses": [ip], "conditions": ready})).collect();
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": metadata(json!({"kubernetes.io/service-name": "kubernetes"})),
        "addressType": family.name(), "endpoints": endpoints, "ports": ports,
    });
    // The type is immutable, and changes if the cluster is restored on a machine with the other family.
    let key = storage::key("endpointslices", Some("default"), "kubernetes");
    let stored: Option<Value> = pipeline.storage().snapshot().get(&key).and_then(|entry| storage::decode(entry).ok());
    if stored.is_some_and(|stored| stored["addressType"] != family.name()) {
        delete(pipeline, "EndpointSlice", Some("default"), "kubernetes").await?;
    }
    ensure(pipeline, slice, true).await
}
