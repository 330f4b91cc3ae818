//! StorageClass strategy.

use std::collections::BTreeMap;

use corten_api::api::core::v1::TopologySelectorTerm;
use corten_api::api::storage::v1::StorageClass;
use corten_api::field::{FieldErrors, Problem};
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Kind, names_of};
use crate::table::{AGE, NAME, column};
use crate::{ColumnHead, text};

/// Maximum number of parameters, and their maximum total size in bytes.
const PARAMETER_LIMITS: (usize, usize) = (512, 256 << 10);

pub(crate) struct StorageClasses;

impl Kind for StorageClasses {
    type Object = StorageClass;

    const NAMES: Names<'static> = Names { short: &["sc"], ..names_of::<StorageClass>("storageclass") };
    const RETURN_DELETED_OBJECT: bool = true;
    const COLUMNS: &'static [ColumnHead<'static>] = &[
        NAME,
        column("Provisioner"),
        column("ReclaimPolicy"),
        column("VolumeBindingMode"),
        column("AllowVolumeExpansion"),
        AGE,
    ];

    fn cells(class: &StorageClass, _now: Timestamp) -> Vec<Value> {
        vec![
            class.provisioner.clone().into(),
            class.reclaim_policy.clone().unwrap_or_else(|| "Delete".to_owned()).into(),
            class.volume_binding_mode.clone().unwrap_or_else(|| "Immediate".to_owned()).into(),
            class.allow_volume_expansion.unwrap_or(false).into(),
        ]
    }

    fn is_default_class(class: &StorageClass) -> bool {
        let is_set =
            |key| class.metadata.annotations.as_ref().is_some_and(|all| all.get(key).is_some_and(|it| it == "true"));
        is_set("storageclass.kubernetes.io/is-default-class")
            || is_set("storageclass.beta.kubernetes.io/is-default-class")
    }

    fn default(class: &mut StorageClass) {
        class.reclaim_policy.get_or_insert_with(|| "Delete".to_owned());
        class.volume_binding_mode.get_or_insert_with(|| "Immediate".to_owned());
    }

    fn validate(class: &StorageClass, old: Option<&StorageClass>, errs: &mut FieldErrors) {
        match class.provisioner.as_str() {
            "" => errs.required("provisioner", ""),
            provisioner => {
                text::report(
                    corten_api::label::key_problems(&provisioner.to_lowercase()),
                    provisioner,
                    "provisioner",
                    errs,
                );
            }
        }
        validate_parameters(class.parameters.as_ref(), errs);
        let policy = class.reclaim_policy.as_deref().filter(|policy| !policy.is_empty());
        text::one_of(policy, &["Delete", "Retain"], "reclaimPolicy", errs);
        let modes = ["Immediate", "WaitForFirstConsumer"];
        text::one_of(class.volume_binding_mode.as_deref(), &modes, "volumeBindingMode", errs);
        validate_topologies(class.allowed_topologies.as_deref().unwrap_or_default(), "allowedTopologies", errs);
        let Some(old) = old else { return };
        text::unchanged(&class.parameters, &old.parameters, "parameters", errs);
        text::unchanged(&class.provisioner, &old.provisioner, "provisioner", errs);
        text::unchanged(&class.reclaim_policy, &old.reclaim_policy, "reclaimPolicy", errs);
        text::unchanged(&class.volume_binding_mode, &old.volume_binding_mode, "volumeBindingMode", errs);
    }
}

/// Validates provisioner parameters, which are opaque but limited in number and size.
pub(crate) fn validate_parameters(parameters: Option<&BTreeMap<String, String>>, errs: &mut FieldErrors) {
    let Some(parameters) = parameters else { return };
    if parameters.len() > PARAMETER_LIMITS.0 {
        return errs.push("parameters", Problem::TooLong(PARAMETER_LIMITS.0));
    }
    if parameters.contains_key("") {
        errs.invalid("parameters", "", "field can not be empty.");
    }
    if parameters.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() > PARAMETER_LIMITS.1 {
        errs.push("parameters", Problem::TooLong(PARAMETER_LIMITS.1));
    }
}

/// Validates `allowedTopologies`.
fn validate_topologies(terms: &[TopologySelectorTerm], path: &str, errs: &mut FieldErrors) {
    let mut seen = Vec::new();
    for (index, term) in terms.iter().enumerate() {
        let path = format!("{path}[{index}].matchLabelExpressions");
        let expressions = term.match_label_expressions.as_deref().unwrap_or_default();
        let mut keys = Vec::new();
        for (at, expression) in expressions.iter().enumerate() {
            let path = format!("{path}[{at}]");
            if expression.values.is_empty() {
                errs.required(format!("{path}.values"), "");
            }
            for (at, value) in expression.values.iter().enumerate() {
                if expression.values[..at].contains(value) {
                    errs.duplicate(format!("{path}.values[{at}]"), value);
                }
            }
            text::qualified_name(&expression.key, &format!("{path}.key"), errs);
            if keys.contains(&&expression.key) {
                errs.duplicate(format!("{path}.key"), &expression.key);
            }
            keys.push(&expression.key);
        }
        if seen.contains(&expressions) {
            errs.push(path, Problem::Duplicate("\"\"".to_owned()));
        }
        seen.push(expressions);
    }
}
