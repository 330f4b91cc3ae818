//! Match rules and client configuration of admission webhooks and policies.
//!
//! Wording: pkg/apis/admissionregistration/validation of Kubernetes v1.36.

use std::collections::HashSet;

use corten_api::api::admissionregistration::v1::{
    MatchCondition, MatchResources, NamedRuleWithOperations, RuleWithOperations, ServiceReference, WebhookClientConfig,
};
use corten_api::field::FieldErrors;
use corten_api::label;

use crate::counts::max_items;
use crate::selectors;
use crate::{net, text};

const MAX_MATCH_CONDITIONS: usize = 64;

/// Defaults a rule's scope to `*`.
pub(super) fn default_scope(scope: &mut Option<String>) {
    scope.get_or_insert_with(|| "*".to_owned());
}

/// Defaults the `MatchResources` of a policy or binding.
pub(super) fn default_resources(resources: &mut MatchResources) {
    resources.match_policy.get_or_insert_with(|| "Equivalent".to_owned());
    resources.namespace_selector.get_or_insert_default();
    resources.object_selector.get_or_insert_default();
    let rules = resources.resource_rules.iter_mut().flatten();
    rules.chain(resources.exclude_resource_rules.iter_mut().flatten()).for_each(|rule| default_scope(&mut rule.scope));
}

/// Validates the `MatchResources` of a policy or binding.
pub(super) fn validate_match_resources(resources: &MatchResources, path: &str, errs: &mut FieldErrors) {
    match resources.match_policy.as_deref() {
        None => errs.required(format!("{path}.matchPolicy"), ""),
        Some(policy) => text::one_of(Some(policy), &["Equivalent", "Exact"], &format!("{path}.matchPolicy"), errs),
    }
    for (field, selector) in
        [("namespaceSelector", &resources.namespace_selector), ("objectSelector", &resources.object_selector)]
    {
        let path = format!("{path}.{field}");
        match selector {
            None => errs.required(path, ""),
            Some(selector) => selectors::validate_label_selector(selector, &path, errs),
        }
    }
    for (field, rules) in
        [("resourceRules", &resources.resource_rules), ("excludeResourceRules", &resources.exclude_resource_rules)]
    {
        for (index, named) in rules.iter().flatten().enumerate() {
            validate_named_rule(named, &format!("{path}.{field}[{index}]"), errs);
        }
    }
}

fn validate_named_rule(named: &NamedRuleWithOperations, path: &str, errs: &mut FieldErrors) {
    let plain = RuleWithOperations {
        api_groups: named.api_groups.clone(),
        api_versions: named.api_versions.clone(),
        operations: named.operations.clone(),
        resources: named.resources.clone(),
        scope: named.scope.clone(),
    };
    validate_rule(&plain, path, errs);
    let mut names = HashSet::new();
    for (index, name) in named.resource_names.iter().flatten().enumerate() {
        let path = format!("{path}.resourceNames[{index}]");
        text::report(crate::meta::segment_problems(name), name, &path, errs);
        if !names.insert(name) {
            errs.duplicate(path, name);
        }
    }
}

/// Validates one rule.
pub(super) fn validate_rule(rule: &RuleWithOperations, path: &str, errs: &mut FieldErrors) {
    let list = |list: &Option<Vec<String>>| list.clone().unwrap_or_default();
    let operations = list(&rule.operations);
    validate_wildcard_list(&operations, &format!("{path}.operations"), "operations", errs);
    for (index, operation) in operations.iter().enumerate() {
        text::one_of(
            Some(operation),
            &["*", "CONNECT", "CREATE", "DELETE", "UPDATE"],
            &format!("{path}.operations[{index}]"),
            errs,
        );
    }
    validate_wildcard_list(&list(&rule.api_groups), &format!("{path}.apiGroups"), "API groups", errs);
    let versions = list(&rule.api_versions);
    validate_wildcard_list(&versions, &format!("{path}.apiVersions"), "API versions", errs);
    for (index, _) in versions.iter().enumerate().filter(|(_, version)| version.is_empty()) {
        errs.required(format!("{path}.apiVersions[{index}]"), "");
    }
    validate_rule_resources(&list(&rule.resources), &format!("{path}.resources"), errs);
    text::one_of(rule.scope.as_deref(), &["*", "Cluster", "Namespaced"], &format!("{path}.scope"), errs);
}

fn validate_wildcard_list(list: &[String], path: &str, what: &str, errs: &mut FieldErrors) {
    if list.is_empty() {
        errs.required(path, "");
    }
    if list.len() > 1 && list.iter().any(|entry| entry == "*") {
        text::invalid_value(&list, &format!("if '*' is present, must not specify other {what}"), path, errs);
    }
}

