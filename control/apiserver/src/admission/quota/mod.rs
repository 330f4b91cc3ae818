//! ResourceQuota: tracks and limits resource usage per namespace.
//!
//! An object and its quota charges are written in one transaction, so usage is exact at every revision. A write that
//! was admitted before a quota began limiting a resource, but commits after it, is charged again: every counted write
//! requires the namespace's fence to be unchanged, and a quota that limits something new advances the fence. Writes
//! that commit while the quota computes its initial usage are picked up by a recount (see `recount`). A quota is also
//! recounted when a client writes its status.
//!
//! Wording: k8s.io/apiserver/pkg/admission/plugin/resourcequota of Kubernetes v1.36.

mod matching;
mod recount;
mod released;
mod usage;

use std::collections::BTreeMap;
use std::time::Duration;

use corten_api::names::{Names, Scope};
use corten_api::quantity::Quantity;
use corten_api::status::Status;
use corten_kinds::{AnyKind, Subresource};
use corten_store::{Entry, Snapshot};
use serde_json::{Map, Value, json};

use super::pod_resources::{Amounts, amounts};
use super::{Attempt, is, is_pod, list};
use crate::storage::commit::{Charge, Charges, Fence};
use crate::storage::{self, Storage};

pub(crate) use recount::{recount_all, recount_if_needed};

const STORAGE: &str = "resourcequotas";

/// Computes a write's charges against the quotas of its namespace, and rejects it if one is exceeded. `new` is `None`
/// if the write removes the object.
pub(super) fn charges(write: &Attempt<'_>, new: Option<&Value>) -> Result<Charges, Status> {
    let (Some(namespace), names) = (write.namespace, write.names()) else { return Ok(Charges::default()) };
    if !usage::is_counted(names) {
        return Ok(Charges::default());
    }
    let moves = new.is_some_and(|new| needs_recount(write, new));
    let mut charges = Charges { list: Vec::new(), fence: Some(Fence::read(write.snapshot, namespace, moves)) };
    for (key, entry) in write.snapshot.prefix(&storage::prefix(STORAGE, Some(namespace))) {
        let Ok(quota) = storage::decode(entry) else { continue };
        let object = new.or(write.old).unwrap_or(&Value::Null);
        let itself = is_quota(names) && object["metadata"]["name"] == quota["metadata"]["name"];
        if itself {
            continue;
        }
        let delta = delta(&quota, names, write.old, new);
        if let Some(new) = new.filter(|_| write.old.is_none()) {
            check_required_resources(write, &quota, new)?;
        }
        if delta.values().all(|change| change.is_zero()) {
            continue;
        }
        // A status reports what has already happened, so it is charged even beyond the limit.
        if let Some(new) = new.filter(|_| write.subresource != Some(Subresource::Status)) {
            check_hard_limits(write, &quota, &delta, new)?;
        }
        charges.list.push(Charge { key: key.clone(), revision: entry.mod_revision, quota: apply_delta(quota, &delta) });
    }
    Ok(charges)
}

/// Returns the conflict error for a write that ran out of retries on quota conflicts.
pub(crate) fn conflict_error(charges: &Charges) -> Status {
    let quota = charges.list.first().map_or(&Value::Null, |charge| &charge.quota);
    let kind = Names::new("", "v1", "", STORAGE);
    Status::modified(&kind, quota["metadata"]["name"].as_str().unwrap_or_default())
}

/// Computes the status of a quota that is new or whose hard limits or scope selector changed.
pub(super) fn init_status(write: &Attempt<'_>, quota: &mut Value) {
    if limits_changed(write, quota) {
        let include_self = write.old.is_none();
        compute_status(&write.admission.storage, write.snapshot, write.namespace, quota, include_self);
    }
}

/// Returns whether this write changes a quota's status, by computing it or by a status update. Such a quota must be
/// recounted after the commit.
fn needs_recount(write: &Attempt<'_>, quota: &Value) -> bool {
    is_quota(write.names()) && write.old.is_none_or(|old| old["status"] != quota["status"])
}

