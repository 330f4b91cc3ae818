//! ValidatingAdmissionPolicy strategy.

use std::collections::HashSet;

use corten_api::api::admissionregistration::v1::{
    AuditAnnotation, ValidatingAdmissionPolicy, ValidatingAdmissionPolicySpec, Validation,
};
use corten_api::field::FieldErrors;
use corten_api::label;
use corten_api::names::Names;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::{Value, json};

use super::expressions::{ExpressionCompiler, ExpressionRole, InvalidExpressions};
use super::policies::{self, param_cell};
use super::rules;
use crate::kind::{InitialStatus, Kind};
use crate::table::{AGE, NAME, column, number};
use crate::{ColumnHead, Subresource, WriteContext, text};

pub(crate) struct ValidatingPolicies;

impl Kind for ValidatingPolicies {
    type Object = ValidatingAdmissionPolicy;

    const NAMES: Names<'static> = policies::names::<ValidatingAdmissionPolicy>("validatingadmissionpolicy");
    const UNCONDITIONAL_UPDATE: bool = false;
    const QUALIFIED_FINALIZERS: bool = false;
    const SUBRESOURCES: &'static [Subresource] = &[Subresource::Status];
    const INITIAL_STATUS: InitialStatus = InitialStatus::Absent;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, number("Validations"), column("ParamKind"), AGE];
    const GENERATION: bool = true;

    fn cells(policy: &ValidatingAdmissionPolicy, _now: Timestamp) -> Vec<Value> {
        let spec = policy.spec.clone().unwrap_or_default();
        vec![
            json!(spec.validations.map_or(0, |validations| validations.len())),
            param_cell(spec.param_kind.as_ref()).into(),
        ]
    }

    fn default(policy: &mut ValidatingAdmissionPolicy) {
        let Some(spec) = &mut policy.spec else { return };
        spec.failure_policy.get_or_insert_with(|| "Fail".to_owned());
        spec.match_constraints.iter_mut().for_each(rules::default_resources);
    }

    fn prepare_status(
        new: &mut ValidatingAdmissionPolicy,
        old: &ValidatingAdmissionPolicy,
        _cx: &WriteContext<'_>,
    ) -> Result<(), Status> {
        crate::meta::reset_for_status(&mut new.metadata, &old.metadata);
        Ok(())
    }

    fn validate(policy: &ValidatingAdmissionPolicy, old: Option<&ValidatingAdmissionPolicy>, errs: &mut FieldErrors) {
        let empty = ValidatingAdmissionPolicySpec::default();
        let spec = policy.spec.as_ref().unwrap_or(&empty);
        match &spec.failure_policy {
            None => errs.required("spec.failurePolicy", ""),
            Some(given) => text::one_of(Some(given), &["Fail", "Ignore"], "spec.failurePolicy", errs),
        }
        policies::validate_param_kind(spec.param_kind.as_ref(), errs);
        policies::validate_constraints(spec.match_constraints.as_ref(), errs);
        rules::validate_match_conditions(
            spec.match_conditions.as_deref().unwrap_or_default(),
            "spec.matchConditions",
            errs,
        );
        policies::validate_variables(spec.variables.as_deref().unwrap_or_default(), errs);
        let (validations, annotations) =
            (spec.validations.as_deref().unwrap_or_default(), spec.audit_annotations.as_deref().unwrap_or_default());
        if validations.is_empty() && annotations.is_empty() {
            let why = "validations or auditAnnotations must contain at least one item";
            errs.required("spec.validations", why);
            errs.required("spec.auditAnnotations", why);
        }
        for (index, validation) in validations.iter().enumerate() {
            self::validate_validation(validation, &format!("spec.validations[{index}]"), errs);
        }
        let name = policy.metadata.name.as_deref().unwrap_or_default();
        self::validate_audit_annotations(annotations, name, errs);
        InvalidExpressions::report(spec, old.and_then(|old| old.spec.as_ref()), invalid_expressions, errs);
    }
}

fn invalid_expressions(spec: &ValidatingAdmissionPolicySpec) -> InvalidExpressions {
    let (mut invalid, has_params) = (InvalidExpressions::default(), spec.param_kind.is_some());
    let mut compiler = ExpressionCompiler::new(has_params);
    invalid.check_conditions("spec", spec.match_conditions.as_deref(), has_params);
    invalid.declare(&mut compiler, spec.variables.as_deref());
    for (index, validation) in spec.validations.iter().flatten().enumerate() {
        let path = |field: &str| format!("spec.validations[{index}].{field}");
        invalid.check(&compiler, ExpressionRole::Predicate, path("expression"), &validation.expression);
        if let Some(source) = &validation.message_expression {
            invalid.check(&compiler, ExpressionRole::Message, path("messageExpression"), source);
        }
    }
    for (index, annotation) in spec.audit_annotations.iter().flatten().enumerate() {
        let path = format!("spec.auditAnnotations[{index}].valueExpression");
        invalid.check(&compiler, ExpressionRole::AuditAnnotation, path, &annotation.value_expression);
    }
    invalid
}

fn validate_validation(validation: &Validation, path: &str, errs: &mut FieldErrors) {
    let expression = format!("{path}.expression");
    rules::require_expression(Some(&validation.expression), &expression, "expression is not specified", errs);
    if let Some(text) = validation.message_expression.as_deref().filter(|text| !text.is_empty())
        && text.trim().is_empty()
    {
        errs.invalid(format!("{path}.messageExpression"), text, "must be non-empty if specified");
    }
    if let Some(message) = validation.message.as_deref().filter(|message| !message.is_empty()) {
        let path = format!("{path}.message");
        if message.trim().is_empty() {
            errs.invalid(path, message, "message must be non-empty if specified");
        } else if message.trim().contains('\n') {
            errs.invalid(path, message, "message must not contain line breaks");
        }
    }
    if let Some(reason) = validation.reason.as_deref().filter(|reason| !reason.is_empty()) {
        let known = ["Forbidden", "Invalid", "RequestEntityTooLarge"];
        text::one_of(Some(reason), &known, &format!("{path}.reason"), errs);
    }
}

fn validate_audit_annotations(annotations: &[AuditAnnotation], policy: &str, errs: &mut FieldErrors) {
    const MAX_AUDIT_ANNOTATIONS: usize = 20;
    if annotations.len() > MAX_AUDIT_ANNOTATIONS {
        let why = format!("must not have more than {MAX_AUDIT_ANNOTATIONS} auditAnnotations");
        errs.invalid("spec.auditAnnotations", annotations.len(), why);
    }
    let mut keys = HashSet::new();
    for (index, annotation) in annotations.iter().enumerate() {
        let path = format!("spec.auditAnnotations[{index}]");
        if annotation.key.is_empty() {
            errs.required(format!("{path}.key"), "");
        } else {
            // In the audit log, the key is prefixed with the policy name.
            let problems = label::key_problems(&format!("{policy}/{}", annotation.key));
            text::report(problems, &annotation.key, format_args!("{path}.key"), errs);
            if !keys.insert(&annotation.key) {
                errs.duplicate(format!("{path}.key"), &annotation.key);
            }
        }
        let path = format!("{path}.valueExpression");
        rules::require_expression(Some(&annotation.value_expression), &path, "valueExpression is not specified", errs);
    }
}
