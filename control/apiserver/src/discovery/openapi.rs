//! `/openapi/v2` and `/openapi/v3`. The documents are large and rarely read, so they are built on first use and cached
//! compressed.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use corten_api::openapi::{CustomResource, Documents, ServedResource, ServedSubresource, protobuf};
use corten_api::status::Status;
use corten_kinds::AnyKind;
use http::header::{ACCEPT, CACHE_CONTROL, CONTENT_ENCODING, ETAG, IF_NONE_MATCH, VARY};
use http::{HeaderValue, StatusCode};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::{group_versions, subresource_gvk_and_verbs};
use crate::aggregator::ApiService;
use crate::http::negotiate::accepts_gzip;
use crate::http::request::Request;
use crate::http::response::{self, Response};
use crate::http::route::subresource_name;
use crate::storage::kinds::Kinds;
use crate::version::KUBERNETES_VERSION;

/// Common prefix of both protobuf media types: old clients request `…@v1.0+protobuf`, newer ones [`PROTOBUF`].
const PROTOBUF_PREFIX: &str = "application/com.github.proto-openapi.spec.v2";
/// The content type of all protobuf responses: Go clients cannot parse a media type with `@`, even though they request
/// it.
const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";

/// Documents that have been built. Only requests for them wait for that.
#[derive(Default)]
pub(crate) struct Cache {
    /// The v3 documents that have no custom resources, by path below `/openapi/v3/`.
    builtin: tokio::sync::OnceCell<BTreeMap<String, Document>>,
    /// The documents that depend on custom resources, each with the fingerprint of its definitions as its hash.
    /// The lock is held while one is built, which bounds the memory of concurrent requests.
    dynamic: tokio::sync::Mutex<BTreeMap<Dynamic, Document>>,
}

/// A document that depends on custom resources.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Dynamic {
    V2,
    V2Protobuf,
    /// The v3 document at this path.
    V3(String),
}

#[derive(Clone)]
struct Document {
    compressed: Bytes,
    hash: String,
}

