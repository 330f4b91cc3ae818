//! Evaluation of MutatingAdmissionPolicies.

use corten_api::patch::json_patch;
use corten_api::status::Status;
use corten_cel::Budget;
use serde_json::{Value, json};

use super::configuration::Configuration;
use super::matching::Version;
use super::policy::{Binding, Mutation, Policy};
use super::subject::{Subject, UnknownFields, View};
use super::{Invocation, Rounds, apply_configuration};
use crate::admission::AdmissionOperation;

/// Applies the matching policies in order. Each mutation sees the changes of those before it.
pub(super) async fn mutate(
    configuration: &Configuration,
    subject: &mut Subject<'_>,
    rounds: &mut Rounds,
) -> Result<(), Status> {
    if subject.request.operation == AdmissionOperation::Delete {
        return Ok(());
    }
    // As upstream, rules and selectors are matched before any policy changes the object.
    let mut matching = Vec::new();
    for policy in configuration.policies() {
        let Some(version) = policy.spec.match_constraints.matches(subject) else { continue };
        for binding in configuration.bindings(policy) {
            if binding.spec.match_resources.narrows_to(subject) {
                matching.push((policy, binding, version.clone()));
            }
        }
    }
    for (policy, binding, version) in matching {
        let all = match policy.params(binding, subject).await {
            Ok(all) => all,
            Err(_) if policy.fails_open() => continue,
            Err(error) => return Err(denial(subject, "Forbidden", format!("policy {error}"))),
        };
        for params in &all {
            let name = params["metadata"]["name"].as_str().unwrap_or_default();
            let invocation = Invocation::Policy(binding.name.clone(), name.to_owned());
            if rounds.is_due(&invocation, subject.changes())
                && invoke(policy, binding, &version, params, subject).await?
                && policy.spec.reinvocation_policy == "IfNeeded"
            {
                rounds.reinvocable.insert(invocation, subject.changes());
            }
        }
    }
    Ok(())
}

/// Applies a policy with one parameter object. Returns whether its match conditions held.
async fn invoke(
    policy: &Policy,
    binding: &Binding,
    version: &Version,
    params: &Value,
    subject: &mut Subject<'_>,
) -> Result<bool, Status> {
    let author = format!("policy '{}' with binding '{}'", policy.name, binding.name);
    let fail = |subject: &Subject<'_>, why: String| {
        if policy.fails_open() {
            Ok(())
        } else {
            Err(denial(subject, "Invalid", format!("{author} denied request: {why}")))
        }
    };
    let view = subject.view(version.clone()).await?;
    match policy.conditions.hold(subject, &view, params) {
        Ok(true) => {}
        Ok(false) => return Ok(false),
        Err(why) => return fail(subject, why).map(|()| false),
    }
    let mut budget = Budget::default();
    for mutation in &policy.mutations {
        let view = subject.view(version.clone()).await?;
        match policy.offload.run(|| patched(policy, mutation, subject, &view, params, &mut budget)) {
            Ok(Some(object)) => subject.replace(&view, object, UnknownFields::Reject, &author).await?,
            Ok(None) => {}
            Err(why) => fail(subject, why)?,
        }
    }
    Ok(true)
}

/// Returns the object after one mutation; `None` if a `test` operation of a JSON patch fails.
fn patched(
    policy: &Policy,
    mutation: &Mutation,
    subject: &Subject<'_>,
    view: &View,
    params: &Value,
    budget: &mut Budget,
) -> Result<Option<Value>, String> {
    let (Mutation::ApplyConfiguration(expression) | Mutation::JsonPatch(expression)) = mutation;
    let bindings = policy.bind(subject, view, params);
    let output = expression.evaluate(&bindings, budget).map_err(|failure| failure.message)?;
    let patch = output.to_json().map_err(|error| error.to_string())?;
    if let Mutation::ApplyConfiguration(_) = mutation {
        let schema = subject.schema(view).ok_or("the object has no schema; use a JSONPatch")?;
        let merged = apply_configuration::merge(schema, &view.object, patch);
        return merged.map(Some).map_err(|why| format!("error applying patch: {why}"));
    }
    let mut object = view.object.clone();
    match json_patch(&mut object, &patch) {
        Ok(()) => Ok(Some(object)),
        Err(error) if error.message.starts_with("testing value") => Ok(None),
        Err(error) => Err(format!("JSON Patch: {error}")),
    }
}

fn denial(subject: &Subject<'_>, reason: &'static str, message: String) -> Status {
    let mut status = subject.forbidden("");
    status.details.get_or_insert_default()["causes"] = json!([{"message": message}]);
    Status { reason, message, ..status }
}
