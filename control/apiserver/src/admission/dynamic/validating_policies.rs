//! Evaluation of ValidatingAdmissionPolicies.

use std::collections::BTreeMap;

use corten_api::status::Status;
use corten_cel::{Bindings, Budget};
use serde_json::{Value, json};

use super::configuration::Configuration;
use super::known_reason;
use super::policy::{Binding, Policy, Validation};
use super::subject::{Subject, View};
use crate::audit;

/// A longer result of a `messageExpression` is not used.
const MAX_MESSAGE_BYTES: usize = 5 << 10;
/// A longer audit annotation value is cut off.
const MAX_ANNOTATION_BYTES: usize = 10 << 10;
/// Maximum number of failures in the audit annotation, and of values in a policy's own annotation.
const MAX_AUDITED: usize = 50;

/// Evaluates all matching policies, and returns the first denial. Warnings and audit annotations come from all.
pub(super) async fn validate(configuration: &Configuration, subject: &mut Subject<'_>) -> Result<(), Status> {
    let mut report = Report::default();
    for policy in configuration.policies() {
        let Some(version) = policy.spec.match_constraints.matches(subject) else { continue };
        for binding in configuration.bindings(policy) {
            if !binding.spec.match_resources.narrows_to(subject) {
                continue;
            }
            match policy.params(binding, subject).await {
                Ok(all) => {
                    let view = subject.view(version.clone()).await?;
                    for params in &all {
                        Evaluation { policy, binding, subject, report: &mut report }.run(&view, params);
                    }
                }
                Err(_) if policy.fails_open() => {}
                Err(error) => report.deny(subject, "Invalid", &format!("ValidatingAdmissionPolicy {error}")),
            }
        }
    }
    for (key, values) in &report.annotations {
        audit::annotate(key, &values.join(", "));
    }
    if !report.audited.is_empty() {
        let failures = Value::from(report.audited).to_string();
        audit::annotate("validation.policy.admission.k8s.io/validation_failure", &failures);
    }
    report.denial.map_or(Ok(()), Err)
}

/// The results of all policies.
#[derive(Default)]
struct Report {
    denial: Option<Status>,
    /// Failures of bindings with the action `Audit`.
    audited: Vec<Value>,
    /// The distinct values of each audit annotation.
    annotations: BTreeMap<String, Vec<String>>,
}

impl Report {
    fn deny(&mut self, subject: &Subject<'_>, reason: &str, message: &str) {
        if self.denial.is_some() {
            return;
        }
        let (code, reason) = match known_reason(reason) {
            "Unauthorized" => (401, "Unauthorized"),
            "Forbidden" => (403, "Forbidden"),
            "RequestEntityTooLarge" => (413, "RequestEntityTooLarge"),
            _ => (422, "Invalid"),
        };
        let mut status = Status { code, reason, ..subject.forbidden(message) };
        status.details.get_or_insert_default()["causes"] = json!([{"message": message}]);
        self.denial = Some(status);
    }
}

/// The evaluation of a policy for one binding and one parameter object.
struct Evaluation<'a> {
    policy: &'a Policy,
    binding: &'a Binding,
    subject: &'a Subject<'a>,
    report: &'a mut Report,
}

impl Evaluation<'_> {
    fn run(&mut self, view: &View, params: &Value) {
        let (policy, subject) = (self.policy, self.subject);
        match policy.conditions.hold(subject, view, params) {
            Ok(true) => policy.offload.run(|| {
                let bindings = policy.bind(subject, view, params);
                self.validations(&bindings);
                self.audit_annotations(&bindings);
            }),
            Ok(false) => {}
            Err(why) => self.error(0, &why),
        }
    }

    fn validations<'b>(&mut self, bindings: &Bindings<'b>)
    where
        Self: 'b,
    {
        let (policy, mut budget) = (self.policy, Budget::default());
        for (index, validation) in policy.validations.iter().enumerate() {
            match validation.expression.evaluate(bindings, &mut budget) {
                Ok(output) if output.as_bool() == Some(true) => {}
                Ok(_) => self.fail(index, &validation.reason, &message(validation, bindings, &mut budget)),
                Err(failure) if failure.is_final => return self.error(index, &failure.message),
                Err(failure) => self.error(index, &failure.message),
            }
        }
    }

    fn audit_annotations<'b>(&mut self, bindings: &Bindings<'b>)
    where
        Self: 'b,
    {
        let (policy, mut budget) = (self.policy, Budget::default());
        for (key, expression) in &policy.audit_annotations {
            match expression.evaluate(bindings, &mut budget) {
                Ok(output) => {
                    let Some(value) = output.as_str().map(str::trim).filter(|value| !value.is_empty()) else {
                        continue;
                    };
                    let value = &value[..value.floor_char_boundary(MAX_ANNOTATION_BYTES)];
                    let values = self.report.annotations.entry(format!("{}/{key}", policy.name)).or_default();
                    if values.len() < MAX_AUDITED && !values.iter().any(|known| known == value) {
                        values.push(value.to_owned());
                    }
                }
                Err(_) if policy.fails_open() => {}
                // As upstream, regardless of the binding's actions.
                Err(failure) => return self.deny("", &failure.message),
            }
        }
    }

    /// Applies the failure policy to an evaluation error.
    fn error(&mut self, index: usize, message: &str) {
        if !self.policy.fails_open() {
            self.fail(index, "", message);
        }
    }

    /// Applies the binding's actions to a failed validation.
    fn fail(&mut self, index: usize, reason: &str, message: &str) {
        let (policy, binding) = (self.policy, self.binding);
        let (policy, actions, binding) = (&policy.name, &binding.spec.validation_actions, &binding.name);
        for action in actions {
            match action.as_str() {
                "Deny" => self.deny(reason, message),
                "Warn" => {
                    // A header cannot contain line breaks.
                    let message = message.replace(char::is_control, " ");
                    self.subject.request.warnings.extend(vec![format!(
                        "Validation failed for ValidatingAdmissionPolicy '{policy}' with binding '{binding}': {message}"
                    )]);
                }
                "Audit" if self.report.audited.len() < MAX_AUDITED => self.report.audited.push(json!({
                    "message": message, "policy": policy, "binding": binding,
                    "expressionIndex": index, "validationActions": actions,
                })),
                _ => {}
            }
        }
    }

    fn deny(&mut self, reason: &str, message: &str) {
        let (policy, binding) = (&self.policy.name, &self.binding.name);
        let message =
            format!("ValidatingAdmissionPolicy '{policy}' with binding '{binding}' denied request: {message}");
        self.report.deny(self.subject, reason, &message);
    }
}

/// Returns the message of a failed validation: that of its `messageExpression` if it is usable, or else the static one.
fn message<'a>(validation: &'a Validation, bindings: &Bindings<'a>, budget: &mut Budget) -> String {
    let output = validation.message_expression.as_ref().and_then(|message| message.evaluate(bindings, budget).ok());
    let computed = output.as_ref().and_then(|output| output.as_str()).unwrap_or_default().trim();
    if !computed.is_empty() && computed.len() <= MAX_MESSAGE_BYTES && !computed.contains('\n') {
        return computed.to_owned();
    }
    match validation.message.trim() {
        "" => format!("failed expression: {}", validation.expression.source.trim()),
        message => message.to_owned(),
    }
}
