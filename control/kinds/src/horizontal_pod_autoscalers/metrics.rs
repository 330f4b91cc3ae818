//! Validation of autoscaler metrics and their targets.

use corten_api::api::autoscaling::v2::{MetricIdentifier, MetricSpec, MetricTarget};
use corten_api::field::FieldErrors;

use super::validate::{validate_reference, validate_segment};
use crate::quantities::parse_or_zero;
use crate::text;

const TYPES: [&str; 5] = ["ContainerResource", "External", "Object", "Pods", "Resource"];
const BOTH: &str = "may not set both a target raw value and a target utilization";
const NEITHER: &str = "must set either a target raw value or a target utilization";

pub(super) fn validate(metric: &MetricSpec, path: &str, errs: &mut FieldErrors) {
    let kind = metric.type_.as_str();
    if kind.is_empty() {
        errs.required(format!("{path}.type"), "must specify a metric source type");
    }
    text::one_of(Some(kind), &TYPES, format_args!("{path}.type"), errs);
    // In upstream's order; only the first source that is set is validated.
    let sources = [
        ("Object", "object", metric.object.is_some()),
        ("External", "external", metric.external.is_some()),
        ("Pods", "pods", metric.pods.is_some()),
        ("Resource", "resource", metric.resource.is_some()),
        ("ContainerResource", "containerResource", metric.container_resource.is_some()),
    ];
    if let Some((_, first, _)) = sources.iter().find(|(.., present)| *present) {
        validate_source(metric, first, &format!("{path}.{first}"), errs);
    }
    let expected = sources.iter().find(|(source_type, ..)| *source_type == kind);
    if let Some((_, field, false)) = expected {
        errs.required(format!("{path}.{field}"), "must populate information for the given metric source");
    }
    for (source_type, field, present) in sources {
        if present && source_type != kind && sources.iter().filter(|(.., present)| *present).count() != 1 {
            errs.forbidden(format!("{path}.{field}"), "must populate the given metric source only");
        }
    }
}

fn validate_source(metric: &MetricSpec, field: &str, path: &str, errs: &mut FieldErrors) {
    match field {
        "object" => {
            let Some(source) = &metric.object else { return };
            validate_reference(&source.described_object, &format!("{path}.describedObject"), errs);
            validate_identifier(&source.metric, &format!("{path}.metric"), errs);
            validate_target(&source.target, &format!("{path}.target"), errs);
            if source.target.value.is_none() && source.target.average_value.is_none() {
                let why = "must set either a target value or averageValue";
                errs.required(format!("{path}.target.averageValue"), why);
            }
        }
        "external" => {
            let Some(source) = &metric.external else { return };
            validate_identifier(&source.metric, &format!("{path}.metric"), errs);
            validate_target(&source.target, &format!("{path}.target"), errs);
            match (&source.target.value, &source.target.average_value) {
                (None, None) => {
                    let why = "must set either a target value for metric or a per-pod target";
                    errs.required(format!("{path}.target.averageValue"), why);
                }
                (Some(_), Some(_)) => {
                    let why = "may not set both a target value for metric and a per-pod target";
                    errs.forbidden(format!("{path}.target.value"), why);
                }
                _ => {}
            }
        }
        "pods" => {
            let Some(source) = &metric.pods else { return };
            validate_identifier(&source.metric, &format!("{path}.metric"), errs);
            validate_target(&source.target, &format!("{path}.target"), errs);
            if source.target.average_value.is_none() {
                let why = "must specify a positive target averageValue";
                errs.required(format!("{path}.target.averageValue"), why);
            }
        }
        "resource" => {
            let Some(source) = &metric.resource else { return };
            if source.name.is_empty() {
                errs.required(format!("{path}.name"), "must specify a resource name");
            }
            validate_resource_target(&source.target, &format!("{path}.target"), errs);
        }
        _ => {
            let Some(source) = &metric.container_resource else { return };
            if source.name.is_empty() {
                errs.required(format!("{path}.name"), "must specify a resource name");
            }
            if source.container.is_empty() {
                errs.required(format!("{path}.container"), "must specify a container");
            } else {
                text::dns_label(&source.container, format_args!("{path}.container"), errs);
            }
            validate_resource_target(&source.target, &format!("{path}.target"), errs);
        }
    }
}

fn validate_resource_target(target: &MetricTarget, path: &str, errs: &mut FieldErrors) {
    validate_target(target, path, errs);
    match (target.average_utilization, &target.average_value) {
        (None, None) => errs.required(format!("{path}.averageUtilization"), NEITHER),
        (Some(_), Some(_)) => errs.forbidden(format!("{path}.averageValue"), BOTH),
        _ => {}
    }
}

fn validate_identifier(id: &MetricIdentifier, path: &str, errs: &mut FieldErrors) {
    validate_segment(&id.name, &format!("{path}.name"), "must specify a metric name", errs);
}

fn validate_target(target: &MetricTarget, path: &str, errs: &mut FieldErrors) {
    let kind = target.type_.as_str();
    if kind.is_empty() {
        errs.required(format!("{path}.type"), "must specify a metric target type");
    }
    if !["Utilization", "Value", "AverageValue"].contains(&kind) {
        errs.invalid(format!("{path}.type"), kind, "must be either Utilization, Value, or AverageValue");
    }
    for (field, value) in [("value", &target.value), ("averageValue", &target.average_value)] {
        if let Some(value) = value
            && (parse_or_zero(value).is_negative() || parse_or_zero(value).is_zero())
        {
            errs.invalid(format!("{path}.{field}"), &value.0, "must be positive");
        }
    }
    if let Some(percent) = target.average_utilization.filter(|percent| *percent < 1) {
        errs.invalid(format!("{path}.averageUtilization"), percent, "must be greater than 0");
    }
}
