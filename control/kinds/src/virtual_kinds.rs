//! Kinds without storage: reviews, bindings, component statuses and metrics.
//!
//! They are declared here for routing, discovery and OpenAPI, and handled by `virtual_kinds` in control/apiserver.

use corten_api::meta::Time;
use corten_api::names::{Names, Scope};
use corten_api::quantity::Quantity;
use corten_api::status::Status;
use corten_base::Timestamp;
use serde_json::{Value, json};

use crate::kind::{selector_value, value_at};
use crate::table::{NAME, age, column, number};
use crate::{AnyKind, ColumnHead, Operation, Row, Subresource, WriteContext};

/// The declaration of a kind that is not stored.
pub struct VirtualKind {
    names: &'static Names<'static>,
    scope: Scope,
    verbs: &'static [&'static str],
    columns: &'static [ColumnHead<'static>],
    cells: fn(&Value, Timestamp) -> Vec<Value>,
    deprecation: Option<&'static str>,
}

/// Returns the names of a v1 kind without short names or categories.
const fn names(
    group: &'static str,
    kind: &'static str,
    plural: &'static str,
    singular: &'static str,
) -> Names<'static> {
    Names { group, version: "v1", kind, plural, singular, short: &[], categories: &[] }
}

/// Declares a kind that supports only `create`.
const fn create_only(names: &'static Names<'static>, scope: Scope) -> VirtualKind {
    VirtualKind {
        names,
        scope,
        verbs: &["create"],
        columns: &[NAME],
        cells: |object, _| vec![object["metadata"]["name"].clone()],
        deprecation: None,
    }
}

const AUTHENTICATION: &str = "authentication.k8s.io";
const AUTHORIZATION: &str = "authorization.k8s.io";

pub(crate) const BINDINGS: VirtualKind =
    create_only(&const { names("", "Binding", "bindings", "binding") }, Scope::Namespaced);

pub(crate) const COMPONENT_STATUSES: VirtualKind = VirtualKind {
    names: &Names { short: &["cs"], ..names("", "ComponentStatus", "componentstatuses", "componentstatus") },
    scope: Scope::Cluster,
    verbs: &["get", "list"],
    columns: &[NAME, column("Status"), column("Message"), column("Error")],
    cells: component_status,
    deprecation: Some("v1 ComponentStatus is deprecated in v1.19+"),
};

pub(crate) const TOKEN_REVIEWS: VirtualKind =
    create_only(&const { names(AUTHENTICATION, "TokenReview", "tokenreviews", "tokenreview") }, Scope::Cluster);
pub(crate) const SELF_SUBJECT_REVIEWS: VirtualKind = create_only(
    &const { names(AUTHENTICATION, "SelfSubjectReview", "selfsubjectreviews", "selfsubjectreview") },
    Scope::Cluster,
);
pub(crate) const SUBJECT_ACCESS_REVIEWS: VirtualKind = create_only(
    &const { names(AUTHORIZATION, "SubjectAccessReview", "subjectaccessreviews", "subjectaccessreview") },
    Scope::Cluster,
);
pub(crate) const SELF_SUBJECT_ACCESS_REVIEWS: VirtualKind = create_only(
    &const { names(AUTHORIZATION, "SelfSubjectAccessReview", "selfsubjectaccessreviews", "selfsubjectaccessreview") },
    Scope::Cluster,
);
pub(crate) const SELF_SUBJECT_RULES_REVIEWS: VirtualKind = create_only(
    &const { names(AUTHORIZATION, "SelfSubjectRulesReview", "selfsubjectrulesreviews", "selfsubjectrulesreview") },
    Scope::Cluster,
);
pub(crate) const LOCAL_SUBJECT_ACCESS_REVIEWS: VirtualKind = create_only(
    &const { names(AUTHORIZATION, "LocalSubjectAccessReview", "localsubjectaccessreviews", "localsubjectaccessreview") },
    Scope::Namespaced,
);

