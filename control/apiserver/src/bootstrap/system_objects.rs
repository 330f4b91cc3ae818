//! Objects that describe the API server itself: upstream's default FlowSchemas and PriorityLevelConfigurations, and the
//! default ServiceCIDR.
//!
//! Missing objects are created. Existing ones are left unchanged, except for auto-updated
//! FlowSchemas and PriorityLevelConfigurations.

use corten_api::status::Status;
use corten_kinds::{AnyKind, KINDS, Operation, Warnings, WriteContext};
use corten_store::{Snapshot, Txn};
use serde_json::{Value, json};

use super::Addresses;
use crate::authn::legacy_token_usage;
use crate::encoding::decode;
use crate::flow_control::defaults;
use crate::meta;
use crate::storage::claims::{self, SnapshotAllocator};
use crate::storage::{self, Storage};
use crate::write::managed_fields;

/// Writes missing and outdated objects, if there are any.
pub(crate) async fn ensure(storage: &Storage, addresses: &Addresses) -> Result<(), Status> {
    let plan = || plan(storage, addresses, &storage.snapshot());
    super::commit_plan(storage, "write the API server's bootstrap objects", &plan).await
}

fn plan(storage: &Storage, addresses: &Addresses, snapshot: &Snapshot) -> Result<Txn, Status> {
    let mut txn = Txn::default();
    for (object, status) in objects(storage, addresses) {
        let named = |kind: &&corten_kinds::KindRef| {
            object["kind"] == kind.names().kind && object["apiVersion"] == kind.names().api_version()
        };
        let Some(kind) = KINDS.iter().find(named) else { continue };
        let metadata = &object["metadata"];
        let name = metadata["name"].as_str().unwrap_or_default();
        let key = storage::key(kind.storage(), metadata["namespace"].as_str(), name);
        let (object, revision) = match snapshot.get(&key) {
            None => (Some(new_object(storage, snapshot, &**kind, object, status)?), 0),
            Some(_) if !defaults::is_auto_updated(&object) => continue,
            Some(entry) => {
                (updated_object(storage, snapshot, &**kind, &object, &storage::decode(entry)?)?, entry.mod_revision)
            }
        };
        let Some(object) = object else { continue };
        storage::put_at(&mut txn, key, revision, &object)?;
    }
    claims::migrate_legacy_keys(storage, snapshot, &mut txn)?;
    Ok(txn)
}

/// Returns the stored object with the default spec, if it is auto-updated and its spec differs.
fn updated_object(
    storage: &Storage,
    snapshot: &Snapshot,
    kind: &dyn AnyKind,
    desired: &Value,
    old: &Value,
) -> Result<Option<Value>, Status> {
    if !defaults::is_auto_updated(old) || desired["spec"] == old["spec"] {
        return Ok(None);
    }
    let mut old = old.clone();
    let managers = managed_fields::take(&mut old);
    decode::settle_empty(kind, &mut old);
    let mut new = old.clone();
    new["spec"] = desired["spec"].clone();
    let (claims, warnings) = (&SnapshotAllocator { snapshot, storage }, &Warnings::default());
    let cx = WriteContext { now: storage.clock().now(), claims, user: None, warnings };
    let mut new = kind.process(new, Operation::Update { old: &old }, &cx)?;
    decode::settle_empty(kind, &mut new);
    let differs = new["spec"] != old["spec"];
    managed_fields::put(&mut new, managers);
    Ok(differs.then_some(new))
}

/// Builds the object to store: applies its kind's defaulting and validation, and sets its initial status condition.
pub(super) fn new_object(
    storage: &Storage,
    snapshot: &Snapshot,
    kind: &dyn AnyKind,
    mut object: Value,
    status: Value,
) -> Result<Value, Status> {
    let now = storage.clock().now();
    object["metadata"]["uid"] = storage.new_uid().into();
    object["metadata"]["creationTimestamp"] = meta::time(now);
    let (claims, warnings) = (&SnapshotAllocator { snapshot, storage }, &Warnings::default());
    let cx = WriteContext { now, claims, user: None, warnings };
    let mut object = kind.process(object, Operation::Create, &cx)?;
    if let Value::Object(mut condition) = status {
        condition.insert("lastTransitionTime".to_owned(), meta::time(now));
        object["status"]["conditions"] = json!([condition]);
    }
    decode::settle_empty(kind, &mut object);
    Ok(object)
}

/// Returns the objects, each with its initial status condition or null.
fn objects(storage: &Storage, addresses: &Addresses) -> Vec<(Value, Value)> {
    let mut all: Vec<(Value, Value)> = defaults::levels().into_iter().map(|level| (level, Value::Null)).collect();
    all.extend(defaults::schemas().into_iter().map(|schema| {
        let found = defaults::not_dangling_condition(&schema);
        (schema, found)
    }));
    let ready = json!({"type": "Ready", "status": "True", "reason": "", "message": "Kubernetes Service CIDR is ready"});
    all.push((service_range(addresses), ready));
    // Records when tracking of legacy service account token usage began.
    let tracking = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {"name": "kube-apiserver-legacy-service-account-token-tracking", "namespace": "kube-system"},
        "data": {"since": legacy_token_usage::day(storage.clock().now())},
    });
    all.push((tracking, Value::Null));
    all
}

/// The ServiceCIDR of the ranges that the server was started with.
pub(crate) fn service_range(addresses: &Addresses) -> Value {
    let (network, length) = addresses.service_range;
    let second = addresses.second_service_range.map(|(network, length)| format!("{network}/{length}"));
    let ranges: Vec<String> = [format!("{network}/{length}")].into_iter().chain(second).collect();
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
        "metadata": {"name": "kubernetes", "finalizers": ["networking.k8s.io/service-cidr-finalizer"]},
        "spec": {"cidrs": ranges},
    })
}
