//! The types of the admission variables `request` and `namespaceObject`.

use std::sync::Arc;

use super::{BOOL, DATE_TIME, INT, ListType, STRING, SchemaType, Shape};
use crate::types::ObjectType;

impl SchemaType {
    /// The type of the admission variable `request`.
    #[must_use]
    pub fn admission_request() -> Self {
        let kind = object("GroupVersionKind", &["group", "version", "kind"], []);
        let resource = object("GroupVersionResource", &["group", "version", "resource"], []);
        let user =
            object("UserInfo", &["username", "uid"], [("groups", strings()), ("extra", Self::map(strings(), None))]);
        object(
            "AdmissionRequest",
            &["subResource", "requestSubResource", "name", "namespace", "operation"],
            [
                ("kind", kind.clone()),
                ("requestKind", kind),
                ("resource", resource.clone()),
                ("requestResource", resource),
                ("userInfo", user),
                ("dryRun", Self::fixed(&BOOL)),
                ("options", Self::dynamic()),
            ],
        )
    }

    /// The type of the admission variable `namespaceObject`.
    #[must_use]
    pub fn namespace() -> Self {
        let string_map = Self::map(Self::fixed(&STRING), None);
        let metadata = object(
            "NamespaceMetadata",
            &["name", "generateName", "namespace", "UID", "resourceVersion"],
            [
                ("labels", string_map.clone()),
                ("annotations", string_map),
                ("creationTimestamp", Self::fixed(&DATE_TIME)),
                ("deletionTimestamp", Self::fixed(&DATE_TIME)),
                ("deletionGracePeriodSeconds", Self::fixed(&INT)),
                ("generation", Self::fixed(&INT)),
                ("finalizers", strings()),
            ],
        );
        let condition = object(
            "NamespaceCondition",
            &["status", "type", "message", "reason"],
            [("lastTransitionTime", Self::fixed(&DATE_TIME))],
        );
        let spec = object("NamespaceSpec", &[], [("finalizers", strings())]);
        let status =
            object("NamespaceStatus", &["phase"], [("conditions", Self::list(condition, ListType::Atomic, None))]);
        object("Namespace", &[], [("metadata", metadata), ("spec", spec), ("status", status)])
    }
}

fn strings() -> SchemaType {
    SchemaType::list(SchemaType::fixed(&STRING), ListType::Atomic, None)
}

fn object<const N: usize>(name: &str, string_fields: &[&str], other_fields: [(&str, SchemaType); N]) -> SchemaType {
    let fields = string_fields.iter().map(|&field| (field, SchemaType::fixed(&STRING))).chain(other_fields);
    let properties = fields.map(|(field, schema)| (field.into(), schema)).collect();
    SchemaType::new(Shape::UntypedObject(Arc::new(ObjectType::new(&format!("kubernetes.{name}"), properties))), 0, 2)
}
