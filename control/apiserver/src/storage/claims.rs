//! Allocations of unique values, such as cluster IPs and node ports. Each claim is a key that only one write can
//! create.
//!
//! A cluster IP is claimed by the IPAddress of that name, which is created and deleted in its Service's transaction.
//! Any other value is claimed by a bare key whose value is the holder's key.

use std::net::IpAddr;

use bytes::Bytes;
use corten_api::json::{condition, is_terminating};
use corten_api::status::Status;
use corten_base::Timestamp;
use corten_kinds::{Cidr, Claims};
use corten_store::{Compare, Entry, Op, Snapshot, Txn};
use serde_json::{Value, json};

use crate::meta;
use crate::storage::{self, Storage};

const ADDRESSES: &str = "ipaddresses";
const SERVICES: &str = "services/specs";
/// Prefix of cluster IP claims. Older versions stored these as bare keys too.
const CLUSTER_IP_PREFIX: &str = "clusterip/";

/// Key of a claim.
pub(crate) fn key(claim: &str) -> Bytes {
    match claim.strip_prefix(CLUSTER_IP_PREFIX) {
        Some(address) => storage::key(ADDRESSES, None, address),
        None => bare_key(claim),
    }
}

/// Returns the key of a claim that is not stored as an API object.
pub(crate) fn bare_key(claim: &str) -> Bytes {
    Bytes::from(format!("/registry/claims/{claim}"))
}

/// Returns the operation that allocates a claim to the object at key `holder`.
pub(crate) fn allocate(storage: &Storage, claim: &str, holder: &Bytes, object: &Value) -> Result<Op, Status> {
    let Some(address) = claim.strip_prefix(CLUSTER_IP_PREFIX) else {
        return Ok(Op::Put { key: key(claim), value: holder.clone(), stamp: None, lease: 0 });
    };
    let metadata = &object["metadata"];
    let text = |field: &str| metadata[field].as_str().unwrap_or_default();
    put_address(storage, address, text("namespace"), text("name"))
}

/// Returns the keys of all claims of an object by scanning, for objects that cannot be decoded.
pub(crate) fn held_by(snapshot: &Snapshot, holder: &Bytes) -> Vec<Bytes> {
    let (claims, addresses) = (bare_key(""), storage::prefix(ADDRESSES, None));
    let bare = snapshot.prefix(&claims).filter(|(_, entry)| entry.value == *holder);
    let ip_addresses = snapshot.prefix(&addresses).filter(|(_, entry)| is_address_of(entry, holder));
    bare.chain(ip_addresses).map(|(key, _)| key.clone()).collect()
}

/// Whether `holder` still holds a claim. After an IPAddress is deleted manually, another Service may have the address.
pub(crate) fn is_held(snapshot: &Snapshot, claim: &str, holder: &Bytes) -> bool {
    let entry = snapshot.get(&key(claim));
    entry.is_some_and(|entry| {
        if claim.starts_with(CLUSTER_IP_PREFIX) { is_address_of(entry, holder) } else { entry.value == *holder }
    })
}

fn is_address_of(entry: &Entry, holder: &Bytes) -> bool {
    let address = storage::decode(entry).unwrap_or_default();
    let parent = &address["spec"]["parentRef"];
    let name = parent["name"].as_str().unwrap_or_default();
    parent["resource"] == "services" && storage::key(SERVICES, parent["namespace"].as_str(), name) == *holder
}

fn put_address(storage: &Storage, address: &str, namespace: &str, name: &str) -> Result<Op, Status> {
    let object = ip_address(address, namespace, name, &storage.new_uid(), storage.clock().now());
    let (value, stamp) = storage::encode(&object)?;
    Ok(Op::Put { key: storage::key(ADDRESSES, None, address), value, stamp: Some(stamp), lease: 0 })
}

/// Builds the IPAddress of a Service, as upstream's allocator does.
fn ip_address(address: &str, namespace: &str, name: &str, uid: &str, now: Timestamp) -> Value {
    let family = if address.contains(':') { "IPv6" } else { "IPv4" };
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "IPAddress",
        "metadata": {
            "name": address, "uid": uid, "generation": 1, "creationTimestamp": meta::time(now),
            "labels": {
                "ipaddress.kubernetes.io/ip-family": family,
                "ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io",
            },
        },
        "spec": {"parentRef": {"resource": "services", "namespace": namespace, "name": name}},
    })
}

/// Migrates the bare cluster IP keys of older versions to IPAddress objects.
pub(crate) fn migrate_legacy_keys(storage: &Storage, snapshot: &Snapshot, txn: &mut Txn) -> Result<(), Status> {
    let prefix = bare_key(CLUSTER_IP_PREFIX);
    for (old, entry) in snapshot.prefix(&prefix) {
        txn.then.push(Op::Delete { key: old.clone() });
        let holder = String::from_utf8_lossy(&entry.value).into_owned();
        let address = String::from_utf8_lossy(old).rsplit('/').next().unwrap_or_default().to_owned();
        let mut parts = holder.rsplit('/');
        let (Some(name), Some(namespace)) = (parts.next(), parts.next()) else { continue };
        let new = storage::key(ADDRESSES, None, &address);
        if snapshot.get(&new).is_none() {
            txn.compare.push(Compare::ModRevision(new, 0));
            txn.then.push(put_address(storage, &address, namespace, name)?);
        }
    }
    Ok(())
}

/// Looks up free values in one snapshot.
pub(crate) struct SnapshotAllocator<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) storage: &'a Storage,
}

impl Claims for SnapshotAllocator<'_> {
    fn is_free(&self, claim: &str) -> bool {
        self.snapshot.get(&key(claim)).is_none()
    }

    fn random(&self, bound: usize) -> usize {
        self.storage.random().below(bound)
    }

    fn service_ranges(&self) -> Vec<Cidr> {
        storage::objects(self.snapshot, "servicecidrs", None, is_ready).iter().flat_map(ranges).collect()
    }

    fn service_families(&self) -> &[&'static str] {
        if self.storage.dual_stack { &["IPv4", "IPv6"] } else { &["IPv4"] }
    }
}

fn is_ready(cidr: &Value) -> bool {
    !is_terminating(cidr) && condition(cidr, "Ready").is_some()
}

fn ranges(cidr: &Value) -> Vec<Cidr> {
    let parse = |text: &Value| {
        let (address, length) = text.as_str()?.split_once('/')?;
        Some((address.parse::<IpAddr>().ok()?, length.parse().ok()?))
    };
    cidr["spec"]["cidrs"].as_array().into_iter().flatten().filter_map(parse).collect()
}