/// Returns whether a quota is new or its hard limits or scope selector changed.
fn limits_changed(write: &Attempt<'_>, quota: &Value) -> bool {
    let hard = |quota: &Value| quota["spec"]["hard"].as_object().cloned().unwrap_or_default();
    let differs = |old: &Value| {
        old["status"]["hard"] != Value::from(hard(quota))
            || old["spec"]["scopeSelector"] != quota["spec"]["scopeSelector"]
    };
    is_quota(write.names()) && write.old.is_none_or(differs)
}

/// Computes a quota's status from the stored objects. `include_self` also counts the quota itself, if it is not stored
/// yet.
fn compute_status(
    storage: &Storage,
    snapshot: &Snapshot,
    namespace: Option<&str>,
    quota: &mut Value,
    include_self: bool,
) {
    let hard = quota["spec"]["hard"].as_object().cloned().unwrap_or_default();
    let mut used: BTreeMap<&String, Quantity> = hard.keys().map(|name| (name, Quantity::ZERO)).collect();
    let mut add_usage = |names: &Names, object: &Value| {
        if matching::matches(quota, names, object) {
            for (name, amount) in usage::evaluate(names, object) {
                if let Some(sum) = used.get_mut(&name) {
                    *sum += amount;
                }
            }
        }
    };
    for kind in storage.kinds().stored().filter(|kind| kind.scope() == Scope::Namespaced) {
        let names = kind.names();
        if hard.keys().any(|resource| usage::may_use(names, resource)) {
            let objects = storage::objects(snapshot, kind.storage(), namespace, |_| true);
            objects.iter().for_each(|object| add_usage(names, object));
        }
    }
    if include_self && let Some(kind) = kind() {
        add_usage(kind.names(), quota);
    }
    let used: Map<String, Value> =
        used.into_iter().map(|(name, amount)| (name.clone(), amount.to_string().into())).collect();
    if hard.is_empty() {
        quota["status"] = json!({});
    } else {
        quota["status"] = json!({"hard": hard, "used": used});
    }
}

fn kind() -> Option<&'static dyn AnyKind> {
    corten_kinds::builtin("", "ResourceQuota").map(|kind| &**kind)
}

fn is_quota(names: &Names) -> bool {
    is(names, "", "ResourceQuota")
}

/// Returns the change in usage of the resources that the quota limits.
fn delta(quota: &Value, names: &Names, old: Option<&Value>, new: Option<&Value>) -> Amounts {
    let bounded = quota["status"]["hard"].as_object();
    let mut delta = Amounts::new();
    for (object, sign) in [(old, false), (new, true)] {
        let Some(object) = object.filter(|object| matching::matches(quota, names, object)) else { continue };
        for (name, amount) in usage::evaluate(names, object) {
            if bounded.is_some_and(|bounded| bounded.contains_key(&name)) {
                let change = delta.entry(name).or_default();
                if sign { *change += amount } else { *change -= amount }
            }
        }
    }
    delta
}

