//! The last response stage: transcodes JSON to the negotiated encoding.
//!
//! Handlers respond in JSON, the storage encoding. Lists and watches are large or long-running, so their handlers write
//! the negotiated encoding directly.

use corten_api::protobuf::{self, Protobuf};
use corten_api::scan;
use http::HeaderValue;
use http::header::CONTENT_TYPE;
use http_body_util::{BodyExt, Collected};
use serde::ser::Error;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::http::negotiate::{Encoding, OutputFormat};
use crate::http::response::{self, Object, Response};

const MAX_DECODED_BYTES: usize = 256 << 10;
const YAML: HeaderValue = HeaderValue::from_static("application/yaml");
pub(crate) const PROTOBUF: HeaderValue = HeaderValue::from_static(protobuf::MEDIA_TYPE);

/// Transcodes an object response. Other responses, and objects that cannot be transcoded, are returned unchanged.
pub(crate) async fn transcode(format: OutputFormat, mut response: Response) -> Response {
    if (format.encoding == Encoding::Json && !format.pretty) || response.extensions_mut().remove::<Object>().is_none() {
        return response;
    }
    let (mut parts, incoming) = response.into_parts();
    let Ok(json) = incoming.collect().await.map(Collected::to_bytes);
    let rewritten = match format.encoding {
        Encoding::Json => pretty(&json),
        Encoding::Yaml => yaml(&json).inspect(|_| drop(parts.headers.insert(CONTENT_TYPE, YAML))),
        Encoding::Protobuf => to_protobuf(&json).inspect(|_| drop(parts.headers.insert(CONTENT_TYPE, PROTOBUF))),
    };
    Response::from_parts(parts, response::full(rewritten.map_or(json, Into::into)))
}

/// JSON that is decoded in parts while it is serialized. A decoded list would be many times the size of its text.
struct Piecewise<'a>(&'a RawValue);

impl Serialize for Piecewise<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        fn parse<'a, T: Deserialize<'a>, E: Error>(text: &'a str) -> Result<T, E> {
            serde_json::from_str(text).map_err(E::custom)
        }
        let text = self.0.get();
        match text.as_bytes().first().filter(|_| text.len() > MAX_DECODED_BYTES) {
            Some(b'[') => serializer.collect_seq(parse::<Vec<&RawValue>, _>(text)?.into_iter().map(Piecewise)),
            Some(b'{') => {
                let mut members: Vec<(String, _)> = Vec::new();
                for (key, range) in scan::members(text.as_bytes(), 0) {
                    let key = format!("\"{}\"", String::from_utf8_lossy(key));
                    members.push((parse(&key)?, Piecewise(parse(&text[range])?)));
                }
                serializer.collect_map(members)
            }
            _ => parse::<Value, _>(text)?.serialize(serializer),
        }
    }
}

fn pretty(json: &[u8]) -> Option<Vec<u8>> {
    serde_json::to_vec_pretty(&Piecewise(serde_json::from_slice(json).ok()?)).ok()
}

fn yaml(json: &[u8]) -> Option<Vec<u8>> {
    serde_saphyr::to_string(&Piecewise(serde_json::from_slice(json).ok()?)).ok().map(String::into_bytes)
}

fn to_protobuf(json: &[u8]) -> Option<Vec<u8>> {
    let field = |name| serde_json::from_slice::<String>(&json[scan::find(json, &[name])?]).ok();
    let kind = field("kind")?;
    match Protobuf::shared().encode(&field("apiVersion").unwrap_or_default(), &kind, json) {
        Ok(bytes) => Some(bytes),
        Err(error) => {
            let error = corten_base::chain(&error);
            tracing::warn!(error, kind, "cannot encode response as protobuf; falling back to JSON");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_list_is_transcoded_like_a_small_one() {
        let item = serde_json::json!({"b": [], "a": "x".repeat(MAX_DECODED_BYTES / 2)});
        let list = serde_json::json!({"kind": "List", "\"": {}, "items": vec![item; 3]});
        assert!(pretty(list.to_string().as_bytes()) == Some(format!("{list:#}").into_bytes()));
        assert!(yaml(list.to_string().as_bytes()) == serde_saphyr::to_string(&list).ok().map(String::into_bytes));
    }
}
