//! Code shared by validating and mutating admission policies.

use std::collections::HashSet;

use corten_api::api::admissionregistration::v1::{MatchResources, ParamKind, Variable};
use corten_api::field::FieldErrors;
use corten_api::k8s_openapi::Resource;
use corten_api::names::Names;

use super::rules;
use crate::kind::names_of;
use crate::meta::rfc_1035_problems;
use crate::text;

pub(super) const fn names<K: Resource>(singular: &'static str) -> Names<'static> {
    Names { categories: &["api-extensions"], ..names_of::<K>(singular) }
}

/// `apiVersion/kind` of the parameters, as tables show it.
pub(super) fn param_cell(kind: Option<&ParamKind>) -> String {
    kind.map_or_else(
        || "<unset>".to_owned(),
        |kind| {
            format!("{}/{}", kind.api_version.as_deref().unwrap_or_default(), kind.kind.as_deref().unwrap_or_default())
        },
    )
}

pub(super) fn validate_param_kind(kind: Option<&ParamKind>, errs: &mut FieldErrors) {
    const PATH: &str = "spec.paramKind";
    let Some(kind) = kind else { return };
    match kind.api_version.as_deref().unwrap_or_default() {
        "" => errs.required(format!("{PATH}.apiVersion"), ""),
        version => {
            let (group, version_part) = version.rsplit_once('/').unwrap_or(("", version));
            if group.contains('/') {
                let why = format!("unexpected GroupVersion string: {version}");
                errs.invalid(format!("{PATH}.apiVersion"), version, why);
            } else if !group.is_empty() {
                text::report(
                    corten_api::label::subdomain_problems(group),
                    version,
                    format_args!("{PATH}.apiVersion"),
                    errs,
                );
            }
            text::report(rfc_1035_problems(version_part), version, format_args!("{PATH}.apiVersion"), errs);
        }
    }
    match kind.kind.as_deref().unwrap_or_default() {
        "" => errs.required(format!("{PATH}.kind"), ""),
        name => {
            let problems = rfc_1035_problems(&name.to_lowercase());
            let why = |why| format!("may have mixed case, but should otherwise match: {why}");
            problems.into_iter().for_each(|text| errs.invalid(format!("{PATH}.kind"), name, why(text)));
        }
    }
}

/// Validates `spec.matchConstraints`.
pub(super) fn validate_constraints(constraints: Option<&MatchResources>, errs: &mut FieldErrors) {
    const PATH: &str = "spec.matchConstraints";
    let Some(constraints) = constraints else { return errs.required(PATH, "") };
    rules::validate_match_resources(constraints, PATH, errs);
    if constraints.resource_rules.as_ref().is_none_or(Vec::is_empty) {
        errs.required(format!("{PATH}.resourceRules"), "");
    }
}

pub(super) fn validate_variables(variables: &[Variable], errs: &mut FieldErrors) {
    let mut names = HashSet::new();
    for (index, variable) in variables.iter().enumerate() {
        let path = format!("spec.variables[{index}]");
        let name = variable.name.as_str();
        let letters = |c: char| c.is_ascii_alphanumeric() || c == '_';
        if name.trim().is_empty() {
            errs.required(format!("{path}.name"), "name is not specified");
        } else if !name.chars().all(letters) || name.starts_with(|first: char| first.is_ascii_digit()) {
            errs.invalid(format!("{path}.name"), name, "name is not a valid CEL identifier");
        } else if !names.insert(name) {
            errs.duplicate(format!("{path}.name"), name);
        }
        let path = format!("{path}.expression");
        rules::require_expression(Some(&variable.expression), &path, "expression is not specified", errs);
    }
}
