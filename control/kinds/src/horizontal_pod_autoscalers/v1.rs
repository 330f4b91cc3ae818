//! The autoscaling/v1 view. It has fields only for CPU utilization; everything else round-trips through annotations.
//!
//! The annotations hold the unpublished types of k8s.io/api/autoscaling/v1, which have older field names.

use std::collections::BTreeMap;

use corten_api::api::autoscaling::{v1, v2};
use corten_api::names::Names;
use corten_api::status::Status;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::{
    BEHAVIOR_ANNOTATION, CONDITIONS_ANNOTATION, CURRENT_METRICS_ANNOTATION, HorizontalPodAutoscalers,
    METRICS_ANNOTATION, defaults, names,
};
use crate::kind::Erased;
use crate::view::View;

pub(crate) struct HorizontalPodAutoscalersV1;

impl View for HorizontalPodAutoscalersV1 {
    type Object = v1::HorizontalPodAutoscaler;
    type Hub = HorizontalPodAutoscalers;

    const HUB: &'static Erased<HorizontalPodAutoscalers> = &Erased(HorizontalPodAutoscalers);
    const NAMES: Names<'static> = names("v1");

    fn to_hub(view: v1::HorizontalPodAutoscaler) -> Result<v2::HorizontalPodAutoscaler, Status> {
        let v1::HorizontalPodAutoscaler { mut metadata, spec, status } = view;
        let annotations = metadata.annotations.get_or_insert_default();
        // Malformed annotations are dropped, as in upstream.
        let old: Vec<Value> = take(annotations, METRICS_ANNOTATION).unwrap_or_default();
        let mut metrics: Vec<v2::MetricSpec> = old.iter().filter_map(spec_from_v1).collect();
        metrics.extend(spec.target_cpu_utilization_percentage.map(defaults::cpu_metric));
        // Upstream's conversion adds the default too, so an apply in another version does not count the target as removed.
        if metrics.is_empty() {
            metrics.push(defaults::cpu_metric(defaults::DEFAULT_CPU_UTILIZATION));
        }
        let behavior = take(annotations, BEHAVIOR_ANNOTATION);
        let conditions = take(annotations, CONDITIONS_ANNOTATION);
        let current: Option<Vec<Value>> = take(annotations, CURRENT_METRICS_ANNOTATION);
        let status = status.unwrap_or_default();
        let current_metrics = match current {
            Some(current) => Some(current.iter().filter_map(status_from_v1).collect()),
            None => status.current_cpu_utilization_percentage.map(|percent| vec![current_cpu(percent)]),
        };
        if annotations.is_empty() {
            metadata.annotations = None;
        }
        Ok(v2::HorizontalPodAutoscaler {
            metadata,
            spec: v2::HorizontalPodAutoscalerSpec {
                behavior,
                max_replicas: spec.max_replicas,
                metrics: Some(metrics),
                min_replicas: spec.min_replicas,
                scale_target_ref: v2::CrossVersionObjectReference {
                    api_version: spec.scale_target_ref.api_version,
                    kind: spec.scale_target_ref.kind,
                    name: spec.scale_target_ref.name,
                },
            },
            status: Some(v2::HorizontalPodAutoscalerStatus {
                conditions,
                current_metrics,
                current_replicas: Some(status.current_replicas),
                desired_replicas: status.desired_replicas,
                last_scale_time: status.last_scale_time,
                observed_generation: status.observed_generation,
            }),
        })
    }

    fn from_hub(hub: v2::HorizontalPodAutoscaler) -> Result<v1::HorizontalPodAutoscaler, Status> {
        let v2::HorizontalPodAutoscaler { mut metadata, spec, status } = hub;
        let status = status.unwrap_or_default();
        let annotations = metadata.annotations.get_or_insert_default();
        let metrics = spec.metrics.unwrap_or_default();
        let percent = metrics.iter().find_map(cpu_percent);
        let others: Vec<Value> =
            metrics.iter().filter(|metric| cpu_percent(metric).is_none()).map(spec_to_v1).collect();
        put(annotations, METRICS_ANNOTATION, &others)?;
        let current = status.current_metrics.unwrap_or_default();
        put(annotations, CURRENT_METRICS_ANNOTATION, &current.iter().map(status_to_v1).collect::<Vec<_>>())?;
        put(annotations, CONDITIONS_ANNOTATION, &status.conditions.unwrap_or_default())?;
        if let Some(behavior) = spec.behavior {
            let text = serde_json::to_string(&behavior).map_err(Status::internal)?;
            annotations.insert(BEHAVIOR_ANNOTATION.to_owned(), text);
        }
        if annotations.is_empty() {
            metadata.annotations = None;
        }
        let current_percent = current.iter().rev().find_map(|metric| {
            metric
                .resource
                .as_ref()
                .filter(|resource| resource.name == "cpu")
                .and_then(|resource| resource.current.average_utilization)
        });
        Ok(v1::HorizontalPodAutoscaler {
            metadata,
            spec: v1::HorizontalPodAutoscalerSpec {
                max_replicas: spec.max_replicas,
                min_replicas: spec.min_replicas,
                scale_target_ref: v1::CrossVersionObjectReference {
                    api_version: spec.scale_target_ref.api_version,
                    kind: spec.scale_target_ref.kind,
                    name: spec.scale_target_ref.name,
                },
                target_cpu_utilization_percentage: percent,
            },
            status: Some(v1::HorizontalPodAutoscalerStatus {
                current_cpu_utilization_percentage: current_percent,
                current_replicas: status.current_replicas.unwrap_or(0),
                desired_replicas: status.desired_replicas,
                last_scale_time: status.last_scale_time,
                observed_generation: status.observed_generation,
            }),
        })
    }
}

