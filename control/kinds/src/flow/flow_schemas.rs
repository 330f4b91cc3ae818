//! FlowSchema strategy.
//!
//! Wording: pkg/apis/flowcontrol/validation of Kubernetes v1.36.

use corten_api::api::flowcontrol::v1::{
    FlowSchema, FlowSchemaSpec, NonResourcePolicyRule, PolicyRulesWithSubjects, ResourcePolicyRule, Subject,
};
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Kind, names_of};
use crate::meta::reset_for_status;
use crate::table::{AGE, NAME, column};
use crate::{ColumnHead, Subresource, WriteContext, counts, text};

const MAX_PRECEDENCE: i32 = 10_000;
/// The verbs of both resource and non-resource rules.
const VERBS: [&str; 9] = ["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];

pub(crate) struct FlowSchemas;

impl Kind for FlowSchemas {
    type Object = FlowSchema;

    const NAMES: Names<'static> = names_of::<FlowSchema>("flowschema");
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status];
    const COLUMNS: &'static [ColumnHead<'static>] = &[
        NAME,
        column("PriorityLevel"),
        column("MatchingPrecedence"),
        column("DistinguisherMethod"),
        AGE,
        column("MissingPL"),
    ];
    const GENERATION: bool = true;

    fn cells(schema: &FlowSchema, _now: Timestamp) -> Vec<Value> {
        let spec = schema.spec.clone().unwrap_or_default();
        let conditions = schema.status.iter().flat_map(|status| status.conditions.iter().flatten());
        let dangling = conditions.into_iter().find(|condition| condition.type_.as_deref() == Some("Dangling"));
        vec![
            spec.priority_level_configuration.name.into(),
            spec.matching_precedence.unwrap_or(0).to_string().into(),
            spec.distinguisher_method.map_or_else(|| "<none>".to_owned(), |method| method.type_).into(),
            dangling.and_then(|condition| condition.status.clone()).unwrap_or_else(|| "?".to_owned()).into(),
        ]
    }

    fn default(schema: &mut FlowSchema) {
        if let Some(spec) = &mut schema.spec
            && spec.matching_precedence.is_none_or(|precedence| precedence == 0)
        {
            spec.matching_precedence = Some(1000);
        }
    }

    fn prepare_status(new: &mut FlowSchema, old: &FlowSchema, _cx: &WriteContext<'_>) -> Result<(), Status> {
        reset_for_status(&mut new.metadata, &old.metadata);
        Ok(())
    }

    fn validate(schema: &FlowSchema, _old: Option<&FlowSchema>, errs: &mut FieldErrors) {
        let name = schema.metadata.name.as_deref().unwrap_or_default();
        let empty = FlowSchemaSpec::default();
        let spec = schema.spec.as_ref().unwrap_or(&empty);
        let precedence = spec.matching_precedence.unwrap_or(0);
        const PATH: &str = "spec.matchingPrecedence";
        if precedence <= 0 {
            errs.invalid(PATH, precedence, "must be a positive value");
        }
        if precedence > MAX_PRECEDENCE {
            errs.invalid(PATH, precedence, format!("must not be greater than {MAX_PRECEDENCE}"));
        }
        if precedence == 1 && name != "exempt" {
            errs.invalid(PATH, precedence, "only the schema named 'exempt' may have matchingPrecedence 1");
        }
        if let Some(method) = &spec.distinguisher_method {
            text::one_of(Some(&method.type_), &["ByNamespace", "ByUser"], "spec.distinguisherMethod.type", errs);
        }
        let level = &spec.priority_level_configuration.name;
        if level.is_empty() {
            errs.required("spec.priorityLevelConfiguration.name", "must reference a priority level");
        } else {
            text::subdomain(level, "spec.priorityLevelConfiguration.name", errs);
        }
        for (index, rule) in spec.rules.iter().flatten().enumerate() {
            self::validate_rule(rule, &format!("spec.rules[{index}]"), errs);
        }
    }

    fn validate_status(new: &FlowSchema, _old: &FlowSchema, errs: &mut FieldErrors) {
        let mut seen = Vec::new();
        for (index, condition) in new.status.iter().flat_map(|status| status.conditions.iter().flatten()).enumerate() {
            let path = format!("status.conditions[{index}].type");
            let kind = condition.type_.clone().unwrap_or_default();
            if kind.is_empty() {
                errs.required(path, "must not be empty");
            } else if seen.contains(&kind) {
                errs.duplicate(path, kind);
            } else {
                seen.push(kind);
            }
        }
    }
}

fn validate_rule(rule: &PolicyRulesWithSubjects, path: &str, errs: &mut FieldErrors) {
    if rule.subjects.is_empty() {
        errs.required(format!("{path}.subjects"), "subjects must contain at least one value");
    }
    for (index, subject) in rule.subjects.iter().enumerate() {
        self::validate_subject(subject, &format!("{path}.subjects[{index}]"), errs);
    }
    let (resources, paths) =
        (rule.resource_rules.as_deref().unwrap_or_default(), rule.non_resource_rules.as_deref().unwrap_or_default());
    if resources.is_empty() && paths.is_empty() {
        errs.required(path, "at least one of resourceRules and nonResourceRules has to be non-empty");
    }
    for (index, rule) in resources.iter().enumerate() {
        validate_resource_rule(rule, &format!("{path}.resourceRules[{index}]"), errs);
    }
    for (index, rule) in paths.iter().enumerate() {
        validate_non_resource_rule(rule, &format!("{path}.nonResourceRules[{index}]"), errs);
    }
}