impl Document {
    fn new(bytes: &[u8]) -> Self {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        // Writing to memory does not fail.
        let _ = encoder.write_all(bytes);
        Self {
            compressed: encoder.finish().unwrap_or_default().into_boxed_slice().into(),
            hash: hex::encode_upper(Sha256::digest(bytes)),
        }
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

impl Cache {
    async fn builtin(&self) -> Result<&BTreeMap<String, Document>, Status> {
        let build = || {
            generate(
                &Kinds::default(),
                |_| true,
                |documents| {
                    let document = |name: &str| Document::new(documents.v3(name).to_string().as_bytes());
                    documents.v3_names().into_iter().map(|name| (name.clone(), document(&name))).collect()
                },
            )
        };
        self.builtin.get_or_try_init(async || tokio::task::spawn_blocking(build).await.map_err(Status::internal)).await
    }

    async fn dynamic(&self, kinds: Arc<Kinds>, which: Dynamic) -> Result<Document, Status> {
        let mut cached = self.dynamic.lock().await;
        let (by_path, overall) = fingerprints(&kinds);
        let fingerprint = |which: &Dynamic| match which {
            Dynamic::V2 | Dynamic::V2Protobuf => Some(&overall),
            Dynamic::V3(path) => by_path.get(path),
        };
        cached.retain(|which, document| fingerprint(which) == Some(&document.hash));
        if let Some(document) = cached.get(&which) {
            return Ok(document.clone());
        }
        let (hash, key) = (fingerprint(&which).ok_or_else(Status::no_such_path)?.clone(), which.clone());
        let build = move || match &which {
            Dynamic::V2 => Document::new(generate(&kinds, |_| true, |all| all.v2()).to_string().as_bytes()),
            Dynamic::V2Protobuf => Document::new(&protobuf(&generate(&kinds, |_| true, |all| all.v2()))),
            Dynamic::V3(path) => {
                let document = generate(&kinds, |kind| v3_path(kind) == *path, |documents| documents.v3(path));
                Document::new(document.to_string().as_bytes())
            }
        };
        let document = Document { hash, ..tokio::task::spawn_blocking(build).await.map_err(Status::internal)? };
        cached.insert(key, document.clone());
        Ok(document)
    }
}

fn v3_path(kind: &dyn AnyKind) -> String {
    format!("apis/{}", kind.names().api_version())
}

/// Returns a hash for each v3 document with custom resources, and one for all. They change with the documents, and are
/// known without building those.
fn fingerprints(kinds: &Kinds) -> (BTreeMap<String, String>, String) {
    let start = || Sha256::new_with_prefix(concat!(env!("CARGO_PKG_VERSION"), "/")).chain_update(KUBERNETES_VERSION);
    let (mut by_path, mut overall) = (BTreeMap::new(), start());
    for kind in kinds.custom() {
        let Some((registered, _)) = kind.custom().and_then(|kind| kinds.current(kind)) else { continue };
        let (metadata, names) = (&registered.summary["metadata"], &registered.summary["status"]["acceptedNames"]);
        let identity = format!("{}{}{names}", metadata["uid"], metadata["generation"]);
        by_path.entry(v3_path(&**kind)).or_insert_with(start).update(&identity);
        overall.update(&identity);
    }
    let finish = |hash: Sha256| hex::encode_upper(hash.finalize());
    (by_path.into_iter().map(|(path, hash)| (path, finish(hash))).collect(), finish(overall))
}

/// Runs `write` with a generator for the kinds that `include` selects.
fn generate<T>(kinds: &Kinds, include: impl Fn(&dyn AnyKind) -> bool, write: impl FnOnce(&Documents<'_>) -> T) -> T {
    let included: Vec<(&dyn AnyKind, String)> =
        kinds.all().map(|kind| &**kind).filter(|kind| include(*kind)).map(|kind| (kind, kind.list_kind())).collect();
    let served: Vec<ServedResource<'_>> = included.iter().map(|(kind, list_kind)| served(*kind, list_kind)).collect();
    // Only built-in group versions have discovery paths in the documents.
    write(&Documents::new(&served, &group_versions(&Kinds::default(), &[]), KUBERNETES_VERSION))
}

fn served<'a>(kind: &'a dyn AnyKind, list_kind: &'a str) -> ServedResource<'a> {
    let subresources = kind.subresources().iter().map(|subresource| {
        let (gvk, verbs) = subresource_gvk_and_verbs(kind, *subresource);
        ServedSubresource { name: subresource_name(*subresource), gvk, verbs }
    });
    ServedResource {
        names: kind.names(),
        list_kind,
        scope: kind.scope(),
        verbs: kind.verbs(),
        returns_deleted_object: kind.returns_deleted_object(),
        subresources: subresources.collect(),
        custom: kind.openapi_schema().map(|schema| CustomResource { schema, selectable_fields: kind.field_names() }),
    }
}

/// Serves the paths under `/openapi`, except for the documents of remote APIServices, which are proxied.
pub(crate) async fn serve(
    cache: &Cache,
    kinds: Arc<Kinds>,
    services: &[ApiService],
    request: &Request,
    path: &[&str],
) -> Result<Response, Status> {
    match path {
        ["v2"] if request.header(ACCEPT).is_some_and(|accept| accept.contains(PROTOBUF_PREFIX)) => {
            cache.dynamic(kinds, Dynamic::V2Protobuf).await?.respond(request, PROTOBUF)
        }
        ["v2"] => cache.dynamic(kinds, Dynamic::V2).await?.respond(request, "application/json"),
        ["v3"] => {
            let builtin = cache.builtin().await?.iter().map(|(path, document)| (path.clone(), document.hash.clone()));
            let entry = |(path, hash): (String, String)| {
                let url = format!("/openapi/v3/{path}?hash={hash}");
                (path, json!({"serverRelativeURL": url}))
            };
            let mut paths: serde_json::Map<String, Value> = builtin.chain(fingerprints(&kinds).0).map(entry).collect();
            for ApiService { remote, .. } in services {
                paths.shift_remove(&remote.path());
                let observed = remote.observed();
                if let Some(url) = observed.openapi_url.filter(|_| observed.is_current) {
                    paths.insert(remote.path(), json!({"serverRelativeURL": url}));
                }
            }
            Ok(response::plain(&json!({"paths": paths})))
        }
        ["v3", rest @ ..] => {
            let name = rest.join("/");
            let document = if kinds.custom().any(|kind| v3_path(&**kind) == name) {
                cache.dynamic(kinds, Dynamic::V3(name.clone())).await?
            } else {
                cache.builtin().await?.get(&name).ok_or_else(Status::no_such_path)?.clone()
            };
            match request.query.get("hash") {
                None => document.respond(request, "application/json"),
                // A URL that contains the hash is immutable.
                Some(hash) if hash == document.hash => {
                    let mut response = document.respond(request, "application/json")?;
                    let forever = HeaderValue::from_static("public, immutable, max-age=31536000");
                    response.headers_mut().insert(CACHE_CONTROL, forever);
                    Ok(response)
                }
                Some(_) => response::redirect(&format!("/openapi/v3/{name}?hash={}", document.hash)),
            }
        }
        _ => Err(Status::no_such_path()),
    }
}
