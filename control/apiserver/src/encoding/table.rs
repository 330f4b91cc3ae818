//! `Table` responses, for `kubectl get`.

use bytes::Bytes;
use corten_api::status::Status;
use corten_base::Clock;
use corten_kinds::AnyKind;
use serde_json::{Value, json};

use crate::encoding::encode;
use crate::http::negotiate::ResponseFormat;
use crate::storage::layout;

/// The column definitions of a kind's table.
pub(crate) fn columns(kind: &dyn AnyKind) -> Value {
    let definitions = kind.columns().iter().map(|column| {
        json!({"name": column.title, "type": column.kind, "format": column.format, "description": column.description, "priority": column.priority})
    });
    definitions.collect()
}

/// Encodes objects as a `Table`. `columns` is null in the events of a watch that follow the first.
pub(crate) fn encode(
    clock: &Clock,
    format: ResponseFormat,
    kind: &dyn AnyKind,
    objects: &[Bytes],
    mut metadata: Value,
    include: Option<&str>,
    columns: &Value,
) -> Result<Vec<u8>, Status> {
    if let Some(other) = include.filter(|include| !["None", "Metadata", "Object"].contains(include)) {
        let why = "must be 'Metadata', 'Object', 'None', or empty";
        let text = format!("Unable to convert to Table as requested: includeObject: Invalid value: {other:?}: {why}");
        return Err(Status::bad_request(text));
    }
    let now = clock.now();
    if let ([object], true) = (objects, metadata.get("resourceVersion").is_none())
        && let Some(version) = layout::resource_version(object)
    {
        metadata["resourceVersion"] = version.into();
    }
    let head = json!({"kind": "Table", "apiVersion": format!("meta.k8s.io/{}", format.version), "metadata": metadata,
        "columnDefinitions": columns});
    let mut out = head.to_string().into_bytes();
    out.pop();
    out.reserve(objects.iter().map(|object| object.len() / 2 + 256).sum());
    out.extend_from_slice(b",\"rows\":[");
    for (index, bytes) in objects.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        serde_json::to_writer(&mut out, &kind.row(bytes, now)?).map_err(Status::internal)?;
        // Reopen the row to append `object`.
        out.pop();
        out.extend_from_slice(b",\"object\":");
        match include {
            Some("None") => out.extend_from_slice(b"null"),
            Some("Object") => out.extend_from_slice(&encode::to_served(kind, bytes)?),
            _ => encode::write_partial(format, bytes, &mut out)?,
        }
        out.push(b'}');
    }
    out.extend_from_slice(b"]}");
    Ok(out)
}