fn validate_subject(subject: &Subject, path: &str, errs: &mut FieldErrors) {
    let given = [
        ("ServiceAccount", "serviceAccount", subject.service_account.is_some()),
        ("User", "user", subject.user.is_some()),
        ("Group", "group", subject.group.is_some()),
    ];
    if !given.iter().any(|(kind, ..)| *kind == subject.kind) {
        text::one_of(Some(&subject.kind), &["Group", "ServiceAccount", "User"], &format!("{path}.kind"), errs);
    }
    for (kind, field, present) in given {
        if present && kind != subject.kind {
            errs.forbidden(
                format!("{path}.{field}"),
                format!("{field} is forbidden when subject kind is not '{kind}'"),
            );
        }
        if !present && kind == subject.kind {
            errs.required(format!("{path}.{field}"), format!("{field} is required when subject kind is '{kind}'"));
        }
    }
    if let Some(account) = &subject.service_account {
        let path = format!("{path}.serviceAccount");
        match account.name.as_str() {
            "" => errs.required(format!("{path}.name"), ""),
            "*" => {}
            name => text::subdomain(name, format_args!("{path}.name"), errs),
        }
        match account.namespace.as_str() {
            "" => errs.required(format!("{path}.namespace"), "must specify namespace for service account"),
            name => text::dns_label(name, format_args!("{path}.namespace"), errs),
        }
    }
    for (field, name) in [
        ("user", subject.user.as_ref().map(|user| &user.name)),
        ("group", subject.group.as_ref().map(|group| &group.name)),
    ] {
        if name.is_some_and(String::is_empty) {
            errs.required(format!("{path}.{field}.name"), "");
        }
    }
}

/// Validates that a list is not empty, and that `*` is its only entry if present.
fn validate_wildcard_list(list: &[String], path: &str, (missing, others): (&str, &str), errs: &mut FieldErrors) {
    if list.is_empty() {
        errs.required(path, missing);
    } else if list.len() > 1 && list.iter().any(|entry| entry == "*") {
        text::invalid_value(&list, &format!("if '*' is present, must not specify other {others}"), path, errs);
    }
}

fn validate_verbs(verbs: &[String], path: &str, errs: &mut FieldErrors) {
    validate_wildcard_list(verbs, path, ("verbs must contain at least one value", "verbs"), errs);
    if verbs.iter().any(|verb| verb != "*" && !VERBS.contains(&verb.as_str())) {
        counts::not_supported(path, &verbs, &VERBS, errs);
    }
}

fn validate_resource_rule(rule: &ResourcePolicyRule, path: &str, errs: &mut FieldErrors) {
    validate_verbs(&rule.verbs, &format!("{path}.verbs"), errs);
    let messages = ("resource rules must supply at least one api group", "api groups");
    validate_wildcard_list(&rule.api_groups, &format!("{path}.apiGroups"), messages, errs);
    let messages = ("resource rules must supply at least one resource", "resources");
    validate_wildcard_list(&rule.resources, &format!("{path}.resources"), messages, errs);
    let namespaces = rule.namespaces.as_deref().unwrap_or_default();
    let path = format!("{path}.namespaces");
    if namespaces.is_empty() && rule.cluster_scope != Some(true) {
        errs.required(path, "resource rules that are not cluster scoped must supply at least one namespace");
    } else if !namespaces.is_empty() {
        validate_wildcard_list(namespaces, &path, ("", "namespaces"), errs);
        for (index, name) in namespaces.iter().enumerate().filter(|(_, name)| *name != "*") {
            text::dns_label(name, format_args!("{path}[{index}]"), errs);
        }
    }
}

fn validate_non_resource_rule(rule: &NonResourcePolicyRule, path: &str, errs: &mut FieldErrors) {
    validate_verbs(&rule.verbs, &format!("{path}.verbs"), errs);
    let path = format!("{path}.nonResourceURLs");
    let messages = ("nonResourceURLs must contain at least one value", "non-resource URLs");
    validate_wildcard_list(&rule.non_resource_urls, &path, messages, errs);
    for (index, url) in rule.non_resource_urls.iter().enumerate().filter(|(_, url)| *url != "*") {
        let path = format!("{path}[{index}]");
        if !url.starts_with('/') {
            errs.invalid(&path, url, "must start with slash");
        } else if url.contains(' ') {
            errs.invalid(&path, url, "must not contain white-space");
        } else if url.contains("//") {
            errs.invalid(&path, url, "must not contain double slash");
        } else if url.find('*').is_some_and(|at| at + 1 != url.len() || !url.ends_with("/*")) {
            errs.invalid(&path, url, "wildcard can only do suffix matching");
        }
    }
}
