//! The `eviction` subresource: pod deletion that respects PodDisruptionBudgets.
//!
//! Behaviour and wording: pkg/registry/core/pod/storage/eviction.go of Kubernetes v1.36.
//!
//! Invariant: a healthy pod is deleted only after its budget's `disruptionsAllowed` was decremented, in a write that
//! fails if the budget changed.

use corten_api::json::condition;
use corten_api::names::Names;
use corten_api::selector::Labels;
use corten_api::status::Status;
use corten_kinds::KindRef;
use serde_json::{Value, json};

use super::{admit_create, success};
use crate::encoding::decode;
use crate::handlers::verbs::delete::parse_options;
use crate::http::request::{Query, Request};
use crate::http::response::Response;
use crate::http::route::Target;
use crate::http::warnings::Warnings;
use crate::identity::Identity;
use crate::meta;
use crate::storage::{self, Storage};
use crate::write::managed_fields::{FieldManager, Tracking};
use crate::write::{DeleteOptions, Pipeline, Write};

/// Maximum size of `disruptedPods`. More means that the disruption controller is not confirming evictions.
const MAX_DISRUPTED_PODS: usize = 2000;
/// Retry delay for a budget that the controller has not observed yet.
const RETRY_AFTER_SECONDS: i64 = 10;
/// The API version that older clients send; its schema is the same.
const BETA: &str = "policy/v1beta1";

static EVICTION: Names = Names::new("policy", "v1", "Eviction", "");

/// Maximum attempts when the pod changes concurrently.
const ATTEMPTS: u32 = 20;

/// Why a pod may be evicted.
enum EvictionBasis {
    /// No budget applies, even if the pod changes.
    Unprotected,
    /// The pod is pending. Its budget applies once it runs.
    Pending,
    /// The named budget does not count the pod as healthy. It applies once the pod is.
    Unhealthy(String),
    /// The eviction must be charged to this budget.
    Budgeted(Value),
}

/// Evicts a pod if its budget allows it.
pub(crate) async fn evict(pipeline: &Pipeline, request: &Request, target: &Target) -> Result<Response, Status> {
    let storage = pipeline.storage();
    let eviction = read(request)?;
    let name = target.name();
    if eviction["metadata"]["name"].as_str().is_some_and(|given| given != name) {
        return Err(Status::bad_request("name in URL does not match name in Eviction object"));
    }
    let user = &request.user;
    for _ in 0..ATTEMPTS {
        let pod: Value = storage.get(target)?;
        let mut eviction = eviction.clone();
        admit_create(pipeline.admission(), request, target, Some(&pod), &mut eviction).await?;
        let requested = options(request, &eviction)?;
        let basis = eviction_basis(storage, target, &pod)?;
        let mut options = requested.clone();
        match &basis {
            EvictionBasis::Budgeted(budget) => {
                decrement_budget(pipeline, user, target, budget, name, options.dry_run).await?;
            }
            EvictionBasis::Pending | EvictionBasis::Unhealthy(_) if requested.version.is_none() => {
                options.version = pod["metadata"]["resourceVersion"].as_str().map(str::to_owned);
            }
            _ => {}
        }
        match (delete(pipeline, user, target, &pod, options).await, basis) {
            (Ok(()), _) => return Ok(success()),
            // The client did not set this precondition, so it does not see the conflict.
            (Err(status), EvictionBasis::Pending) if status.code == 409 && requested.version.is_none() => {}
            (Err(status), EvictionBasis::Unhealthy(budget)) if status.code == 409 && requested.version.is_none() => {
                return Err(budget_not_observed(&budget));
            }
            (Err(status), _) => return Err(status),
        }
    }
    Err(Status::modified(target.kind.names(), name))
}

fn eviction_basis(storage: &Storage, target: &Target, pod: &Value) -> Result<EvictionBasis, Status> {
    match pod["status"]["phase"].as_str().unwrap_or_default() {
        _ if pod["metadata"]["deletionTimestamp"].is_string() => return Ok(EvictionBasis::Unprotected),
        "Succeeded" | "Failed" => return Ok(EvictionBasis::Unprotected),
        "Pending" => return Ok(EvictionBasis::Pending),
        _ => {}
    }
    let mut found = budgets(storage, target.namespace.as_deref(), pod)?;
    let Some(budget) = found.pop() else { return Ok(EvictionBasis::Unprotected) };
    if !found.is_empty() {
        let why = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
        return Err(Status::failure(500, "", why));
    }
    if condition(pod, "Ready").is_none() && allows_unhealthy_eviction(&budget) {
        return Ok(EvictionBasis::Unhealthy(budget["metadata"]["name"].as_str().unwrap_or_default().to_owned()));
    }
    Ok(EvictionBasis::Budgeted(budget))
}