/// Validates resources and subresources: `pods`, `pods/status`, `*/scale`, `pods/*`, `*`, `*/*`.
fn validate_rule_resources(resources: &[String], path: &str, errs: &mut FieldErrors) {
    if resources.is_empty() {
        errs.required(path, "");
    }
    // Entries covered by an earlier `a/*` or `*/b` are rejected.
    let (mut wildcard_resources, mut wildcard_subresources) = (HashSet::new(), HashSet::new());
    for (index, text) in resources.iter().enumerate() {
        let path = format!("{path}[{index}]");
        match text.split_once('/') {
            None if text.is_empty() => errs.required(path, ""),
            None => {}
            Some((resource, subresource)) => {
                if wildcard_resources.contains(resource) {
                    errs.invalid(&path, text, format!("if '{resource}/*' is present, must not specify {text}"));
                }
                if wildcard_subresources.contains(subresource) {
                    errs.invalid(&path, text, format!("if '*/{subresource}' is present, must not specify {text}"));
                }
                if subresource == "*" {
                    wildcard_resources.insert(resource);
                }
                if resource == "*" {
                    wildcard_subresources.insert(subresource);
                }
            }
        }
    }
    if resources.len() > 1 && resources.iter().any(|text| text == "*/*") {
        text::invalid_value(&resources, "if '*/*' is present, must not specify other resources", path, errs);
    }
    // As upstream, this looks only at the last resource without a subresource.
    let last = resources.iter().rfind(|text| !text.is_empty() && !text.contains('/'));
    if last.is_some_and(|text| text != "*") && resources.iter().any(|text| text == "*") {
        let why = "if '*' is present, must not specify other resources without subresources";
        text::invalid_value(&resources, why, path, errs);
    }
}

/// Validates match conditions, without compiling their expressions.
pub(super) fn validate_match_conditions(conditions: &[MatchCondition], path: &str, errs: &mut FieldErrors) {
    max_items(conditions.len(), MAX_MATCH_CONDITIONS, path, errs);
    let mut names = HashSet::new();
    for (index, condition) in conditions.iter().enumerate() {
        let path = format!("{path}[{index}]");
        require_expression(Some(&condition.expression), &format!("{path}.expression"), "", errs);
        if condition.name.is_empty() {
            errs.required(format!("{path}.name"), "");
        } else {
            text::qualified_name(&condition.name, format_args!("{path}.name"), errs);
            if !names.insert(&condition.name) {
                errs.duplicate(format!("{path}.name"), &condition.name);
            }
        }
    }
}

/// Validates that an expression is not blank.
pub(super) fn require_expression(text: Option<&str>, path: &str, why: &str, errs: &mut FieldErrors) {
    if text.is_none_or(|text| text.trim().is_empty()) {
        errs.required(path, why);
    }
}

/// Validates a webhook's client configuration.
pub(crate) fn validate_client_config(config: &WebhookClientConfig, path: &str, errs: &mut FieldErrors) {
    match (&config.url, &config.service) {
        (Some(url), None) => self::validate_url(url, &format!("{path}.url"), errs),
        (None, Some(service)) => self::validate_service(service, &format!("{path}.service"), errs),
        _ => errs.required(path, "exactly one of url or service is required"),
    }
}

fn validate_url(url: &str, path: &str, errs: &mut FieldErrors) {
    const FORM: &str = "; desired format: https://host[/path]";
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    if scheme != "https" {
        errs.invalid(path, scheme, format!("'https' is the only allowed URL scheme{FORM}"));
    }
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let (authority, tail) = rest.split_at(end);
    let (user, host) = authority.rsplit_once('@').map_or(("", authority), |(user, host)| (user, host));
    if host.is_empty() || scheme.is_empty() {
        errs.invalid(path, host, format!("host must be specified{FORM}"));
    }
    if !user.is_empty() {
        errs.invalid(path, user, "user information is not permitted in the URL");
    }
    let (tail, fragment) = tail.split_once('#').unwrap_or((tail, ""));
    if !fragment.is_empty() {
        errs.invalid(path, fragment, "fragments are not permitted in the URL");
    }
    if let Some((_, query)) = tail.split_once('?').filter(|(_, query)| !query.is_empty()) {
        errs.invalid(path, query, "query parameters are not permitted in the URL");
    }
}

fn validate_service(service: &ServiceReference, path: &str, errs: &mut FieldErrors) {
    if service.name.is_empty() {
        errs.required(format!("{path}.name"), "service name is required");
    }
    if service.namespace.is_empty() {
        errs.required(format!("{path}.namespace"), "service namespace is required");
    }
    if let Some(target) = service.path.as_ref().filter(|target| !target.is_empty()) {
        let path = format!("{path}.path");
        if !target.starts_with('/') {
            errs.invalid(&path, target, "must start with a '/'");
        }
        let steps = target.trim_start_matches('/').trim_end_matches('/');
        for (index, step) in steps.split('/').enumerate().filter(|_| !steps.is_empty()) {
            if step.is_empty() {
                errs.invalid(&path, target, format!("segment[{index}] may not be empty"));
            }
            let problems = if step.is_empty() { Vec::new() } else { label::subdomain_problems(step) };
            problems.into_iter().for_each(|why| errs.invalid(&path, target, format!("segment[{index}]: {why}")));
        }
    }
    if let Some(port) = service.port.filter(|port| !(1..=65_535).contains(port)) {
        errs.invalid(format!("{path}.port"), port, format!("port is not valid: {}", net::PORT_RANGE));
    }
}
