//! Validation of a definition's names, group, scope and stored versions.

use corten_api::field::FieldErrors;
use corten_api::json::{items, text};
use corten_api::label;
use serde_json::Value;

use super::{conversion, status, versions};
use crate::Warnings;
use crate::custom::structural::kind_problem;
use crate::meta::rfc_1035_problems;
use crate::text::{invalid_value, one_of, required, unchanged};

/// Validates the spec of a new or changed definition.
pub(super) fn spec(new: &Value, old: Option<&Value>, errs: &mut FieldErrors, warnings: &Warnings) {
    let spec = &new["spec"];
    let (name, group, scope) = (text(&new["metadata"]["name"]), text(&spec["group"]), text(&spec["scope"]));
    if old.is_none() && !name.is_empty() && name != format!("{}.{group}", text(&spec["names"]["plural"])) {
        errs.invalid("metadata.name", name, r#"must be spec.names.plural+"."+spec.group"#);
    }
    match &label::subdomain_problems(group)[..] {
        _ if group.is_empty() => errs.required("spec.group", ""),
        [] if group.contains('.') => {}
        [] => errs.invalid("spec.group", group, "should be a domain with at least one dot"),
        problems => errs.invalid("spec.group", group, problems.join(",")),
    }
    required(scope, "spec.scope", errs);
    one_of(Some(scope).filter(|scope| !scope.is_empty()), &["Cluster", "Namespaced"], "spec.scope", errs);
    let old_versions = old.map_or(&[][..], |old| items(&old["spec"]["versions"]));
    versions::validate(items(&spec["versions"]), old_versions, errs, warnings);
    for field in ["plural", "singular", "kind", "listKind"] {
        required(text(&spec["names"][field]), &format!("spec.names.{field}"), errs);
    }
    names(&spec["names"], "spec.names", errs);
    conversion::validate(&spec["conversion"], old, errs);
    if spec["preserveUnknownFields"] == true {
        let why =
            "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errs.invalid("spec.preserveUnknownFields", true, why);
    }
    let Some(old) = old else { return };
    let stored: &[&str] = if status::is_established(old) { &["spec.scope", "spec.names.kind"] } else { &[] };
    for path in stored.iter().chain(&["spec.group", "spec.names.plural"]) {
        unchanged(crate::kind::value_at(new, path), crate::kind::value_at(old, path), path, errs);
    }
}

/// Validates the names that are set.
pub(super) fn names(names: &Value, path: &str, errs: &mut FieldErrors) {
    let is_set = |field: &&str| !text(&names[field]).is_empty();
    for field in ["plural", "singular"].into_iter().filter(is_set) {
        dns_label(text(&names[field]), &format!("{path}.{field}"), errs);
    }
    for field in ["kind", "listKind"].into_iter().filter(is_set) {
        if let Some(why) = kind_problem(text(&names[field])) {
            errs.invalid(format!("{path}.{field}"), text(&names[field]), why);
        }
    }
    if is_set(&"kind") && names["kind"] == names["listKind"] {
        errs.invalid(format!("{path}.listKind"), text(&names["kind"]), "kind and listKind may not be the same");
    }
    for field in ["shortNames", "categories"] {
        for (index, name) in items(&names[field]).iter().enumerate() {
            dns_label(text(name), &format!("{path}.{field}[{index}]"), errs);
        }
    }
}

/// Validates an RFC 1035 label, with one error for all its problems.
pub(super) fn dns_label(name: &str, path: &str, errs: &mut FieldErrors) {
    let problems = rfc_1035_problems(name);
    if !problems.is_empty() {
        errs.invalid(path, name, problems.join(","));
    }
}

/// Validates that every version in which objects may be stored is still declared.
pub(super) fn stored_versions(definition: &Value, errs: &mut FieldErrors) {
    let (stored, versions) = (&definition["status"]["storedVersions"], items(&definition["spec"]["versions"]));
    if items(stored).is_empty() {
        invalid_value(stored, "must have at least one stored version", "status.storedVersions", errs);
    }
    for (index, name) in items(stored).iter().map(text).enumerate() {
        if !versions.iter().any(|version| version["name"] == name) {
            let why = format!(
                "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions \
                 until a storage migration ensures no data remains persisted in {name} and removes {name} from \
                 status.storedVersions"
            );
            errs.invalid(format!("status.storedVersions[{index}]"), name, why);
        }
    }
}
