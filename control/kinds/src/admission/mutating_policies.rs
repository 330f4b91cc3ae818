//! MutatingAdmissionPolicy strategy.

use corten_api::api::admissionregistration::v1::{MutatingAdmissionPolicy, MutatingAdmissionPolicySpec, Mutation};
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::{Value, json};

use super::expressions::{ExpressionCompiler, ExpressionRole, InvalidExpressions};
use super::policies::{self, param_cell};
use super::rules;
use crate::kind::Kind;
use crate::table::{AGE, NAME, column, number};
use crate::{ColumnHead, text};

pub(crate) struct MutatingPolicies;

impl Kind for MutatingPolicies {
    type Object = MutatingAdmissionPolicy;

    const NAMES: Names<'static> = policies::names::<MutatingAdmissionPolicy>("mutatingadmissionpolicy");
    const UNCONDITIONAL_UPDATE: bool = false;
    const QUALIFIED_FINALIZERS: bool = false;
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, number("Mutations"), column("ParamKind"), AGE];
    const GENERATION: bool = true;

    fn cells(policy: &MutatingAdmissionPolicy, _now: Timestamp) -> Vec<Value> {
        let spec = policy.spec.clone().unwrap_or_default();
        vec![json!(spec.mutations.map_or(0, |mutations| mutations.len())), param_cell(spec.param_kind.as_ref()).into()]
    }

    fn default(policy: &mut MutatingAdmissionPolicy) {
        let Some(spec) = &mut policy.spec else { return };
        spec.failure_policy.get_or_insert_with(|| "Fail".to_owned());
        spec.match_constraints.iter_mut().for_each(rules::default_resources);
    }

    fn validate(policy: &MutatingAdmissionPolicy, old: Option<&MutatingAdmissionPolicy>, errs: &mut FieldErrors) {
        let empty = MutatingAdmissionPolicySpec::default();
        let spec = policy.spec.as_ref().unwrap_or(&empty);
        match &spec.failure_policy {
            None => errs.required("spec.failurePolicy", ""),
            Some(given) => text::one_of(Some(given), &["Fail", "Ignore"], "spec.failurePolicy", errs),
        }
        policies::validate_param_kind(spec.param_kind.as_ref(), errs);
        policies::validate_constraints(spec.match_constraints.as_ref(), errs);
        let rules = spec.match_constraints.iter().flat_map(|constraints| constraints.resource_rules.iter().flatten());
        if rules.flat_map(|rule| rule.operations.iter().flatten()).any(|operation| operation == "DELETE") {
            let path = "spec.matchConstraints.resourceRules.operations";
            errs.not_supported(path, "DELETE", &["*", "CONNECT", "CREATE", "UPDATE"]);
        }
        rules::validate_match_conditions(
            spec.match_conditions.as_deref().unwrap_or_default(),
            "spec.matchConditions",
            errs,
        );
        policies::validate_variables(spec.variables.as_deref().unwrap_or_default(), errs);
        let mutations = spec.mutations.as_deref().unwrap_or_default();
        if mutations.is_empty() {
            errs.required("spec.mutations", "mutations must contain at least one item");
        }
        for (index, mutation) in mutations.iter().enumerate() {
            self::validate_mutation(mutation, &format!("spec.mutations[{index}]"), errs);
        }
        text::required_one_of(
            spec.reinvocation_policy.as_deref(),
            &["IfNeeded", "Never"],
            "spec.reinvocationPolicy",
            errs,
        );
        InvalidExpressions::report(spec, old.and_then(|old| old.spec.as_ref()), invalid_expressions, errs);
    }
}

fn invalid_expressions(spec: &MutatingAdmissionPolicySpec) -> InvalidExpressions {
    let (mut invalid, has_params) = (InvalidExpressions::default(), spec.param_kind.is_some());
    let mut compiler = ExpressionCompiler::new(has_params).mutating();
    invalid.check_conditions("spec", spec.match_conditions.as_deref(), has_params);
    invalid.declare(&mut compiler, spec.variables.as_deref());
    for (index, mutation) in spec.mutations.iter().flatten().enumerate() {
        let apply = mutation.apply_configuration.as_ref().and_then(|apply| apply.expression.as_ref());
        let patch = mutation.json_patch.as_ref().and_then(|patch| patch.expression.as_ref());
        let (role, field, source) = match (mutation.patch_type.as_str(), apply, patch) {
            ("ApplyConfiguration", Some(source), _) => {
                (ExpressionRole::ApplyConfiguration, "applyConfiguration", source)
            }
            ("JSONPatch", _, Some(source)) => (ExpressionRole::JsonPatch, "jsonPatch", source),
            _ => continue,
        };
        invalid.check(&compiler, role, format!("spec.mutations[{index}].{field}.expression"), source);
    }
    invalid
}

fn validate_mutation(mutation: &Mutation, path: &str, errs: &mut FieldErrors) {
    let patch = mutation.json_patch.as_ref().map(|patch| patch.expression.clone().unwrap_or_default());
    let apply = mutation.apply_configuration.as_ref().map(|apply| apply.expression.clone().unwrap_or_default());
    let mut require_only = |required: (&str, Option<String>), other: (&str, Option<String>)| {
        let (kind, field) = (mutation.patch_type.as_str(), format!("{path}.{}", required.0));
        match required.1 {
            None => errs.required(field, format!("must be specified when patchType is {kind}")),
            Some(text) => {
                rules::require_expression(
                    Some(&text),
                    &format!("{field}.expression"),
                    "expression is not specified",
                    errs,
                );
            }
        }
        if other.1.is_some() {
            let why = format!("must not be specified when patchType is {kind}");
            errs.invalid(format!("{path}.{}", other.0), "", why);
        }
    };
    match mutation.patch_type.as_str() {
        "" => errs.required(format!("{path}.patchType"), ""),
        "ApplyConfiguration" => require_only(("applyConfiguration", apply), ("jsonPatch", patch)),
        "JSONPatch" => require_only(("jsonPatch", patch), ("applyConfiguration", apply)),
        other => errs.not_supported(format!("{path}.patchType"), other, &["ApplyConfiguration", "JSONPatch"]),
    }
}