/// Sets the `DisruptionTarget` condition and deletes the pod.
async fn delete(
    pipeline: &Pipeline,
    user: &Identity,
    target: &Target,
    pod: &Value,
    mut options: DeleteOptions,
) -> Result<(), Status> {
    let same = options.uid.as_deref().is_none_or(|uid| pod["metadata"]["uid"] == *uid);
    let ended = ["Succeeded", "Failed"].contains(&pod["status"]["phase"].as_str().unwrap_or_default());
    if same && !ended && !options.dry_run {
        let version = set_disruption_target(pipeline, user, target, options.version.as_deref()).await?;
        options.version = options.version.and(version);
    }
    let pod = Target { subresource: None, ..target.clone() };
    pipeline.delete(Write::new(user, &pod, Tracking::Untracked), &options).await?;
    Ok(())
}

fn read(request: &Request) -> Result<Value, Status> {
    if !request.body.windows(BETA.len()).any(|part| part == BETA.as_bytes()) {
        return Ok(decode::object(request, &EVICTION)?.0);
    }
    let (mut value, findings) = decode::parse(request, (&EVICTION.api_version(), EVICTION.kind))?;
    if value["apiVersion"] == BETA {
        value["apiVersion"] = EVICTION.api_version().into();
    }
    Ok(decode::conform(&request.query, &EVICTION, value, findings)?.0)
}

fn options(request: &Request, eviction: &Value) -> Result<DeleteOptions, Status> {
    // Delete options come only from the body; the query parameters are create options.
    let options = parse_options(&Query::default(), &eviction["deleteOptions"])?;
    Ok(DeleteOptions { dry_run: request.is_dry_run() || options.dry_run, unreadable: false, ..options })
}

/// Whether a budget allows evicting unready pods without charging them.
fn allows_unhealthy_eviction(budget: &Value) -> bool {
    let status = &budget["status"];
    let number = |field: &str| status[field].as_i64().unwrap_or(0);
    budget["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow"
        || (number("currentHealthy") >= number("desiredHealthy") && number("desiredHealthy") > 0)
}

fn budget_kind() -> Result<&'static KindRef, Status> {
    let kind = corten_kinds::builtin("policy", "PodDisruptionBudget");
    kind.ok_or_else(|| Status::internal("disruption budgets are not served"))
}

/// Returns the budgets that select a pod. An empty selector selects every pod, and an absent one none.
fn budgets(storage: &Storage, namespace: Option<&str>, pod: &Value) -> Result<Vec<Value>, Status> {
    let kind = budget_kind()?;
    let snapshot = storage.snapshot();
    let labels = &pod["metadata"]["labels"];
    let mut found = Vec::new();
    for (_, entry) in snapshot.prefix(&storage::prefix(kind.storage(), namespace)) {
        let budget = storage::decode(entry)?;
        let selector = serde::Deserialize::deserialize(&budget["spec"]["selector"]);
        let selects = selector.ok().and_then(|selector| Labels::from_selector(&selector).ok());
        if selects.is_some_and(|selects| selects.matches_by(|key| labels[key].as_str())) {
            found.push(budget);
        }
    }
    Ok(found)
}

