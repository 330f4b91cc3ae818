//! Helpers shared by the fuzz targets: the API schema, and splitting of inputs into several values.

use std::sync::LazyLock;

use corten_api::codec::{self, StrictErrors};
use corten_api::protobuf::Protobuf;
use corten_api::schema::{Schema, TypeRef};
use serde_json::Value;

/// The schema of all API types.
pub static SCHEMA: LazyLock<Schema> = LazyLock::new(Schema::build);
/// The protobuf transcoder.
pub static PROTOBUF: LazyLock<Protobuf> = LazyLock::new(|| Protobuf::build(&SCHEMA));

/// Kinds that together cover keyed lists, sets, and atomic and schemaless fields.
const KINDS: [(&str, &str); 5] = [
    ("v1", "Pod"),
    ("v1", "Service"),
    ("apps/v1", "Deployment"),
    ("networking.k8s.io/v1", "NetworkPolicy"),
    ("v1", "ConfigMap"),
];

/// Selects a kind by the input's first byte. Returns its API version, kind name and root type.
pub fn kind(byte: u8) -> (&'static str, &'static str, TypeRef) {
    let (api_version, kind) = KINDS[usize::from(byte) % KINDS.len()];
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let root = SCHEMA.find(group, version, kind).expect("a served kind");
    (api_version, kind, root)
}

/// Splits an input at zero bytes into `N` JSON values. Returns `None` if there are too few, or one is not valid JSON.
pub fn values<const N: usize>(input: &[u8]) -> Option<[Value; N]> {
    let mut values = Vec::with_capacity(N);
    for part in input.splitn(N, |byte| *byte == 0) {
        values.push(codec::json(part).ok()?.0);
    }
    values.try_into().ok()
}

/// Conforms a value to its type's schema. Returns `None` if it does not match.
pub fn conform(root: TypeRef, mut value: Value) -> Option<Value> {
    codec::conform(&SCHEMA, root, &mut value, &mut StrictErrors::default()).ok()?;
    Some(value)
}
