//! Admission control: mutation and validation of requests beyond the rules of their kind.
//!
//! [`Admission`] has three phases, which the write pipeline calls once per attempt and without holding a lock:
//! `mutate` (built-in [`PLUGINS`], then the policies and webhooks of [`dynamic`]), `authorize` ([`guards`]: checks that
//! depend on the user and the object), and `validate` (in the order of `mutate`). ResourceQuota is charged in the
//! commit itself; see [`quota`].

mod certificate_signers;
mod chain;
mod default_class;
mod dynamic;
mod external_ips;
mod guards;
mod images;
mod legacy_tokens;
mod limit_ranger;
mod local_volumes;
mod mountable_secrets;
mod namespace_lifecycle;
mod node_restriction;
mod node_taints;
mod pod_resize;
mod pod_resources;
mod pod_security;
mod priority;
pub(crate) mod quota;
pub(crate) mod replicated_volumes;
mod request;
mod runtime_class;
mod service_account;
mod storage_protection;
mod tolerations;
pub(crate) mod topology_labels;
mod volume_resize;

pub use corten_admin_api::config::OptionalPlugin;
use corten_api::names::Names;
use corten_api::status::Status;
use corten_store::Snapshot;
use serde_json::Value;

use crate::meta::append;
use crate::storage;

pub(crate) use chain::Admission;
pub(crate) use dynamic::type_checking;
pub use guards::SystemWrite;
pub use images::{ImagePolicy, ImageUse};
pub(crate) use pod_security::is_restricted;
pub(crate) use request::{AdmissionOperation, AdmissionRequest, Origin};

/// The built-in admission plugins, in execution order.
static PLUGINS: &[&dyn Plugin] = &[
    &limit_ranger::LimitRanger,
    &service_account::ServiceAccount,
    &mountable_secrets::MountableSecrets,
    &node_taints::TaintNodesByCondition,
    &pod_security::PodSecurity,
    &priority::Priority,
    &tolerations::DefaultTolerationSeconds,
    &default_class::STORAGE,
    &storage_protection::StorageObjectInUseProtection,
    &volume_resize::PersistentVolumeClaimResize,
    &local_volumes::LocalVolumes,
    &replicated_volumes::ReplicatedVolumes,
    &runtime_class::RuntimeClass,
    &default_class::INGRESS,
    &external_ips::DenyServiceExternalIps,
    &topology_labels::PodTopologyLabels,
    &pod_resize::PodResizeValidator,
    &legacy_tokens::LegacyTokens,
    &images::ImageIsolation,
];

/// Whether built-in plugins mutate this kind. They receive it with its defaults.
pub(crate) fn needs_defaults(names: &Names) -> bool {
    PLUGINS.iter().any(|plugin| plugin.mutates(names))
}

/// A built-in mutating or validating admission plugin.
trait Plugin: Sync {
    /// Returns whether the plugin mutates objects of this kind.
    fn mutates(&self, _names: &Names) -> bool {
        false
    }
    /// Mutates an object that is defaulted but not yet validated.
    fn admit(&self, _write: &Attempt<'_>, _object: &mut Value) -> Result<(), Status> {
        Ok(())
    }
    /// Validates the object as it will be stored. Called for every kind.
    fn validate(&self, _write: &Attempt<'_>, _object: &Value) -> Result<(), Status> {
        Ok(())
    }
}

/// An admission request as built-in plugins see it, with the cluster state to look other objects up in.
pub(crate) struct Attempt<'a> {
    request: &'a AdmissionRequest<'a>,
    snapshot: &'a Snapshot,
    admission: &'a Admission,
    is_mutating: bool,
}

impl<'a> std::ops::Deref for Attempt<'a> {
    type Target = AdmissionRequest<'a>;

    fn deref(&self) -> &Self::Target {
        self.request
    }
}

impl Attempt<'_> {
    fn names(&self) -> &Names<'_> {
        self.kind.stored()
    }

    fn is(&self, group: &str, kind: &str) -> bool {
        is(self.names(), group, kind)
    }

    /// Returns a 403 that names the object. As upstream, it has no generated name yet while it is mutated.
    fn forbidden(&self, object: &Value, why: &str) -> Status {
        let field = if self.is_mutating && self.generates_name { "generateName" } else { "name" };
        let name = object["metadata"][field].as_str().unwrap_or_default();
        Status::forbidden(self.kind.names(), name, why)
    }

    /// Looks up another object in the snapshot.
    fn find(&self, storage: &str, namespace: Option<&str>, name: &str) -> Result<Option<Value>, Status> {
        storage::find(self.snapshot, storage, namespace, name)
    }

    /// Lists the objects of a kind in one or all namespaces, skipping those that cannot be decoded.
    fn all(&self, storage: &str, namespace: Option<&str>) -> Vec<Value> {
        storage::objects(self.snapshot, storage, namespace, |_| true)
    }
}

fn is(names: &Names, group: &str, kind: &str) -> bool {
    names.group == group && names.kind == kind
}

fn is_pod(names: &Names) -> bool {
    is(names, "", "Pod")
}

/// Returns the items of a list field; empty if absent.
fn list<'a>(object: &'a Value, field: &str) -> &'a [Value] {
    object[field].as_array().map(Vec::as_slice).unwrap_or_default()
}
