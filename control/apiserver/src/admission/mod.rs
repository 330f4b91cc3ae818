//! Admission control: mutation and validation of requests beyond the rules of their kind.
//!
//! [`Admission`] has three phases, which the write pipeline calls once per attempt and without holding a lock:
//! `mutate` (built-in [`PLUGINS`], then hooks), `authorize` ([`guards`]: checks that depend on the user and the object),
//! and `validate` (built-in plugins, then hooks). ResourceQuota is charged in the commit itself; see [`quota`].

mod certificate_signers;
mod chain;
mod guards;
mod ingress_class;
mod legacy_tokens;
mod limit_ranger;
mod namespace_lifecycle;
mod node_restriction;
mod node_taints;
mod pod_resources;
mod pod_security;
mod priority;
pub(crate) mod quota;
mod request;
mod runtime_class;
mod service_account;
mod storage_class;
mod storage_protection;
mod tolerations;
pub(crate) mod topology_labels;
mod volume_resize;

use corten_api::names::Names;
use corten_api::status::Status;
use corten_store::Snapshot;
use serde_json::{Value, json};

use crate::storage;

pub(crate) use chain::Admission;
pub use request::{AdmissionHook, AdmissionOperation, AdmissionRequest};

/// Every plugin, in the order in which they have their say.
static PLUGINS: &[&dyn Plugin] = &[
    &limit_ranger::LimitRanger,
    &service_account::ServiceAccount,
    &node_taints::TaintNodesByCondition,
    &pod_security::PodSecurity,
    &priority::Priority,
    &tolerations::DefaultTolerationSeconds,
    &storage_class::DefaultStorageClass,
    &storage_protection::StorageObjectInUseProtection,
    &volume_resize::PersistentVolumeClaimResize,
    &runtime_class::RuntimeClass,
    &ingress_class::DefaultIngressClass,
    &topology_labels::PodTopologyLabels,
    &legacy_tokens::LegacyTokens,
];

/// Something that changes or judges objects on their way in.
trait Plugin: Sync {
    /// Whether it may change objects of this kind.
    fn changes(&self, _names: &Names) -> bool {
        false
    }
    /// Changes an object of such a kind. Its defaults are filled in, it is not judged yet.
    fn admit(&self, _write: &Attempt<'_>, _object: &mut Value) -> Result<(), Status> {
        Ok(())
    }
    /// Judges an object as it is to be stored. Asked for every kind.
    fn validate(&self, _write: &Attempt<'_>, _object: &Value) -> Result<(), Status> {
        Ok(())
    }
}

/// An admission request as built-in plugins see it, with the cluster state to look other objects up in.
pub(crate) struct Attempt<'a> {
    request: &'a AdmissionRequest<'a>,
    snapshot: &'a Snapshot,
    admission: &'a Admission,
}

impl<'a> std::ops::Deref for Attempt<'a> {
    type Target = AdmissionRequest<'a>;

    fn deref(&self) -> &Self::Target {
        self.request
    }
}

impl Attempt<'_> {
    fn names(&self) -> &'static Names {
        self.kind.stored()
    }

    fn is(&self, group: &str, kind: &str) -> bool {
        is(self.names(), group, kind)
    }

    fn forbidden(&self, object: &Value, why: &str) -> Status {
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        Status::forbidden(self.kind.names(), name, why)
    }

    /// Another object.
    fn find(&self, storage: &str, namespace: Option<&str>, name: &str) -> Result<Option<Value>, Status> {
        storage::find(self.snapshot, storage, namespace, name)
    }

    /// All objects of a kind, in one namespace or in all. One that is damaged has no say.
    fn all(&self, storage: &str, namespace: Option<&str>) -> Vec<Value> {
        all(self.snapshot, storage, namespace)
    }

    /// The class that is marked as the default one: the newest, of several as old the first by name.
    fn default_class(&self, storage: &str, marks: &[&str]) -> Option<Value> {
        let mut classes = self.all(storage, None);
        classes.retain(|class| marks.iter().any(|mark| class["metadata"]["annotations"][*mark] == "true"));
        let text = |class: &Value, field: &str| class["metadata"][field].as_str().unwrap_or_default().to_owned();
        classes.sort_by_key(|class| (std::cmp::Reverse(text(class, "creationTimestamp")), text(class, "name")));
        classes.into_iter().next()
    }
}

/// All objects of a kind that can be read, in one namespace or in all.
fn all(snapshot: &Snapshot, storage: &str, namespace: Option<&str>) -> Vec<Value> {
    let prefix = storage::prefix(storage, namespace);
    snapshot.prefix(&prefix).filter_map(|(_, entry)| storage::decode(entry).ok()).collect()
}

fn is(names: &Names, group: &str, kind: &str) -> bool {
    names.group == group && names.kind == kind
}

fn is_pod(names: &Names) -> bool {
    is(names, "", "Pod")
}

/// Appends to a list that may not be there.
fn append(object: &mut Value, field: &str, item: Value) {
    match &mut object[field] {
        Value::Array(list) => list.push(item),
        other => *other = json!([item]),
    }
}

/// The entries of a list that may not be there.
fn list<'a>(object: &'a Value, field: &str) -> &'a [Value] {
    object[field].as_array().map(Vec::as_slice).unwrap_or_default()
}
