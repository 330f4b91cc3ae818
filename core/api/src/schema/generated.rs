//! The schemas of the built-in kinds, which the build script takes from k8s-openapi. References have the form
//! `#/$defs/NAME`.

use serde_json::{Map, Value};

/// Group, version and kind. A group of `*` stands for every group.
type Gvk = (&'static str, &'static str, &'static str);

/// Each kind, and the name of its definition.
pub(super) const KINDS: &[(Gvk, &str)] = include!(concat!(env!("OUT_DIR"), "/kinds.rs"));

/// Returns the definitions of the kinds and of their parts, without descriptions.
pub(super) fn structure() -> Map<String, Value> {
    parse(include_str!(concat!(env!("OUT_DIR"), "/structure.json")))
}

/// Returns all definitions, with descriptions. Takes milliseconds and megabytes: use only for OpenAPI documents, and do
/// not cache.
pub(crate) fn descriptions() -> Map<String, Value> {
    parse(include_str!(concat!(env!("OUT_DIR"), "/described.json")))
}

fn parse(text: &str) -> Map<String, Value> {
    serde_json::from_str(text).expect("the build script writes a JSON object")
}
