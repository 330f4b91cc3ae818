//! Compares a denied API request in a log with the roles of the pod's ServiceAccount.

use corten_api::api::rbac::v1::{PolicyRule, Subject};

use super::log_causes::Explanation;
use super::{Context, text};
use crate::messages::Code;
use crate::messages::logs::{DeniedRequest, Symptom};
use crate::object::Object;
use crate::optional::OrEmpty;
use crate::snapshot::Lookup;

pub(super) const RBAC: &str = "rbac.authorization.k8s.io";
const MAX_BINDINGS: usize = 30;

/// Explains a lowercase line that reports a denial.
pub(super) fn explain(cx: &Context<'_>, pod: &Object, line: &str) -> Explanation {
    let line = line.replace("\\\"", "\"");
    let reason = cx.is_targeted.then(|| cx.optionally(|| near_miss(cx, pod, &line))).flatten();
    let reason = reason.map(|reason| format!(", because {reason}")).unwrap_or_default();
    let role = if Symptom::ClusterScope.is_in(&line) { "ClusterRole" } else { "Role" };
    let account = pod.as_pod().spec.service_account_name.or_empty();
    let first = match account {
        "default" => "Other pods share that account, so set serviceAccountName to one for this application. ",
        _ => "",
    };
    Explanation::new(
        format!("ServiceAccount {account:?} lacks a permission{reason}"),
        format!(
            "{first}Grant what the log names with a {role} and a {role}Binding. If they exist, check the rule's apiGroups, the subject's namespace and the pod's serviceAccountName."
        ),
    )
}

/// Describes a binding that almost allows the request.
fn near_miss(cx: &Context<'_>, pod: &Object, line: &str) -> Option<String> {
    let DeniedRequest { verb, resource, group, namespace } = DeniedRequest::parse(line)?;
    let request = [verb, resource, group];
    let account = pod.as_pod().spec.service_account_name.or_empty();
    let mut bindings = cx.list((RBAC, "RoleBinding"), &pod.namespace)?;
    let is_related = |binding: &&Object| {
        accounts(binding)
            .any(|it| it.namespace.or_empty() == pod.namespace || it.name == account && account != "default")
    };
    bindings.extend(cx.list((RBAC, "ClusterRoleBinding"), "").unwrap_or_default().into_iter().filter(is_related));
    let is_own = |binding: &Object| {
        let namespace_of = |it: &Subject| it.namespace.as_deref().unwrap_or(&binding.namespace) == pod.namespace;
        accounts(binding).any(|it| it.name == account && namespace_of(it))
    };
    bindings.sort_by_key(|binding| !is_own(binding));
    bindings.into_iter().take(MAX_BINDINGS).find_map(|binding| {
        let name = text::name(binding);
        let reference = &binding.as_binding().role_ref;
        let role = match cx.get((RBAC, reference.kind.as_str()), &pod.namespace, reference.name.as_str()) {
            Lookup::Missing if is_own(binding) => return Some(format!("the role of {name} does not exist")),
            lookup => lookup.found()?,
        };
        let rules = role.as_role().rules.or_empty().iter().map(|rule| (rule, mismatches(rule, request)));
        let (rule, fields) =
            rules.min_by_key(|(_, fields)| (fields.len(), fields.iter().any(|(field, _)| *field == "resources")))?;
        let is_local = namespace == Some(&binding.namespace);
        match fields[..] {
            [] if !is_own(binding) => {
                let others = accounts(binding).map(|it| format!("{}/{}", it.namespace.or_empty(), it.name));
                let others = text::list(others);
                (!others.is_empty()).then(|| format!("{name} grants it only to {others}"))
            }
            [] if rule.resource_names.is_some() => Some(format!("resourceNames limit {}", text::name(role))),
            [] if !is_local && binding.resource.namespaced => Some(format!("{name} applies only to its namespace")),
            [(field, allowed)] if is_own(binding) => {
                Some(format!("{} has only the {field} {}", text::name(role), text::json(&allowed)))
            }
            _ => None,
        }
    })
}

pub(super) fn accounts(binding: &Object) -> impl Iterator<Item = &Subject> {
    binding.as_binding().subjects.or_empty().iter().filter(|subject| subject.kind == "ServiceAccount")
}

/// Returns the fields of a rule that do not allow the verb, resource and group of a request, with their values.
fn mismatches<'a>(rule: &'a PolicyRule, request: [&str; 3]) -> Vec<(&'static str, &'a [String])> {
    let fields = [
        ("verbs", &rule.verbs[..]),
        ("resources", rule.resources.or_empty()),
        ("apiGroups", rule.api_groups.or_empty()),
    ];
    let allows = |allowed: &[String], wanted: &str| allowed.iter().any(|it| it == wanted || it == "*");
    fields.into_iter().zip(request).filter_map(|(field, wanted)| (!allows(field.1, wanted)).then_some(field)).collect()
}
