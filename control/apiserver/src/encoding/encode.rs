//! Responses with stored objects, in the negotiated format.

use bytes::Bytes;
use corten_api::protobuf::{EncodeError, MessageRef, Protobuf};
use corten_api::status::Status;
use corten_base::Clock;
use corten_kinds::AnyKind;
use http::StatusCode;
use serde_json::{Value, json};

use crate::encoding::message_cache::MessageCache;
use crate::encoding::transcode::PROTOBUF;
use crate::encoding::{network_view, table};
use crate::http::chunked::{List, json_list};
use crate::http::negotiate::{Encoding, Representation, ResponseFormat};
use crate::http::request::Request;
use crate::http::response::{self, Response};
use crate::http::route::Target;
use crate::storage::layout;

/// Responds with a list of stored objects. `cache` is for those that later requests can read too.
pub(crate) fn list(
    clock: &Clock,
    cache: Option<&MessageCache>,
    request: &Request,
    format: ResponseFormat,
    target: &Target,
    items: &[Bytes],
    metadata: &Value,
) -> Result<Response, Status> {
    let names = target.kind.names();
    let (version, kind) = match format.representation {
        Representation::Table => {
            let include = request.query.get("includeObject");
            let columns = table::columns(&*target.kind);
            let table = table::encode(clock, format, &*target.kind, items, metadata.clone(), include, &columns)?;
            return Ok(response::json(StatusCode::OK, table));
        }
        Representation::Metadata => (format!("meta.k8s.io/{}", format.version), "PartialObjectMetadataList".to_owned()),
        Representation::Object | Representation::Network | Representation::Discovery(_) => {
            (names.api_version(), target.kind.list_kind())
        }
    };
    if format.encoding == Encoding::Protobuf {
        return protobuf_list(cache, format, target, items, metadata, (&version, &kind));
    }
    let is_custom = target.kind.custom().is_some();
    let mut head = json!({"kind": kind, "apiVersion": version, "metadata": metadata});
    if is_custom && format.representation == Representation::Object && metadata.get("continue").is_none() {
        head["metadata"]["continue"] = "".into();
    }
    let mut head = head.to_string();
    head.pop();
    head.push_str(",\"items\":");
    let item = |item: &Bytes| -> Result<Bytes, Status> {
        if format.representation == Representation::Metadata {
            let mut partial = Vec::new();
            write_partial(format, item, &mut partial)?;
            return Ok(Bytes::from(partial).slice(1..));
        }
        let item = match format.representation {
            Representation::Network => network_view::encode(item)?,
            _ => to_served(&*target.kind, item)?,
        };
        // Items of built-in kinds omit `apiVersion` and `kind`. `json_list` writes their opening brace.
        let start = if is_custom { 1 } else { layout::body(&item).unwrap_or(1) };
        Ok(item.slice(start.min(item.len())..))
    };
    let items = items.iter().map(item).collect::<Result<Vec<_>, _>>()?;
    Ok(response::object(StatusCode::OK, json_list(head.into(), items)))
}

fn protobuf_list(
    cache: Option<&MessageCache>,
    format: ResponseFormat,
    target: &Target,
    items: &[Bytes],
    metadata: &Value,
    (version, kind): (&str, &str),
) -> Result<Response, Status> {
    let list = Protobuf::shared().list(version, kind).map_err(failure)?;
    // Metadata-only responses need no conversion.
    let served = (format.representation == Representation::Object).then_some(&*target.kind);
    let mut scratch = Vec::new();
    let encode = |item: &Bytes| {
        let mut encode = || message(list.item(), served, item, &mut scratch);
        match cache {
            Some(cache) => cache.get_or_encode(list.item(), item, encode),
            None => encode(),
        }
    };
    let items = items.iter().map(encode).collect::<Result<Vec<_>, _>>()?;
    let ends = list.head_and_tail(metadata.to_string().as_bytes(), items.iter().map(Bytes::len));
    let prefix = move |_, length, out: &mut Vec<u8>| list.write_item_prefix(length, out);
    Ok(response::new(StatusCode::OK, PROTOBUF, List::body(ends.map_err(failure)?, items, prefix)))
}

/// Encodes a stored object as a protobuf message without envelope, in the version of `served` if that is given.
pub(super) fn message(
    message: MessageRef,
    served: Option<&dyn AnyKind>,
    object: &Bytes,
    scratch: &mut Vec<u8>,
) -> Result<Bytes, Status> {
    let converted = served.map(|kind| to_served(kind, object)).transpose()?;
    scratch.clear();
    Protobuf::shared().encode_message(message, converted.as_ref().unwrap_or(object), scratch).map_err(failure)?;
    // A copy has no spare capacity, which a cache could not count.
    Ok(Bytes::copy_from_slice(scratch))
}

pub(super) fn failure(error: EncodeError) -> Status {
    Status::internal(corten_base::chain(&error))
}

/// Responds with one stored object.
pub(crate) fn object(
    clock: &Clock,
    request: &Request,
    format: ResponseFormat,
    target: &dyn AnyKind,
    bytes: &Bytes,
    code: StatusCode,
) -> Result<Response, Status> {
    match format.representation {
        Representation::Table => {
            let include = request.query.get("includeObject");
            let (objects, columns) = (std::slice::from_ref(bytes), table::columns(target));
            Ok(response::json(code, table::encode(clock, format, target, objects, json!({}), include, &columns)?))
        }
        Representation::Metadata => {
            let mut partial = Vec::new();
            write_partial(format, bytes, &mut partial)?;
            Ok(response::json(code, partial))
        }
        Representation::Network => Ok(response::json(code, network_view::encode(bytes)?)),
        Representation::Object | Representation::Discovery(_) => Ok(response::json(code, to_served(target, bytes)?)),
    }
}

/// Converts a stored object to the served version of `kind`.
pub(crate) fn to_served(kind: &dyn AnyKind, bytes: &Bytes) -> Result<Bytes, Status> {
    if !kind.is_view() {
        return Ok(bytes.clone());
    }
    let object = serde_json::from_slice(bytes).map_err(Status::internal)?;
    // Fields keep the order of stored objects: `apiVersion` and `kind` first.
    let object = kind.to_served(object)?;
    Ok(object.to_string().into())
}

/// Writes a stored object as `PartialObjectMetadata` JSON.
pub(crate) fn write_partial(format: ResponseFormat, object: &[u8], out: &mut Vec<u8>) -> Result<(), Status> {
    out.extend_from_slice(b"{\"kind\":\"PartialObjectMetadata\",\"apiVersion\":\"meta.k8s.io/");
    out.extend_from_slice(format.version.as_bytes());
    out.extend_from_slice(b"\",\"metadata\":");
    if let Some(range) = layout::metadata(object) {
        out.reserve(range.len() + 1);
        out.extend_from_slice(&object[range]);
    } else {
        let object: Value = serde_json::from_slice(object).map_err(Status::internal)?;
        serde_json::to_writer(&mut *out, &object["metadata"]).map_err(Status::internal)?;
    }
    out.push(b'}');
    Ok(())
}