/// Requires each container of a pod to specify the CPU and memory requests and limits that the quota constrains,
/// unless the pod has pod-level resources.
fn check_required_resources(write: &Attempt<'_>, quota: &Value, pod: &Value) -> Result<(), Status> {
    const REQUIRED_RESOURCES: [&str; 6] =
        ["cpu", "limits.cpu", "limits.memory", "memory", "requests.cpu", "requests.memory"];
    let has_pod_level =
        ["requests", "limits"].iter().any(|field| !amounts(&pod["spec"]["resources"][field]).is_empty());
    if !is_pod(write.names()) || has_pod_level || !matching::matches(quota, write.names(), pod) {
        return Ok(());
    }
    let bounded = quota["status"]["hard"].as_object();
    let containers = || list(&pod["spec"], "containers").iter().chain(list(&pod["spec"], "initContainers"));
    let mut missing = Vec::new();
    for resource in REQUIRED_RESOURCES.iter().filter(|name| bounded.is_some_and(|bounded| bounded.contains_key(**name)))
    {
        let (field, name) = resource.split_once('.').unwrap_or(("requests", resource));
        let mut names: Vec<&str> = containers()
            .filter(|container| container["resources"][field][name].is_null())
            .filter_map(|container| container["name"].as_str())
            .collect();
        if !names.is_empty() {
            names.sort_unstable();
            missing.push(format!("{resource} for: {}", names.join(",")));
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let name = quota["metadata"]["name"].as_str().unwrap_or_default();
    Err(write.forbidden(pod, &format!("failed quota: {name}: must specify {}", missing.join("; "))))
}

/// Rejects the write if an increase in usage exceeds a hard limit.
fn check_hard_limits(write: &Attempt<'_>, quota: &Value, delta: &Amounts, object: &Value) -> Result<(), Status> {
    let (hard, mut used) = (amounts(&quota["status"]["hard"]), amounts(&quota["status"]["used"]));
    let amount_of = |amounts: &Amounts, name: &String| amounts.get(name).copied().unwrap_or_default();
    let exceeded = |used: &Amounts| {
        let more = delta.iter().filter(|(_, more)| **more > Quantity::ZERO);
        let exceeded = more.filter(|(name, more)| amount_of(used, name) + **more > amount_of(&hard, name));
        exceeded.map(|(name, _)| name).collect::<Vec<_>>()
    };
    let is_claim = is(write.names(), "", "PersistentVolumeClaim");
    let released = write.namespace.filter(|_| is_claim).map(|name| released::storage_of(write.snapshot, name));
    let released = released.unwrap_or_default();
    released.iter().for_each(|(name, amount)| *used.entry(name.clone()).or_default() += *amount);
    if exceeded(&used).is_empty() {
        return Ok(());
    }
    discount_stuck_pods(write, quota, &mut used);
    let exceeded = exceeded(&used);
    if exceeded.is_empty() {
        return Ok(());
    }
    let show = |amounts: &Amounts| {
        let pairs = exceeded.iter().map(|name| format!("{name}={}", amount_of(amounts, name)));
        pairs.collect::<Vec<_>>().join(",")
    };
    let name = quota["metadata"]["name"].as_str().unwrap_or_default();
    let mut why =
        format!("exceeded quota: {name}, requested: {}, used: {}, limited: {}", show(delta), show(&used), show(&hard));
    if exceeded.iter().any(|name| released.contains_key(*name)) {
        why += &format!("; deleted claims hold {} until their VolumeSnapshots are deleted", show(&released));
    }
    Err(write.forbidden(object, &why))
}

/// Subtracts the usage of pods stuck terminating past their grace period, for example on a lost node, so that they do
/// not block new pods.
fn discount_stuck_pods(write: &Attempt<'_>, quota: &Value, used: &mut Amounts) {
    let (names, clock) = (write.names(), write.admission.storage.clock());
    if !is_pod(names) {
        return;
    }
    let is_overdue = |pod: &Value| {
        let end = pod["metadata"]["deletionTimestamp"].as_str().and_then(|text| text.parse().ok());
        let grace = pod["metadata"]["deletionGracePeriodSeconds"].as_u64().map(Duration::from_secs);
        end.zip(grace).is_some_and(|(end, grace)| clock.since(end) > grace)
    };
    // Few pods are terminating, so scan the raw bytes and decode only those.
    let is_terminating =
        |entry: &Entry| entry.value.split(|byte| *byte == b'"').any(|word| word == b"deletionTimestamp");
    let prefix = storage::prefix(write.kind.storage(), write.namespace);
    let pods = write.snapshot.prefix(&prefix);
    let terminating =
        pods.filter(|(_, entry)| is_terminating(entry)).filter_map(|(_, entry)| storage::decode(entry).ok());
    for pod in terminating.filter(|pod| is_overdue(pod) && matching::matches(quota, names, pod)) {
        // Object counts still include the pod.
        for (name, amount) in usage::evaluate(names, &pod).into_iter().filter(|(name, _)| !name.starts_with("count/")) {
            if let Some(used) = used.get_mut(&name) {
                *used -= amount;
            }
        }
    }
}

/// Returns the quota with `delta` added to `status.used`.
fn apply_delta(mut quota: Value, delta: &Amounts) -> Value {
    let used = amounts(&quota["status"]["used"]);
    for (name, change) in delta.iter().filter(|(_, change)| !change.is_zero()) {
        let now = (used.get(name).copied().unwrap_or_default() + *change).max(Quantity::ZERO);
        quota["status"]["used"][name] = now.to_string().into();
    }
    quota
}
