//! IngressClass strategy.

use corten_api::api::networking::v1::{IngressClass, IngressClassParametersReference};
use corten_api::field::{FieldErrors, Problem};
use corten_api::names::Names;
use corten_base::Timestamp;
use serde_json::Value;

use crate::kind::{Kind, names_of};
use crate::meta::segment_problems;
use crate::net;
use crate::table::{AGE, NAME, column};
use crate::{ColumnHead, text};

const MAX_CONTROLLER_LENGTH: usize = 250;
const DEFAULT_CLASS_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";

pub(crate) struct IngressClasses;

impl Kind for IngressClasses {
    type Object = IngressClass;

    const NAMES: Names<'static> = names_of::<IngressClass>("ingressclass");
    const COLUMNS: &'static [ColumnHead<'static>] = &[NAME, column("Controller"), column("Parameters"), AGE];
    const GENERATION: bool = true;

    fn cells(class: &IngressClass, _now: Timestamp) -> Vec<Value> {
        let spec = class.spec.clone().unwrap_or_default();
        let parameters = spec.parameters.map_or_else(
            || "<none>".to_owned(),
            |parameters| match parameters.api_group {
                Some(group) => format!("{}.{group}/{}", parameters.kind, parameters.name),
                None => format!("{}/{}", parameters.kind, parameters.name),
            },
        );
        vec![spec.controller.unwrap_or_default().into(), parameters.into()]
    }

    fn is_default_class(class: &IngressClass) -> bool {
        class
            .metadata
            .annotations
            .as_ref()
            .and_then(|all| all.get(DEFAULT_CLASS_ANNOTATION))
            .is_some_and(|is| is == "true")
    }

    fn default(class: &mut IngressClass) {
        if let Some(parameters) = class.spec.as_mut().and_then(|spec| spec.parameters.as_mut()) {
            parameters.scope.get_or_insert_with(|| "Cluster".to_owned());
        }
    }

    fn validate(class: &IngressClass, old: Option<&IngressClass>, errs: &mut FieldErrors) {
        let controller_of = |class: &IngressClass| class.spec.as_ref().and_then(|spec| spec.controller.clone());
        let controller = controller_of(class).unwrap_or_default();
        if controller.len() > MAX_CONTROLLER_LENGTH {
            errs.push("spec.controller", Problem::TooLong(MAX_CONTROLLER_LENGTH));
        }
        net::validate_domain_prefixed_path(&controller, "spec.controller", errs);
        if let Some(parameters) = class.spec.as_ref().and_then(|spec| spec.parameters.as_ref()) {
            self::validate_parameters(parameters, errs);
        }
        if old.is_some_and(|old| controller_of(old).unwrap_or_default() != controller) {
            errs.invalid("spec.controller", &controller, "field is immutable");
        }
    }
}

fn validate_parameters(parameters: &IngressClassParametersReference, errs: &mut FieldErrors) {
    const PATH: &str = "spec.parameters";
    if let Some(group) = &parameters.api_group {
        text::subdomain(group, format_args!("{PATH}.apiGroup"), errs);
    }
    for (field, value) in [("kind", &parameters.kind), ("name", &parameters.name)] {
        text::required(value, format_args!("{PATH}.{field}"), errs);
        text::report(segment_problems(value), value, format_args!("{PATH}.{field}"), errs);
    }
    let namespace = parameters.namespace.as_deref();
    if let Some(namespace) = namespace {
        text::dns_label(namespace, format_args!("{PATH}.namespace"), errs);
    }
    match parameters.scope.as_deref() {
        None => errs.required(format!("{PATH}.scope"), ""),
        Some("Namespace") if namespace.is_none_or(str::is_empty) => {
            errs.required(format!("{PATH}.namespace"), "`parameters.scope` is set to 'Namespace'");
        }
        Some("Cluster") if namespace.is_some() => {
            errs.forbidden(format!("{PATH}.namespace"), "`parameters.scope` is set to 'Cluster'");
        }
        Some("Namespace" | "Cluster") => {}
        Some(other) => errs.not_supported(format!("{PATH}.scope"), other, &["Cluster", "Namespace"]),
    }
}
