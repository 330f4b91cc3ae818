//! Matching of requests against flow schemas.
//!
//! Behaviour: `matchesFlowSchema` in k8s.io/apiserver/pkg/util/flowcontrol/rule.go.

use corten_api::api::flowcontrol::v1::{
    FlowSchemaSpec, NonResourcePolicyRule, PolicyRulesWithSubjects, ResourcePolicyRule, Subject,
};

use crate::authz::{Attributes, Resource, What};
use crate::identity::{Identity, account_of};

/// Whether any rule of the schema matches the user and the request.
pub(super) fn matches(schema: &FlowSchemaSpec, user: &Identity, asked: &Attributes<'_>) -> bool {
    schema
        .rules
        .iter()
        .flatten()
        .any(|rule| rule.subjects.iter().any(|subject| is_subject(subject, user)) && is_asked(rule, asked))
}

fn is_subject(subject: &Subject, user: &Identity) -> bool {
    if let Some(own) = &subject.user {
        return own.name == "*" || own.name == user.name;
    }
    if let Some(group) = &subject.group {
        return group.name == "*" || user.is_in(&group.name);
    }
    let Some((account, (namespace, name))) = subject.service_account.as_ref().zip(account_of(&user.name)) else {
        return false;
    };
    account.namespace == namespace && (account.name == "*" || account.name == name)
}

fn is_asked(rule: &PolicyRulesWithSubjects, asked: &Attributes<'_>) -> bool {
    match &asked.what {
        What::Resource(resource) => {
            rule.resource_rules.iter().flatten().any(|rule| is_resource(rule, &asked.verb, resource))
        }
        What::Path(path) => rule.non_resource_rules.iter().flatten().any(|rule| is_path(rule, &asked.verb, path)),
    }
}

fn has(list: &[String], value: &str) -> bool {
    list.iter().any(|own| own == "*" || own == value)
}

fn is_resource(rule: &ResourcePolicyRule, verb: &str, asked: &Resource<'_>) -> bool {
    let is_named = |own: &String| match own.split_once('/') {
        Some((resource, part)) => resource == asked.resource && part == asked.subresource && !part.is_empty(),
        None => own == "*" || (own == asked.resource && asked.subresource.is_empty()),
    };
    let in_place = if asked.namespace.is_empty() {
        rule.cluster_scope == Some(true)
    } else {
        has(rule.namespaces.as_deref().unwrap_or_default(), asked.namespace)
    };
    in_place && has(&rule.verbs, verb) && has(&rule.api_groups, asked.group) && rule.resources.iter().any(is_named)
}

fn is_path(rule: &NonResourcePolicyRule, verb: &str, path: &str) -> bool {
    let is_url = |own: &String| match own.strip_suffix('*') {
        Some(prefix) => path.starts_with(prefix),
        None => own == path,
    };
    has(&rule.verbs, verb) && rule.non_resource_urls.iter().any(is_url)
}