/// Charges one disruption to a budget, or fails if it allows none.
async fn decrement_budget(
    pipeline: &Pipeline,
    user: &Identity,
    target: &Target,
    budget: &Value,
    pod: &str,
    dry_run: bool,
) -> Result<(), Status> {
    let name = budget["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    let budget = Target { kind: budget_kind()?.clone(), name: Some(name), subresource: None, ..target.clone() };
    let now = meta::time(pipeline.storage().clock().now());
    let change = |old: &Value| {
        let mut new = decremented(old, pod, &now)?;
        meta::metadata(&mut new).shift_remove("resourceVersion");
        Ok((new, Warnings::new()))
    };
    let writer = status_manager();
    let write = Write::new(user, &budget, Tracking::Update(&writer)).dry_run(dry_run);
    pipeline.update_internal(&write, &change).await?;
    Ok(())
}

/// Returns the budget after one more disruption.
fn decremented(budget: &Value, pod: &str, now: &Value) -> Result<Value, Status> {
    let names = budget_kind()?.names();
    let name = budget["metadata"]["name"].as_str().unwrap_or_default();
    let status = &budget["status"];
    let number = |field: &str| status[field].as_i64().unwrap_or(0);
    if number("observedGeneration") < budget["metadata"]["generation"].as_i64().unwrap_or(0) {
        return Err(budget_not_observed(name));
    }
    let allowed = number("disruptionsAllowed");
    if allowed < 0 {
        return Err(Status::forbidden(names, name, "pdb disruptions allowed is negative"));
    }
    if status["disruptedPods"].as_object().is_some_and(|pods| pods.len() > MAX_DISRUPTED_PODS) {
        let why = "DisruptedPods map too big - too many evictions not confirmed by PDB controller";
        return Err(Status::forbidden(names, name, why));
    }
    if allowed == 0 {
        return Err(budget_violation(&denial_reason(name, status), None));
    }
    let mut new = budget.clone();
    let status = &mut new["status"];
    status["disruptionsAllowed"] = (allowed - 1).into();
    status["disruptedPods"][pod] = now.clone();
    if allowed == 1 {
        let observed = status["observedGeneration"].clone();
        let condition = json!({
            "type": "DisruptionAllowed", "status": "False", "observedGeneration": observed,
            "lastTransitionTime": now, "reason": "InsufficientPods", "message": "",
        });
        set_condition(status, condition);
    }
    Ok(new)
}

fn denial_reason(name: &str, status: &Value) -> String {
    let number = |field: &str| status[field].as_i64().unwrap_or(0);
    let conditions = status["conditions"].as_array();
    let failed = conditions.into_iter().flatten().find(|condition| {
        condition["type"] == "DisruptionAllowed"
            && condition["status"] == "False"
            && condition["reason"] == "SyncFailed"
    });
    let message = failed.and_then(|condition| condition["message"].as_str()).filter(|message| !message.is_empty());
    if let Some(message) = message {
        return format!(
            "The disruption budget {name} does not allow evicting pods currently because it failed sync: {message}"
        );
    }
    let (desired, healthy) = (number("desiredHealthy"), number("currentHealthy"));
    if healthy <= desired {
        format!("The disruption budget {name} needs {desired} healthy pods and has {healthy} currently")
    } else {
        format!("The disruption budget {name} does not allow evicting pods currently")
    }
}

/// Adds a condition, or replaces the one of the same type.
fn set_condition(status: &mut Value, mut condition: Value) {
    let mut conditions = status["conditions"].as_array().cloned().unwrap_or_default();
    match conditions.iter_mut().find(|existing| existing["type"] == condition["type"]) {
        Some(existing) => {
            if existing["status"] == condition["status"] {
                condition["lastTransitionTime"] = existing["lastTransitionTime"].clone();
            }
            *existing = condition;
        }
        None => conditions.push(condition),
    }
    status["conditions"] = conditions.into();
}

fn budget_not_observed(budget: &str) -> Status {
    budget_violation(
        &format!("The disruption budget {budget} is still being processed by the server."),
        Some(RETRY_AFTER_SECONDS),
    )
}

/// The field manager of the server's status writes.
fn status_manager() -> FieldManager {
    FieldManager { subresource: "status", ..FieldManager::server() }
}

/// Returns the 429 error that clients retry when draining a node.
fn budget_violation(why: &str, retry: Option<i64>) -> Status {
    let message = "Cannot evict pod as it would violate the pod's disruption budget.";
    let mut status = Status::failure(429, "TooManyRequests", message);
    let mut details = json!({"causes": [{"reason": "DisruptionBudget", "message": why}]});
    if let Some(retry) = retry {
        details["retryAfterSeconds"] = retry.into();
    }
    status.details = Some(details);
    status
}

/// Sets the pod's `DisruptionTarget` condition; returns its new resourceVersion.
async fn set_disruption_target(
    pipeline: &Pipeline,
    user: &Identity,
    target: &Target,
    version: Option<&str>,
) -> Result<Option<String>, Status> {
    let now = meta::time(pipeline.storage().clock().now());
    let change = |old: &Value| {
        let mut new = old.clone();
        let condition = json!({
            "type": "DisruptionTarget", "status": "True", "lastTransitionTime": now,
            "reason": "EvictionByEvictionAPI", "message": "Eviction API: evicting",
        });
        set_condition(&mut new["status"], condition);
        meta::set(meta::metadata(&mut new), "resourceVersion", version.map(Value::from));
        Ok((new, Warnings::new()))
    };
    let writer = status_manager();
    let write = Write::new(user, target, Tracking::Update(&writer));
    let bytes = pipeline.update_internal(&write, &change).await?.object;
    let pod: Value = serde_json::from_slice(&bytes).map_err(Status::internal)?;
    Ok(pod["metadata"]["resourceVersion"].as_str().map(str::to_owned))
}
