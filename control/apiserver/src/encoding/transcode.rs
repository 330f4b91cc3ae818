//! The last response stage: transcodes JSON to the negotiated encoding.
//!
//! Handlers respond in JSON, the storage encoding. Lists and watches are large or long-running, so their handlers write
//! the negotiated encoding directly.

use corten_api::protobuf::{self, Protobuf};
use http::HeaderValue;
use http::header::CONTENT_TYPE;
use http_body_util::BodyExt;
use serde::Deserialize;
use serde_json::Value;

use crate::http::negotiate::{Encoding, OutputFormat};
use crate::http::response::{self, Object, Response};

const YAML: HeaderValue = HeaderValue::from_static("application/yaml");
pub(crate) const PROTOBUF: HeaderValue = HeaderValue::from_static(protobuf::MEDIA_TYPE);

/// The API version and kind of an object.
#[derive(Deserialize)]
struct TypeMeta<'a> {
    #[serde(rename = "apiVersion", borrow, default)]
    api_version: std::borrow::Cow<'a, str>,
    #[serde(borrow, default)]
    kind: std::borrow::Cow<'a, str>,
}

/// Transcodes an object response. Other responses, and objects that cannot be transcoded, are returned unchanged.
pub(crate) async fn transcode(format: OutputFormat, mut response: Response) -> Response {
    if (format.encoding == Encoding::Json && !format.pretty) || response.extensions_mut().remove::<Object>().is_none() {
        return response;
    }
    let (mut parts, incoming) = response.into_parts();
    let json = match incoming.collect().await {
        Ok(collected) => collected.to_bytes(),
        Err(never) => match never {},
    };
    let rewritten = match format.encoding {
        Encoding::Json => pretty(&json),
        Encoding::Yaml => yaml(&json).inspect(|_| drop(parts.headers.insert(CONTENT_TYPE, YAML))),
        Encoding::Protobuf => to_protobuf(&json).inspect(|_| drop(parts.headers.insert(CONTENT_TYPE, PROTOBUF))),
    };
    Response::from_parts(parts, response::full(rewritten.map_or(json, Into::into)))
}

fn pretty(json: &[u8]) -> Option<Vec<u8>> {
    let value: Value = serde_json::from_slice(json).ok()?;
    serde_json::to_vec_pretty(&value).ok()
}

fn yaml(json: &[u8]) -> Option<Vec<u8>> {
    let value: Value = serde_json::from_slice(json).ok()?;
    serde_saphyr::to_string(&value).ok().map(String::into_bytes)
}

fn to_protobuf(json: &[u8]) -> Option<Vec<u8>> {
    let names: TypeMeta<'_> = serde_json::from_slice(json).ok()?;
    match Protobuf::shared().encode(&names.api_version, &names.kind, json) {
        Ok(bytes) => Some(bytes),
        Err(error) => {
            let error = corten_base::chain(&error);
            tracing::warn!(error, kind = &*names.kind, "cannot encode response as protobuf; falling back to JSON");
            None
        }
    }
}
