//! Schema of metrics.k8s.io/v1beta1 (node and pod resource usage), which k8s-openapi does not provide.
//!
//! Source of names and types: k8s.io/metrics/pkg/apis/metrics/v1beta1/types.go.

use serde_json::{Value, json};

const PACKAGE: &str = "io.k8s.metrics.pkg.apis.metrics.v1beta1";
const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";
/// Group and version.
pub(super) const GROUP: (&str, &str) = ("metrics.k8s.io", "v1beta1");

/// Full name of a definition of this group.
pub(super) fn name(kind: &str) -> String {
    format!("{PACKAGE}.{kind}")
}

/// Kinds, the kinds of their lists, and their definitions.
pub(super) fn kinds() -> [(&'static str, &'static str, Value); 2] {
    let usage = (
        "usage",
        json!({"description": "Usage by resource.", "type": "object",
        "additionalProperties": {"$ref": "#/$defs/io.k8s.apimachinery.pkg.api.resource.Quantity"}}),
    );
    let containers = (
        "containers",
        json!({"description": "Resource usage of each container.", "type": "array",
        "items": {"$ref": format!("#/$defs/{PACKAGE}.ContainerMetrics")}}),
    );
    [
        ("NodeMetrics", "NodeMetricsList", metrics_definition("Resource usage of a node.", usage)),
        ("PodMetrics", "PodMetricsList", metrics_definition("Resource usage of a pod's containers.", containers)),
    ]
}

/// Returns the definition of `ContainerMetrics`.
pub(super) fn container() -> Value {
    json!({
        "description": "Resource usage of a container.",
        "type": "object",
        "properties": {
            "name": {"description": "Name of the container in its pod.", "type": "string"},
            "usage": {"description": "Usage by resource.", "type": "object",
                "additionalProperties": {"$ref": "#/$defs/io.k8s.apimachinery.pkg.api.resource.Quantity"}},
        },
        "required": ["name", "usage"],
    })
}

fn metrics_definition(description: &str, (name, property): (&str, Value)) -> Value {
    let mut definition = json!({
        "description": description,
        "type": "object",
        "properties": {
            "apiVersion": {
                "description": "The version of the schema that this object is written in, with its group.",
                "type": "string",
            },
            "kind": {"description": "The kind of this object, in CamelCase.", "type": "string"},
            "metadata": {"description": "Standard metadata of an object.", "$ref": format!("#/$defs/{META}.ObjectMeta")},
            "timestamp": {"description": "End of the measurement window.", "$ref": format!("#/$defs/{META}.Time")},
            "window": {"description": "Length of the measurement window, such as `10.5s`.", "type": "string"},
        },
        "required": ["timestamp", "window", name],
    });
    definition["properties"][name] = property;
    definition
}