fn take<T: DeserializeOwned>(annotations: &mut BTreeMap<String, String>, key: &str) -> Option<T> {
    serde_json::from_str(&annotations.remove(key)?).ok()
}

/// Stores a list as JSON in an annotation, unless it is empty.
fn put<T: Serialize>(annotations: &mut BTreeMap<String, String>, key: &str, items: &[T]) -> Result<(), Status> {
    if !items.is_empty() {
        annotations.insert(key.to_owned(), serde_json::to_string(items).map_err(Status::internal)?);
    }
    Ok(())
}

/// Returns the target percentage of a CPU utilization metric.
fn cpu_percent(metric: &v2::MetricSpec) -> Option<i32> {
    let resource = metric.resource.as_ref().filter(|source| metric.type_ == "Resource" && source.name == "cpu")?;
    resource.target.average_utilization
}

fn current_cpu(percent: i32) -> v2::MetricStatus {
    let current = v2::MetricValueStatus { average_utilization: Some(percent), ..Default::default() };
    let resource = Some(v2::ResourceMetricStatus { name: "cpu".to_owned(), current });
    v2::MetricStatus { type_: "Resource".to_owned(), resource, ..Default::default() }
}

/// Field mappings of a metric source: the path in v2 and the name in v1.
type Renames = &'static [(&'static [&'static str], &'static str)];

/// Field mappings by source. A status has the same fields, with `current` in place of `target` (see `v1_name`).
const SOURCES: [(&str, Renames); 5] = [
    (
        "object",
        &[
            (&["describedObject"], "target"),
            (&["metric", "name"], "metricName"),
            (&["metric", "selector"], "selector"),
            (&["target", "value"], "targetValue"),
            (&["target", "averageValue"], "averageValue"),
        ],
    ),
    (
        "pods",
        &[
            (&["metric", "name"], "metricName"),
            (&["metric", "selector"], "selector"),
            (&["target", "averageValue"], "targetAverageValue"),
        ],
    ),
    (
        "resource",
        &[
            (&["name"], "name"),
            (&["target", "averageUtilization"], "targetAverageUtilization"),
            (&["target", "averageValue"], "targetAverageValue"),
        ],
    ),
    (
        "containerResource",
        &[
            (&["name"], "name"),
            (&["container"], "container"),
            (&["target", "averageUtilization"], "targetAverageUtilization"),
            (&["target", "averageValue"], "targetAverageValue"),
        ],
    ),
    (
        "external",
        &[
            (&["metric", "name"], "metricName"),
            (&["metric", "selector"], "metricSelector"),
            (&["target", "value"], "targetValue"),
            (&["target", "averageValue"], "targetAverageValue"),
        ],
    ),
];

/// Whether a metric spec or a metric status is converted.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Spec,
    Status,
}

impl Side {
    /// Returns the v2 name of a path segment.
    fn v2_name(self, name: &'static str) -> &'static str {
        if self == Self::Status && name == "target" { "current" } else { name }
    }

    /// Returns the v1 name of a field.
    fn v1_name(self, name: &'static str) -> String {
        match name.strip_prefix("target").filter(|rest| self == Self::Status && !rest.is_empty()) {
            Some(rest) => format!("current{rest}"),
            None => name.to_owned(),
        }
    }
}

fn spec_to_v1(metric: &v2::MetricSpec) -> Value {
    serde_json::to_value(metric).map_or(Value::Null, |metric| to_v1(&metric, Side::Spec))
}

fn status_to_v1(metric: &v2::MetricStatus) -> Value {
    serde_json::to_value(metric).map_or(Value::Null, |metric| to_v1(&metric, Side::Status))
}

fn spec_from_v1(metric: &Value) -> Option<v2::MetricSpec> {
    serde_json::from_value(from_v1(metric, Side::Spec)).ok()
}

fn status_from_v1(metric: &Value) -> Option<v2::MetricStatus> {
    serde_json::from_value(from_v1(metric, Side::Status)).ok()
}

fn to_v1(metric: &Value, side: Side) -> Value {
    let mut old = Map::new();
    old.insert("type".to_owned(), metric["type"].clone());
    for (source, fields) in SOURCES.iter().filter(|(source, _)| metric[*source].is_object()) {
        let mut inner = Map::new();
        for (path, name) in *fields {
            let value = path.iter().fold(&metric[*source], |value, part| &value[side.v2_name(part)]);
            if !value.is_null() {
                inner.insert(side.v1_name(name), value.clone());
            }
        }
        old.insert((*source).to_owned(), inner.into());
    }
    old.into()
}

fn from_v1(metric: &Value, side: Side) -> Value {
    let mut new = json!({"type": metric["type"]});
    for (source, fields) in SOURCES.iter().filter(|(source, _)| metric[*source].is_object()) {
        let (old, mut inner) = (&metric[*source], json!({}));
        for (path, name) in *fields {
            let value = &old[&side.v1_name(name)];
            // Upstream's v1 types have required quantities, which are zero when unset.
            let is_unset = value == "0" && side == Side::Spec;
            if !value.is_null() && !is_unset {
                let slot = path.iter().fold(&mut inner, |slot, part| &mut slot[side.v2_name(part)]);
                *slot = value.clone();
            }
        }
        if side == Side::Spec {
            inner["target"]["type"] = target_type(&inner["target"]).into();
        }
        new[*source] = inner;
    }
    new
}

/// Infers the target type, which v1 does not record.
fn target_type(target: &Value) -> &'static str {
    if !target["averageUtilization"].is_null() {
        "Utilization"
    } else if !target["averageValue"].is_null() {
        "AverageValue"
    } else {
        "Value"
    }
}
