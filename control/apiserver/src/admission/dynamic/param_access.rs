//! Authorization of policy parameters. A policy can reveal them in its messages, so its author must be able to read
//! them.

use corten_api::field::FieldErrors;
use corten_api::status::Status;
use serde::Deserialize;
use serde_json::Value;

use super::GROUP;
use super::policy::ParamKind;
use crate::admission::Attempt;
use crate::authz::{Attributes, Resource};

/// Checks a write of a policy or a binding; other kinds pass.
pub(in crate::admission) fn check(write: &Attempt<'_>, new: Option<&Value>) -> Result<(), Status> {
    let names = write.kind.names();
    let Some(new) = new.filter(|_| names.group == GROUP && write.subresource.is_none()) else { return Ok(()) };
    let spec = &new["spec"];
    let changes = |field: &str| write.old.is_none_or(|old| old["spec"][field] != spec[field]);
    let mut errs = FieldErrors::default();
    if spec["paramKind"].is_object() && changes("paramKind") {
        check_kind(write, &spec["paramKind"], &mut errs);
    }
    if spec["paramRef"].is_object() && (changes("paramRef") || changes("policyName")) {
        check_reference(write, spec, &mut errs)?;
    }
    Status::check_fields(names, write.name, &errs)
}

fn check_kind(write: &Attempt<'_>, param_kind: &Value, errs: &mut FieldErrors) {
    let param_kind = ParamKind::deserialize(param_kind).unwrap_or_default();
    if !may_read(write, "get", Some(&param_kind), ("*", "*")) {
        let (user, ParamKind { api_version, kind }) = (&write.user.name, param_kind);
        let why = format!(
            "user {user:?} must have \"get\" permission on all objects of the referenced paramKind (kind={kind}, apiVersion={api_version})"
        );
        errs.forbidden("spec.paramKind", why);
    }
}

fn check_reference(write: &Attempt<'_>, spec: &Value, errs: &mut FieldErrors) -> Result<(), Status> {
    let policy_name = spec["policyName"].as_str().unwrap_or_default();
    let policies = write.kind.names().plural.replace("policybindings", "policies");
    let policy = write.find(&policies, None, policy_name)?;
    let param_kind = policy.as_ref().and_then(|policy| ParamKind::deserialize(&policy["spec"]["paramKind"]).ok());
    let field = |name: &str| spec["paramRef"][name].as_str().unwrap_or_default();
    let verb = if field("name").is_empty() { "list" } else { "get" };
    if may_read(write, verb, param_kind.as_ref(), (field("namespace"), field("name"))) {
        return Ok(());
    }
    let lacks = format!("user {:?} does not have {verb:?} permission", write.user.name);
    let why = match policy {
        Some(_) => format!("{lacks} on the object referenced by paramRef"),
        None => format!(
            "unable to get policy {policy_name} to determine minimum required permissions and {lacks} for all groups, versions and resources"
        ),
    };
    errs.forbidden("spec.paramRef", why);
    Ok(())
}

/// A reference that cannot be resolved requires the permission on everything that it could become.
fn may_read(write: &Attempt<'_>, verb: &str, param_kind: Option<&ParamKind>, (namespace, name): (&str, &str)) -> bool {
    let kind = param_kind.and_then(|param_kind| param_kind.resolve(&write.admission.storage));
    let group = param_kind.map_or("*", |param_kind| param_kind.group_version().0);
    let resource = Resource::new(group, kind.as_ref().map_or("*", |kind| kind.names().plural), namespace, name);
    write.admission.authorizer.allows(write.user, &Attributes::for_resource(verb, resource))
}
