//! Matching of requests against flow schemas.
//!
//! Behaviour: `matchesFlowSchema` in k8s.io/apiserver/pkg/util/flowcontrol/rule.go.

use corten_api::api::flowcontrol::v1::{
    FlowSchemaSpec, NonResourcePolicyRule, PolicyRulesWithSubjects, ResourcePolicyRule, Subject,
};

use crate::authz::{Attributes, AuthzTarget, Resource};
use crate::identity::{Identity, parse_account_name};

/// Whether any rule of the schema matches the user and the request.
pub(super) fn matches(schema: &FlowSchemaSpec, user: &Identity, attributes: &Attributes<'_>) -> bool {
    schema.rules.iter().flatten().any(|rule| {
        rule.subjects.iter().any(|subject| matches_subject(subject, user)) && matches_request(rule, attributes)
    })
}

fn matches_subject(subject: &Subject, user: &Identity) -> bool {
    if let Some(subject_user) = &subject.user {
        return subject_user.name == "*" || subject_user.name == user.name;
    }
    if let Some(group) = &subject.group {
        return group.name == "*" || user.is_in(&group.name);
    }
    let Some((account, (namespace, name))) = subject.service_account.as_ref().zip(parse_account_name(&user.name))
    else {
        return false;
    };
    account.namespace == namespace && (account.name == "*" || account.name == name)
}

fn matches_request(rule: &PolicyRulesWithSubjects, attributes: &Attributes<'_>) -> bool {
    match &attributes.target {
        AuthzTarget::Resource(resource) => {
            rule.resource_rules.iter().flatten().any(|rule| matches_resource(rule, &attributes.verb, resource))
        }
        AuthzTarget::Path(path) => {
            rule.non_resource_rules.iter().flatten().any(|rule| matches_path(rule, &attributes.verb, path))
        }
    }
}

fn has(list: &[String], value: &str) -> bool {
    list.iter().any(|item| item == "*" || item == value)
}

fn matches_resource(rule: &ResourcePolicyRule, verb: &str, requested: &Resource<'_>) -> bool {
    let is_named = |pattern: &String| match pattern.split_once('/') {
        Some((resource, subresource)) => {
            resource == requested.resource && subresource == requested.subresource && !subresource.is_empty()
        }
        None => pattern == "*" || (pattern == requested.resource && requested.subresource.is_empty()),
    };
    let in_scope = if requested.namespace.is_empty() {
        rule.cluster_scope == Some(true)
    } else {
        has(rule.namespaces.as_deref().unwrap_or_default(), requested.namespace)
    };
    in_scope && has(&rule.verbs, verb) && has(&rule.api_groups, requested.group) && rule.resources.iter().any(is_named)
}

fn matches_path(rule: &NonResourcePolicyRule, verb: &str, path: &str) -> bool {
    let is_url = |pattern: &String| match pattern.strip_suffix('*') {
        Some(prefix) => path.starts_with(prefix),
        None => pattern == path,
    };
    has(&rule.verbs, verb) && rule.non_resource_urls.iter().any(is_url)
}
