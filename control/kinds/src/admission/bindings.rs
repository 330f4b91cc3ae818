//! ValidatingAdmissionPolicyBinding and MutatingAdmissionPolicyBinding strategies.

use corten_api::api::admissionregistration::v1::{
    MutatingAdmissionPolicyBinding, ParamRef, ValidatingAdmissionPolicyBinding,
};
use corten_api::field::FieldErrors;
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::Value;

use super::policies;
use super::rules;
use crate::kind::Kind;
use crate::selectors;
use crate::table::{AGE, NAME, column};
use crate::{ColumnHead, text};

const COLUMNS: &[ColumnHead] = &[NAME, column("PolicyName"), column("ParamRef"), AGE];

pub(crate) struct ValidatingBindings;

impl Kind for ValidatingBindings {
    type Object = ValidatingAdmissionPolicyBinding;

    const NAMES: Names<'static> =
        policies::names::<ValidatingAdmissionPolicyBinding>("validatingadmissionpolicybinding");
    const UNCONDITIONAL_UPDATE: bool = false;
    const QUALIFIED_FINALIZERS: bool = false;
    const COLUMNS: &'static [ColumnHead<'static>] = COLUMNS;
    const GENERATION: bool = true;

    fn cells(binding: &ValidatingAdmissionPolicyBinding, _now: Timestamp) -> Vec<Value> {
        let spec = &binding.spec;
        cells(&spec.policy_name, spec.param_ref.as_ref())
    }

    fn default(binding: &mut ValidatingAdmissionPolicyBinding) {
        binding.spec.match_resources.iter_mut().for_each(rules::default_resources);
    }

    fn validate(
        binding: &ValidatingAdmissionPolicyBinding,
        _old: Option<&ValidatingAdmissionPolicyBinding>,
        errs: &mut FieldErrors,
    ) {
        let spec = &binding.spec;
        validate_policy_name(&spec.policy_name, errs);
        validate_param_ref(spec.param_ref.as_ref(), errs);
        if let Some(resources) = &spec.match_resources {
            rules::validate_match_resources(resources, "spec.matchResources", errs);
        }
        validate_actions(&spec.validation_actions, errs);
    }
}

pub(crate) struct MutatingBindings;

impl Kind for MutatingBindings {
    type Object = MutatingAdmissionPolicyBinding;

    const NAMES: Names<'static> = policies::names::<MutatingAdmissionPolicyBinding>("mutatingadmissionpolicybinding");
    const UNCONDITIONAL_UPDATE: bool = false;
    const QUALIFIED_FINALIZERS: bool = false;
    const COLUMNS: &'static [ColumnHead<'static>] = COLUMNS;
    const GENERATION: bool = true;

    fn cells(binding: &MutatingAdmissionPolicyBinding, _now: Timestamp) -> Vec<Value> {
        let spec = binding.spec.clone().unwrap_or_default();
        cells(spec.policy_name.as_deref().unwrap_or_default(), spec.param_ref.as_ref())
    }

    fn default(binding: &mut MutatingAdmissionPolicyBinding) {
        let Some(spec) = &mut binding.spec else { return };
        spec.match_resources.iter_mut().for_each(rules::default_resources);
    }

    fn validate(
        binding: &MutatingAdmissionPolicyBinding,
        _old: Option<&MutatingAdmissionPolicyBinding>,
        errs: &mut FieldErrors,
    ) {
        let spec = binding.spec.clone().unwrap_or_default();
        validate_policy_name(spec.policy_name.as_deref().unwrap_or_default(), errs);
        validate_param_ref(spec.param_ref.as_ref(), errs);
        if let Some(resources) = &spec.match_resources {
            rules::validate_match_resources(resources, "spec.matchResources", errs);
        }
    }
}

fn cells(policy: &str, params: Option<&ParamRef>) -> Vec<Value> {
    let params = params.map_or_else(
        || "<unset>".to_owned(),
        |params| {
            let name = params.name.clone().unwrap_or_default();
            let param_namespace = params.namespace.as_deref().filter(|namespace| !namespace.is_empty());
            match param_namespace {
                Some(namespace) => format!("{namespace}/{name}"),
                None => name,
            }
        },
    );
    vec![policy.into(), params.into()]
}

fn validate_policy_name(name: &str, errs: &mut FieldErrors) {
    if name.is_empty() {
        return errs.required("spec.policyName", "");
    }
    text::subdomain(name, "spec.policyName", errs);
}

fn validate_param_ref(params: Option<&ParamRef>, errs: &mut FieldErrors) {
    const PATH: &str = "spec.paramRef";
    let Some(params) = params else { return };
    let name = params.name.as_deref().unwrap_or_default();
    if !name.is_empty() {
        text::report(crate::meta::segment_problems(name), name, format_args!("{PATH}.name"), errs);
        if params.selector.is_some() {
            errs.forbidden(format!("{PATH}.name"), "name and selector are mutually exclusive");
        }
    }
    match &params.selector {
        Some(selector) => {
            selectors::validate_label_selector(selector, &format!("{PATH}.selector"), errs);
            if !name.is_empty() {
                errs.forbidden(format!("{PATH}.selector"), "name and selector are mutually exclusive");
            }
        }
        None if name.is_empty() => errs.required(PATH, "one of name or selector must be specified"),
        None => {}
    }
    text::required_one_of(
        params.parameter_not_found_action.as_deref(),
        &["Allow", "Deny"],
        &format!("{PATH}.parameterNotFoundAction"),
        errs,
    );
}

fn validate_actions(actions: &[String], errs: &mut FieldErrors) {
    const PATH: &str = "spec.validationActions";
    if actions.is_empty() {
        errs.required(PATH, "");
    }
    for (index, action) in actions.iter().enumerate() {
        let path = format!("{PATH}[{index}]");
        text::one_of(Some(action), &["Audit", "Deny", "Warn"], &path, errs);
        if actions[..index].contains(action) {
            errs.duplicate(path, action);
        }
    }
    let has = |name: &str| actions.iter().any(|action| action == name);
    if has("Deny") && has("Warn") {
        let why = "must not contain both Deny and Warn (repeating the same validation failure information in the API response and headers serves no purpose)";
        text::invalid_value(&actions, why, PATH, errs);
    }
}
