//! `/openapi/v2` and `/openapi/v3`. The documents are large and rarely read, so they are built on first use and cached
//! compressed.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::sync::LazyLock;

use bytes::Bytes;
use corten_api::openapi::{Documents, ServedResource, ServedSubresource, protobuf};
use corten_api::status::Status;
use corten_kinds::{AnyKind, KINDS};
use http::header::{ACCEPT, CACHE_CONTROL, CONTENT_ENCODING, ETAG, IF_NONE_MATCH, LOCATION, VARY};
use http::{HeaderValue, StatusCode};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{group_versions, subresource_gvk_and_verbs};
use crate::http::negotiate::accepts_gzip;
use crate::http::request::Request;
use crate::http::response::{self, Response};
use crate::http::route::subresource_name;
use crate::version::KUBERNETES_VERSION;

/// Common prefix of both protobuf media types: old clients request `…@v1.0+protobuf`, newer ones [`PROTOBUF`].
const PROTOBUF_PREFIX: &str = "application/com.github.proto-openapi.spec.v2";
/// The content type of all protobuf responses: Go clients cannot parse a media type with `@`, even though they request
/// it.
const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// The documents, built on the first request. Only requests for them wait for that.
#[derive(Default)]
pub(crate) struct Cache(tokio::sync::OnceCell<OpenApi>);

/// All documents.
struct OpenApi {
    v2: Document,
    v2_protobuf: Document,
    /// By path below `/openapi/v3/`.
    v3: BTreeMap<String, Document>,
}

struct Document {
    compressed: Bytes,
    hash: String,
}

impl Document {
    fn new(bytes: &[u8]) -> Self {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        // Writing to memory does not fail.
        let _ = encoder.write_all(bytes);
        Self { compressed: encoder.finish().unwrap_or_default().into(), hash: hex::encode_upper(Sha256::digest(bytes)) }
    }

    fn bytes(&self) -> Result<Bytes, Status> {
        let mut bytes = Vec::new();
        flate2::read::GzDecoder::new(&*self.compressed).read_to_end(&mut bytes).map_err(Status::internal)?;
        Ok(bytes.into())
    }

    fn respond(&self, request: &Request, content_type: &'static str) -> Result<Response, Status> {
        let etag = format!("\"{}\"", self.hash);
        if request.header(IF_NONE_MATCH) == Some(&etag) {
            return Ok(response::not_modified(&etag));
        }
        let zipped = accepts_gzip(&request.headers);
        let bytes = if zipped { self.compressed.clone() } else { self.bytes()? };
        let mut response = response::new(StatusCode::OK, HeaderValue::from_static(content_type), response::full(bytes));
        let headers = response.headers_mut();
        if zipped {
            headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        headers.insert(VARY, HeaderValue::from_static("Accept, Accept-Encoding"));
        if let Ok(etag) = HeaderValue::from_str(&etag) {
            headers.insert(ETAG, etag);
        }
        Ok(response)
    }
}

impl OpenApi {
    fn build() -> Self {
        let group_versions = group_versions();
        let documents = Documents::new(&SERVED, &group_versions, KUBERNETES_VERSION);
        let v3 = documents.v3_names().into_iter().map(|name| {
            let document = Document::new(documents.v3(&name).to_string().as_bytes());
            (name, document)
        });
        let v3 = v3.collect();
        let v2 = documents.v2();
        Self { v3, v2_protobuf: Document::new(&protobuf(&v2)), v2: Document::new(v2.to_string().as_bytes()) }
    }
}

/// OpenAPI descriptions of all kinds, for the lifetime of the process.
static SERVED: LazyLock<Vec<ServedResource>> = LazyLock::new(|| KINDS.iter().map(|kind| served(*kind)).collect());

fn served(kind: &'static dyn AnyKind) -> ServedResource {
    let parts = kind.subresources().iter().map(|subresource| {
        let (gvk, verbs) = subresource_gvk_and_verbs(kind, *subresource);
        ServedSubresource { name: subresource_name(*subresource), gvk, verbs }
    });
    ServedResource {
        names: kind.names(),
        list_kind: format!("{}List", kind.names().kind).leak(),
        scope: kind.scope(),
        verbs: kind.verbs(),
        returns_deleted_object: kind.returns_deleted_object(),
        subresources: parts.collect::<Vec<_>>().leak(),
    }
}

/// Serves the paths under `/openapi`.
pub(crate) async fn serve(cache: &Cache, request: &Request, path: &[&str]) -> Result<Response, Status> {
    let build = async || tokio::task::spawn_blocking(OpenApi::build).await.map_err(Status::internal);
    let documents = cache.0.get_or_try_init(build).await?;
    match path {
        ["v2"] => {
            let accept = request.header(ACCEPT).unwrap_or_default();
            if accept.contains(PROTOBUF_PREFIX) {
                documents.v2_protobuf.respond(request, PROTOBUF)
            } else {
                documents.v2.respond(request, "application/json")
            }
        }
        ["v3"] => {
            let entry = |(path, document): (&String, &Document)| {
                let url = format!("/openapi/v3/{path}?hash={}", document.hash);
                (path.clone(), json!({"serverRelativeURL": url}))
            };
            let paths: serde_json::Map<String, Value> = documents.v3.iter().map(entry).collect();
            Ok(response::plain(&json!({"paths": paths})))
        }
        ["v3", rest @ ..] => {
            let name = rest.join("/");
            let document = documents.v3.get(&name).ok_or_else(Status::no_such_path)?;
            match request.query.get("hash") {
                None => document.respond(request, "application/json"),
                // A URL that contains the hash is immutable.
                Some(hash) if hash == document.hash => {
                    let mut response = document.respond(request, "application/json")?;
                    let forever = HeaderValue::from_static("public, immutable, max-age=31536000");
                    response.headers_mut().insert(CACHE_CONTROL, forever);
                    Ok(response)
                }
                Some(_) => redirect(&format!("/openapi/v3/{name}?hash={}", document.hash)),
            }
        }
        _ => Err(Status::no_such_path()),
    }
}

/// Redirects a request with a stale hash.
fn redirect(to: &str) -> Result<Response, Status> {
    let mut response = response::text(StatusCode::MOVED_PERMANENTLY, "");
    response.headers_mut().insert(LOCATION, HeaderValue::from_str(to).map_err(Status::internal)?);
    Ok(response)
}
