//! ResourceQuota strategy.
//!
//! Usage is counted by quota admission in the API server, in the same transaction as the object's write.

use corten_api::api::core::v1::{ResourceQuota, ResourceQuotaSpec, ScopedResourceSelectorRequirement};
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{InitialStatus, Kind, names_of};
use crate::table::{AGE, NAME, column};
use crate::{ColumnHead, Subresource, quantities, text};

const SCOPES: [&str; 7] = [
    "Terminating",
    "NotTerminating",
    "BestEffort",
    "NotBestEffort",
    "PriorityClass",
    "CrossNamespacePodAffinity",
    "VolumeAttributesClass",
];
/// Mutually exclusive scopes.
const CONFLICTS: [[&str; 2]; 2] = [["BestEffort", "NotBestEffort"], ["NotTerminating", "Terminating"]];
const EXISTS: &str = "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity";

pub(crate) struct ResourceQuotas;

impl Kind for ResourceQuotas {
    type Object = ResourceQuota;

    const NAMES: Names<'static> = Names { short: &["quota"], ..names_of::<ResourceQuota>("resourcequota") };
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status];
    const INITIAL_STATUS: InitialStatus = InitialStatus::Absent;
    const RETURN_DELETED_OBJECT: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, column("Request"), column("Limit"), AGE];

    fn cells(quota: &ResourceQuota, _now: Timestamp) -> Vec<Value> {
        let status = quota.status.clone().unwrap_or_default();
        let (mut requests, mut limits) = (Vec::new(), Vec::new());
        for (name, hard) in status.hard.iter().flatten() {
            let used = status.used.as_ref().and_then(|used| used.get(name));
            let used = used.map_or_else(|| "0".to_owned(), quantities::canonical);
            let to = if name.starts_with("limits.") { &mut limits } else { &mut requests };
            to.push(format!("{name}: {used}/{}", quantities::canonical(hard)));
        }
        vec![requests.join(", ").into(), limits.join(", ").into()]
    }

    fn validate(quota: &ResourceQuota, old: Option<&ResourceQuota>, errs: &mut FieldErrors) {
        let Some(spec) = &quota.spec else { return };
        validate_resource_list(spec.hard.as_ref(), "spec.hard", errs);
        validate_scopes(spec, errs);
        // Upstream's field paths have no index here.
        for requirement in spec.scope_selector.iter().flat_map(|selector| selector.match_expressions.iter().flatten()) {
            validate_scope_requirement(requirement, spec, errs);
        }
        let Some(before) = old.and_then(|old| old.spec.as_ref()) else { return };
        let sorted = |spec: &ResourceQuotaSpec| {
            let mut scopes = spec.scopes.clone().unwrap_or_default();
            scopes.sort();
            scopes
        };
        if sorted(spec) != sorted(before) {
            text::invalid_value(&spec.scopes, text::IMMUTABLE, "spec.scopes", errs);
        }
    }

    fn validate_status(quota: &ResourceQuota, _old: &ResourceQuota, errs: &mut FieldErrors) {
        let Some(status) = &quota.status else { return };
        validate_resource_list(status.hard.as_ref(), "status.hard", errs);
        validate_resource_list(status.used.as_ref(), "status.used", errs);
    }
}

fn validate_resource_list(amounts: Option<&quantities::ResourceList>, path: &str, errs: &mut FieldErrors) {
    for (name, amount) in amounts.into_iter().flatten() {
        let path = format!("{path}[{name}]");
        quantities::validate_quota_resource_name(name, &path, errs);
        quantities::validate_quantity(name, amount, &path, errs);
    }
}

fn validate_scopes(spec: &ResourceQuotaSpec, errs: &mut FieldErrors) {
    let scopes = spec.scopes.as_deref().unwrap_or_default();
    let path = "spec.scopes";
    for scope in scopes {
        if !SCOPES.contains(&scope.as_str()) {
            text::invalid_value(&scopes, "unsupported scope", path, errs);
        }
        for _ in spec.hard.iter().flatten().filter(|(name, _)| !is_valid_for_scope(scope, name)) {
            text::invalid_value(&scopes, "unsupported scope applied to resource", path, errs);
        }
    }
    if in_conflict(|scope| scopes.iter().any(|candidate| candidate == scope)) {
        text::invalid_value(&scopes, "conflicting scopes", path, errs);
    }
}

fn validate_scope_requirement(
    requirement: &ScopedResourceSelectorRequirement,
    spec: &ResourceQuotaSpec,
    errs: &mut FieldErrors,
) {
    const PATH: &str = "spec.scopeSelector.matchExpressions";
    let (scope, operator) = (requirement.scope_name.as_str(), requirement.operator.as_str());
    let values = requirement.values.as_deref().unwrap_or_default();
    if !SCOPES.contains(&scope) {
        errs.invalid(format!("{PATH}.scopeName"), scope, "unsupported scope");
    }
    for _ in spec.hard.iter().flatten().filter(|(name, _)| !is_valid_for_scope(scope, name)) {
        text::invalid_value(&spec.scope_selector, "unsupported scope applied to resource", PATH, errs);
    }
    let valued = ["PriorityClass", "VolumeAttributesClass"].contains(&scope);
    if SCOPES.contains(&scope) && !valued && operator != "Exists" {
        errs.invalid(format!("{PATH}.operator"), operator, EXISTS);
    }
    match operator {
        "In" | "NotIn" if values.is_empty() => errs.required(
            format!("{PATH}.values"),
            "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector",
        ),
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let why = "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector";
            text::invalid_value(&values, why, &format!("{PATH}.values"), errs);
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
        other => errs.invalid(format!("{PATH}.operator"), other, "not a valid selector operator"),
    }
    let others = spec.scope_selector.iter().flat_map(|selector| selector.match_expressions.iter().flatten());
    let last = others.clone().last() == Some(requirement);
    if last && in_conflict(|scope| others.clone().any(|candidate| candidate.scope_name == scope)) {
        text::invalid_value(&spec.scope_selector, "conflicting scopes", PATH, errs);
    }
}

fn in_conflict(has: impl Fn(&str) -> bool) -> bool {
    CONFLICTS.iter().any(|pair| pair.iter().all(|scope| has(scope)))
}

/// Whether the scope can track the resource. Only standard quota resources are restricted.
fn is_valid_for_scope(scope: &str, name: &str) -> bool {
    if !quantities::is_standard_quota(name) {
        return true;
    }
    match scope {
        "BestEffort" => name == "pods",
        "VolumeAttributesClass" => ["persistentvolumeclaims", "requests.storage"].contains(&name),
        _ if SCOPES.contains(&scope) => {
            ["pods", "cpu", "memory", "requests.cpu", "requests.memory", "limits.cpu", "limits.memory"].contains(&name)
        }
        _ => true,
    }
}
