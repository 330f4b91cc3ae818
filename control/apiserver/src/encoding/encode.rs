//! Responses with stored objects, in the negotiated format.

use bytes::Bytes;
use corten_api::protobuf::Protobuf;
use corten_api::status::Status;
use corten_base::Clock;
use corten_kinds::AnyKind;
use http::StatusCode;
use http_body_util::BodyExt;
use serde_json::{Value, json};

use crate::encoding::table;
use crate::encoding::transcode::PROTOBUF;
use crate::http::chunked::JsonList;
use crate::http::negotiate::{Form, Shape, Syntax};
use crate::http::request::Request;
use crate::http::response::{self, Response};
use crate::http::route::Target;
use crate::http::warnings::{self, Warnings};
use crate::storage::layout;

/// Responds with a list of stored objects.
pub(crate) fn list(
    clock: &Clock,
    request: &Request,
    form: Form,
    target: &Target,
    items: &[Bytes],
    metadata: &Value,
) -> Result<Response, Status> {
    let names = target.kind.names();
    let (version, kind) = match form.shape {
        Shape::Table => {
            let include = request.query.get("includeObject");
            let table = table::of(clock, form, target.kind, items, metadata.clone(), include)?;
            return Ok(response::json(StatusCode::OK, table));
        }
        Shape::Metadata => (format!("meta.k8s.io/{}", form.version), "PartialObjectMetadataList".to_owned()),
        Shape::Object | Shape::Discovery(_) => (names.api_version(), format!("{}List", names.kind)),
    };
    if form.syntax == Syntax::Protobuf {
        return in_protobuf(form, target, items, metadata, (&version, &kind));
    }
    let mut head = json!({"kind": kind, "apiVersion": version, "metadata": metadata}).to_string();
    head.pop();
    head.push_str(",\"items\":");
    let item = |item: &Bytes| -> Result<Bytes, Status> {
        if form.shape == Shape::Metadata {
            let mut partial = Vec::with_capacity(item.len() / 2);
            write_partial(form, item, &mut partial)?;
            return Ok(Bytes::from(partial).slice(1..));
        }
        let item = served(target.kind, item)?;
        // List items omit `apiVersion` and `kind`. `JsonList` writes their opening brace.
        let start = layout::body(&item).unwrap_or(1);
        Ok(item.slice(start.min(item.len())..))
    };
    let items = items.iter().map(item).collect::<Result<Vec<_>, _>>()?;
    Ok(response::object(StatusCode::OK, JsonList::new(head.into(), items).boxed_unsync()))
}

fn in_protobuf(
    form: Form,
    target: &Target,
    items: &[Bytes],
    metadata: &Value,
    (version, kind): (&str, &str),
) -> Result<Response, Status> {
    let converted: Vec<Bytes>;
    // Metadata-only responses need no conversion.
    let items = if target.kind.is_view() && form.shape == Shape::Object {
        converted = items.iter().map(|item| served(target.kind, item)).collect::<Result<_, _>>()?;
        converted.as_slice()
    } else {
        items
    };
    let texts = items.iter().map(AsRef::as_ref);
    let pieces = Protobuf::shared().encode_list(version, kind, metadata.to_string().as_bytes(), texts);
    let bytes = pieces.map_err(|error| Status::internal(corten_base::chain(&error)))?.concat();
    Ok(response::new(StatusCode::OK, PROTOBUF, response::full(bytes)))
}

/// Responds with one stored object and the warnings about it.
pub(crate) fn object(
    clock: &Clock,
    request: &Request,
    form: Form,
    kind: &'static dyn AnyKind,
    bytes: &Bytes,
    code: StatusCode,
    warnings: &Warnings,
) -> Result<Response, Status> {
    Ok(warnings::attach(one(clock, request, form, kind, bytes, code)?, warnings))
}

fn one(
    clock: &Clock,
    request: &Request,
    form: Form,
    target: &'static dyn AnyKind,
    bytes: &Bytes,
    code: StatusCode,
) -> Result<Response, Status> {
    match form.shape {
        Shape::Table => {
            let include = request.query.get("includeObject");
            Ok(response::json(code, table::of(clock, form, target, std::slice::from_ref(bytes), json!({}), include)?))
        }
        Shape::Metadata => {
            let mut partial = Vec::with_capacity(bytes.len() / 2);
            write_partial(form, bytes, &mut partial)?;
            Ok(response::json(code, partial))
        }
        Shape::Object | Shape::Discovery(_) => Ok(response::json(code, served(target, bytes)?)),
    }
}

/// Converts a stored object to the served version of `kind`.
pub(crate) fn served(kind: &dyn AnyKind, bytes: &Bytes) -> Result<Bytes, Status> {
    if !kind.is_view() {
        return Ok(bytes.clone());
    }
    let object = serde_json::from_slice(bytes).map_err(Status::internal)?;
    // Fields keep the order of stored objects: `apiVersion` and `kind` first.
    let object = kind.to_served(object)?;
    Ok(object.to_string().into())
}

/// Writes a stored object as `PartialObjectMetadata` JSON.
pub(crate) fn write_partial(form: Form, object: &[u8], out: &mut Vec<u8>) -> Result<(), Status> {
    out.extend_from_slice(b"{\"kind\":\"PartialObjectMetadata\",\"apiVersion\":\"meta.k8s.io/");
    out.extend_from_slice(form.version.as_bytes());
    out.extend_from_slice(b"\",\"metadata\":");
    if let Some(range) = layout::metadata(object) {
        out.extend_from_slice(&object[range]);
    } else {
        let object: Value = serde_json::from_slice(object).map_err(Status::internal)?;
        serde_json::to_writer(&mut *out, &object["metadata"]).map_err(Status::internal)?;
    }
    out.push(b'}');
    Ok(())
}