/// The kind of `/scale` subresources. It has no resource of its own.
pub static SCALE: VirtualKind = VirtualKind {
    names: &names("autoscaling", "Scale", "", ""),
    scope: Scope::Namespaced,
    verbs: &[],
    columns: &[NAME, number("Desired"), number("Available"), column("Age")],
    cells: scale_cells,
    deprecation: None,
};

fn scale_cells(scale: &Value, now: Timestamp) -> Vec<Value> {
    let count = |path: &str| json!(value_at(scale, path).as_i64().unwrap_or(0));
    let since = scale["metadata"]["creationTimestamp"].as_str().and_then(|time| time.parse().ok()).map(Time);
    let name = scale["metadata"]["name"].clone();
    vec![name, count("spec.replicas"), count("status.replicas"), age(since.as_ref(), now).into()]
}

const METRICS: &str = "metrics.k8s.io";

/// Returns the names of a metrics.k8s.io kind, whose resource is named after the measured resource.
const fn metrics_names(kind: &'static str, plural: &'static str) -> Names<'static> {
    Names { version: "v1beta1", ..names(METRICS, kind, plural, "") }
}

pub(crate) const NODE_METRICS: VirtualKind = VirtualKind {
    names: &metrics_names("NodeMetrics", "nodes"),
    scope: Scope::Cluster,
    verbs: &["get", "list"],
    columns: USAGE_COLUMNS,
    cells: |object, _| usage_cells(object, std::slice::from_ref(object)),
    deprecation: None,
};

pub(crate) const POD_METRICS: VirtualKind = VirtualKind {
    names: &metrics_names("PodMetrics", "pods"),
    scope: Scope::Namespaced,
    verbs: &["get", "list"],
    columns: USAGE_COLUMNS,
    cells: |object, _| usage_cells(object, object["containers"].as_array().map(Vec::as_slice).unwrap_or_default()),
    deprecation: None,
};

/// The same columns as metrics-server.
const USAGE_COLUMNS: &[ColumnHead] = &[NAME, column("cpu"), column("memory"), column("Window")];

fn usage_cells(object: &Value, consumers: &[Value]) -> Vec<Value> {
    let sum = |resource: &str| {
        let amounts =
            consumers.iter().filter_map(|consumer| consumer["usage"][resource].as_str()?.parse::<Quantity>().ok());
        amounts.reduce(|sum, amount| sum + amount).map_or_else(|| "0".to_owned(), |sum| sum.to_string())
    };
    vec![object["metadata"]["name"].clone(), sum("cpu").into(), sum("memory").into(), object["window"].clone()]
}

fn component_status(object: &Value, _now: Timestamp) -> Vec<Value> {
    let conditions = object["conditions"].as_array();
    let healthy = conditions.into_iter().flatten().find(|condition| condition["type"] == "Healthy");
    let healthy = healthy.unwrap_or(&Value::Null);
    let status = match healthy["status"].as_str() {
        Some("True") => "Healthy",
        Some("False") => "Unhealthy",
        _ => "Unknown",
    };
    let text = |field: &str| selector_value(value_at(healthy, field)).into();
    vec![object["metadata"]["name"].clone(), json!(status), text("message"), text("error")]
}

impl AnyKind for VirtualKind {
    fn names(&self) -> &Names<'_> {
        self.names
    }

    fn deprecation(&self) -> Option<&'static str> {
        self.deprecation
    }

    fn is_virtual(&self) -> bool {
        true
    }

    fn scope(&self) -> Scope {
        self.scope
    }

    fn subresources(&self) -> &'static [Subresource] {
        &[]
    }

    fn storage(&self) -> &'static str {
        ""
    }

    fn verbs(&self) -> &'static [&'static str] {
        self.verbs
    }

    fn columns(&self) -> &[ColumnHead<'_>] {
        self.columns
    }

    fn row(&self, object: &[u8], now: Timestamp) -> Result<Row, Status> {
        let object = serde_json::from_slice(object).map_err(Status::internal)?;
        Ok(Row { cells: (self.cells)(&object, now), conditions: None })
    }

    fn process(&self, _new: Value, _operation: Operation<'_>, _cx: &WriteContext<'_>) -> Result<Value, Status> {
        Err(Status::method_not_allowed())
    }
}
