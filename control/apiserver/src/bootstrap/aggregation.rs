//! Objects of the aggregation layer: a local APIService for each served group version, and the ConfigMap from which
//! extension API servers learn how to authenticate requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_api::status::Status;
use corten_kinds::local_api_service_condition;
use corten_pki::{FRONT_PROXY_CLIENT, Pki};
use corten_store::{Compare, Op, Revision, Snapshot, Txn};
use serde_json::{Value, json};

use super::system_objects::new_object;
use crate::aggregator::{API_SERVICES, EXTRA_PREFIX, GROUP_HEADER, UID_HEADER, USER_HEADER};
use crate::discovery::{group_priority, version_priority};
use crate::storage::kinds::Kinds;
use crate::storage::placeholder::MANAGED_LABEL;
use crate::storage::{self, Storage};

const CONFIG_MAP: &str = "extension-apiserver-authentication";
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Keeps the objects current.
pub(crate) async fn run(storage: Arc<Storage>, pki: Arc<Pki>) {
    loop {
        match reconcile(&storage, &pki).await {
            Ok(revision) => tokio::select! {
                () = storage::changed(storage.store(), storage::prefix(API_SERVICES, None), revision) => {}
                () = storage::changed(storage.store(), config_map_key(), revision) => {}
                () = storage.kinds_changed(revision) => {}
            },
            Err(status) => {
                tracing::debug!(error = status.message, "cannot register the local APIServices; retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Writes what is missing or outdated, and returns the revision that it compared with. After a conflict, the change
/// that caused it has a later revision.
pub(crate) async fn reconcile(storage: &Storage, pki: &Pki) -> Result<Revision, Status> {
    let snapshot = storage.snapshot();
    let mut plan = Plan { storage, snapshot: &snapshot, kinds: &storage.kinds(), txn: Txn::default() };
    plan.api_services()?;
    plan.config_map(pki)?;
    let txn = plan.txn;
    if !txn.then.is_empty() {
        storage.transact_independent(txn).await?;
    }
    Ok(snapshot.revision())
}

struct Plan<'a> {
    storage: &'a Storage,
    snapshot: &'a Snapshot,
    kinds: &'a Kinds,
    txn: Txn,
}

impl Plan<'_> {
    fn api_services(&mut self) -> Result<(), Status> {
        let mut missing = desired_api_services(self.kinds);
        let prefix = storage::prefix(API_SERVICES, None);
        for (key, entry) in self.snapshot.prefix(&prefix) {
            let mut object = storage::decode(entry)?;
            let is_served = missing.remove(object["metadata"]["name"].as_str().unwrap_or_default()).is_some();
            if object["spec"]["service"].is_object() {
                continue;
            }
            // Built-in groups stay: during an upgrade, another server may serve some that this one does not know.
            let is_obsolete = object["metadata"]["labels"][MANAGED_LABEL] == "true" && !is_served;
            let mut conditions = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
            if is_obsolete && object["metadata"]["finalizers"].is_null() {
                self.txn.compare.push(Compare::ModRevision(key.clone(), entry.mod_revision));
                self.txn.then.push(Op::Delete { key: key.clone() });
            } else if !conditions.iter().any(|condition| condition["reason"] == "Local") {
                // It named a Service before.
                conditions.retain(|condition| condition["type"] != "Available");
                conditions.insert(0, json!(local_api_service_condition(self.storage.clock().now())));
                object["status"]["conditions"] = conditions.into();
                storage::put_at(&mut self.txn, key.clone(), entry.mod_revision, &object)?;
            }
        }
        for (name, object) in missing {
            self.create(storage::key(API_SERVICES, None, &name), "apiregistration.k8s.io", object)?;
        }
        Ok(())
    }

    /// Restores the keys that lack this cluster's value. Further CAs and names, added by the administrator, stay.
    fn config_map(&mut self, pki: &Pki) -> Result<(), Status> {
        let entry = self.snapshot.get(&config_map_key());
        let mut object = match entry {
            Some(entry) => storage::decode(entry)?,
            None => {
                json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": CONFIG_MAP, "namespace": "kube-system"}})
            }
        };
        let certificates =
            [("client-ca-file", pki.ca_pem()), ("requestheader-client-ca-file", pki.front_proxy_ca_pem())];
        let lists = [
            ("requestheader-allowed-names", FRONT_PROXY_CLIENT),
            ("requestheader-extra-headers-prefix", EXTRA_PREFIX),
            ("requestheader-group-headers", GROUP_HEADER),
            ("requestheader-uid-headers", UID_HEADER),
            ("requestheader-username-headers", USER_HEADER),
        ];
        // A backdated copy may follow the CA's certificate. Each server signs its own, and any of them will do.
        let end = "-----END CERTIFICATE-----";
        let count = |text: &str| text.matches(end).count();
        let stored = |key: &str| object["data"][key].as_str().unwrap_or_default();
        let certificates = certificates.map(|(key, pem)| {
            let first = pem.split_inclusive(end).next().unwrap_or(pem).trim();
            let value = match pki.rotation() {
                Some(rotation) => Some(rotation.update_bundle(stored(key), pem)).filter(|new| new != stored(key)),
                None => (!stored(key).contains(first) || count(stored(key)) < count(pem)).then(|| pem.to_owned()),
            };
            Some((key, value?))
        });
        let lists = lists.map(|(key, item)| (!stored(key).contains(item)).then(|| (key, json!([item]).to_string())));
        let mut is_current = true;
        for (key, value) in certificates.into_iter().chain(lists).flatten() {
            object["data"][key] = value.into();
            is_current = false;
        }
        match entry {
            None => self.create(config_map_key(), "", object),
            Some(_) if is_current => Ok(()),
            Some(entry) => storage::put_at(&mut self.txn, config_map_key(), entry.mod_revision, &object),
        }
    }

    fn create(&mut self, key: Bytes, group: &str, object: Value) -> Result<(), Status> {
        let kind = self.kinds.find_kind(group, "v1", object["kind"].as_str().unwrap_or_default());
        let kind = kind.ok_or_else(|| Status::internal(format!("{} is not served", object["kind"])))?;
        match new_object(self.storage, self.snapshot, &**kind, object, Value::Null) {
            Ok(object) => storage::put_at(&mut self.txn, key, 0, &object),
            // One invalid object must not keep the others from being written.
            Err(status) => {
                tracing::warn!(error = status.message, "cannot register an APIService");
                Ok(())
            }
        }
    }
}

fn config_map_key() -> Bytes {
    storage::key("configmaps", Some("kube-system"), CONFIG_MAP)
}

/// Returns the APIServices of the served group versions, by name.
fn desired_api_services(kinds: &Kinds) -> BTreeMap<String, Value> {
    let mut all = BTreeMap::new();
    for kind in kinds.all().filter(|kind| kind.names().group != "apiregistration.k8s.io") {
        let (group, version) = (kind.names().group, kind.names().version);
        let is_custom = kind.custom().is_some();
        all.entry(format!("{version}.{group}")).or_insert_with_key(|name: &String| {
            let mut spec = json!({
                "version": version,
                "groupPriorityMinimum": group_priority(group), "versionPriority": version_priority(group, version, is_custom),
            });
            if !group.is_empty() {
                spec["group"] = group.into();
            }
            let managed = if is_custom { "true" } else { "onstart" };
            json!({
                "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
                "metadata": {"name": name, "labels": {MANAGED_LABEL: managed}}, "spec": spec,
            })
        });
    }
    all
}
