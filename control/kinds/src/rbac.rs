//! Defaulting and validation shared by RBAC roles and bindings.
//!
//! Wording: pkg/apis/rbac/validation of Kubernetes.

use corten_api::api::rbac::v1::{PolicyRule, RoleRef, Subject};
use corten_api::field::{FieldErrors, Problem};
use serde_json::json;

use crate::meta::segment_problems;
use crate::text;

pub(crate) const GROUP: &str = "rbac.authorization.k8s.io";

/// Validates the rules of a role.
pub(crate) fn validate_rules(rules: Option<&[PolicyRule]>, namespaced: bool, errs: &mut FieldErrors) {
    for (index, rule) in rules.unwrap_or_default().iter().enumerate() {
        let path = |field: &str| format!("rules[{index}].{field}");
        if rule.verbs.is_empty() {
            errs.required(path("verbs"), "verbs must contain at least one value");
        }
        let [groups, resources, names, urls] =
            [&rule.api_groups, &rule.resources, &rule.resource_names, &rule.non_resource_urls]
                .map(|list| list.as_deref().unwrap_or_default());
        if !urls.is_empty() {
            if namespaced {
                errs.invalid(path("nonResourceURLs"), urls, "namespaced rules cannot apply to non-resource URLs");
            }
            if !groups.is_empty() || !resources.is_empty() || !names.is_empty() {
                let why = "rules cannot apply to both regular resources and non-resource URLs";
                errs.invalid(path("nonResourceURLs"), urls, why);
            }
            continue;
        }
        if groups.is_empty() {
            errs.required(path("apiGroups"), "resource rules must supply at least one api group");
        }
        if resources.is_empty() {
            errs.required(path("resources"), "resource rules must supply at least one resource");
        }
    }
}

/// Defaults the API groups of `roleRef` and subjects.
pub(crate) fn default_references(role: &mut RoleRef, subjects: Option<&mut Vec<Subject>>) {
    text::default_if_empty(&mut role.api_group, GROUP);
    for subject in subjects.into_iter().flatten() {
        if subject.api_group.as_deref().is_none_or(str::is_empty) {
            subject.api_group = ["User", "Group"].contains(&subject.kind.as_str()).then(|| GROUP.to_owned());
        }
    }
}

/// The role reference and subjects of a RoleBinding or ClusterRoleBinding.
pub(crate) struct References<'a> {
    pub(crate) role: &'a RoleRef,
    pub(crate) subjects: Option<&'a [Subject]>,
}

impl References<'_> {
    /// Validates the role reference and subjects. `kinds` are the role kinds that the binding may reference.
    pub(crate) fn validate(&self, old: Option<&RoleRef>, kinds: &[&str], namespaced: bool, errs: &mut FieldErrors) {
        let role = self.role;
        let group = role.api_group.as_deref().unwrap_or_default();
        if group != GROUP {
            errs.not_supported("roleRef.apiGroup", group, &[GROUP]);
        }
        text::one_of(Some(&role.kind), kinds, "roleRef.kind", errs);
        if role.name.is_empty() {
            errs.required("roleRef.name", "");
        } else {
            text::report(segment_problems(&role.name), &role.name, "roleRef.name", errs);
        }
        for (index, subject) in self.subjects.unwrap_or_default().iter().enumerate() {
            validate_subject(subject, index, namespaced, errs);
        }
        if old.is_some_and(|old| old != role) {
            let shown = json!(role).to_string();
            errs.push("roleRef", Problem::Invalid(shown, "cannot change roleRef".to_owned()));
        }
    }

    /// Formats the names of the subjects of one kind for tables.
    fn subject_names(&self, kind: &str) -> String {
        let subjects = self.subjects.unwrap_or_default().iter().filter(|subject| subject.kind == kind);
        let names = subjects.map(|subject| match (kind, subject.namespace.as_deref()) {
            ("ServiceAccount", Some(namespace)) if !namespace.is_empty() => format!("{namespace}/{}", subject.name),
            ("ServiceAccount", _) => format!("/{}", subject.name),
            _ => subject.name.clone(),
        });
        names.collect::<Vec<_>>().join(", ")
    }

    /// Returns the Role, Users, Groups and ServiceAccounts cells.
    pub(crate) fn cells(&self) -> [serde_json::Value; 4] {
        let role = format!("{}/{}", self.role.kind, self.role.name);
        [role, self.subject_names("User"), self.subject_names("Group"), self.subject_names("ServiceAccount")]
            .map(Into::into)
    }
}

fn validate_subject(subject: &Subject, index: usize, namespaced: bool, errs: &mut FieldErrors) {
    let path = |field: &str| format!("subjects[{index}].{field}");
    text::required(&subject.name, &path("name"), errs);
    let group = subject.api_group.as_deref().unwrap_or_default();
    match subject.kind.as_str() {
        "ServiceAccount" => {
            if !subject.name.is_empty() {
                text::subdomain(&subject.name, &path("name"), errs);
            }
            if !group.is_empty() {
                errs.not_supported(path("apiGroup"), group, &[""]);
            }
            if !namespaced && subject.namespace.as_deref().is_none_or(str::is_empty) {
                errs.required(path("namespace"), "");
            }
        }
        "User" | "Group" => {
            if group != GROUP {
                errs.not_supported(path("apiGroup"), group, &[GROUP]);
            }
        }
        kind => errs.not_supported(path("kind"), kind, &["ServiceAccount", "User", "Group"]),
    }
}
