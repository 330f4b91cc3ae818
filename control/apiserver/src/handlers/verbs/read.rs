//! The `get` and `list` verbs.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use corten_api::names::Scope;
use corten_api::status::Status;
use corten_store::{RevisionError, Snapshot};
use http::StatusCode;
use http::header::ACCEPT;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::options;
use crate::encoding::encode;
use crate::encoding::message_cache::MessageCache;
use crate::flow_control::memory::RequestMemory;
use crate::http::chunked::holding;
use crate::http::negotiate::{self, Encoding, Representation, ResponseFormat};
use crate::http::request::Request;
use crate::http::response::{self, Response};
use crate::http::route::Target;
use crate::storage::filter::Filter;
use crate::storage::{self, Storage, placeholder};

pub(crate) async fn get(storage: &Storage, request: &Request, target: &Target) -> Result<Response, Status> {
    let format = negotiate::accept(request.header(ACCEPT))?;
    if let Some(version @ 1..) = revision(request)? {
        wait_for_revision(storage, version).await?;
    }
    let object =
        if needs_conversion(format, None) { storage.read(target).await? } else { storage.get_bytes(target)? };
    if placeholder::is_hidden(&*target.kind, request) && placeholder::is_stored_placeholder(&object) {
        return Err(Status::not_found(target.kind.names(), target.name()));
    }
    encode::object(storage.clock(), request, format, &*target.kind, &object, StatusCode::OK)
}

/// Whether custom objects must be converted. Metadata is the same in all versions, so garbage collection and namespace
/// deletion can list objects while their conversion webhook is down.
pub(super) fn needs_conversion(format: ResponseFormat, filter: Option<&Filter>) -> bool {
    format.representation != Representation::Metadata || filter.is_some_and(Filter::is_deep)
}

/// The continue token of a chunked list.
#[derive(Serialize, Deserialize)]
struct ContinueToken {
    /// Revision of the list; 0 for the latest.
    rv: u64,
    /// The first remaining key, without the list's key prefix.
    start: String,
    /// Number of remaining objects, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    left: Option<usize>,
}

/// A list, or one chunk of it.
pub(super) struct Page {
    pub(super) items: Vec<Bytes>,
    pub(super) metadata: Value,
}

pub(crate) async fn list(
    storage: &Storage,
    memory: &RequestMemory,
    cache: &MessageCache,
    request: &Request,
    target: &Target,
) -> Result<Response, Status> {
    let format = negotiate::collection_format(request, target.kind.names())?;
    let page = match page(storage, request, target, format).await {
        Ok(page) => page,
        Err(status) => {
            let from = request.query.get("continue").filter(|_| status.code == 410).map(parse_continue).transpose()?;
            let Some(from) = from else { return Err(status) };
            // The error carries a token that continues at the latest revision.
            let mut body = status.to_json();
            body["metadata"]["continue"] =
                encode_continue(&ContinueToken { rv: 0, start: from.start, left: None })?.into();
            return Ok(response::value(StatusCode::GONE, &body));
        }
    };
    let is_stored_form =
        format.encoding == Encoding::Json && format.representation == Representation::Object && !target.kind.is_view();
    let bytes = if is_stored_form || request.peer.is_none() { 0 } else { page.items.iter().map(Bytes::len).sum() };
    let share = memory.charge_list(&request.user.name, bytes)?;
    let list = encode::list(storage.clock(), Some(cache), request, format, target, &page.items, &page.metadata)?;
    Ok(if share.is_some() { list.map(|body| holding(body, share)) } else { list })
}

/// Returns the objects that a request selects.
pub(super) async fn page(
    storage: &Storage,
    request: &Request,
    target: &Target,
    format: ResponseFormat,
) -> Result<Page, Status> {
    let filter = Filter::from_request(&target.kind, request)?;
    let limit = usize::try_from(request.query.number("limit")?.unwrap_or(0).max(0)).unwrap_or(0);
    options::list(&request.query)?;
    let prefix = key_prefix(target, &filter);
    let from = request.query.get("continue").map(parse_continue).transpose()?;
    let snapshot = snapshot(storage, request, from.as_ref(), limit > 0).await?;
    let metadata = json!({"resourceVersion": snapshot.revision().to_string()});
    let (kind, converts) = (&*target.kind, needs_conversion(format, Some(&filter)));
    // A single object needs no range scan.
    if let (Some(name), true) = (filter.name(), prefix.names_are_unique) {
        let key = [&*prefix.bytes, name.as_bytes()].concat();
        let mut items: Vec<Bytes> = snapshot.get(&key).map(|entry| entry.value.clone()).into_iter().collect();
        if converts {
            storage.to_request_version(kind, &mut items).await?;
        }
        items.retain(|item| filter.matches(item));
        return Ok(Page { items, metadata });
    }
    let prefix = prefix.bytes;
    let known_left = from.as_ref().and_then(|from| from.left);
    let start = from.map_or_else(|| prefix.clone(), |from| Bytes::from([&*prefix, from.start.as_bytes()].concat()));
    let range = |start: Bytes| storage.candidates(&snapshot, &filter, &prefix, start);
    let (mut items, mut next, mut metadata) = (Vec::new(), Some(start), metadata);
    // The fields of a custom object can be selected only after its conversion, which can leave a page short.
    let filters_late = kind.custom().is_some() && filter.is_deep();
    while (limit == 0 || items.len() < limit)
        && let Some(start) = next.take()
    {
        let mut batch = Vec::new();
        for (key, entry) in range(start).filter(|(_, entry)| filters_late || filter.matches(&entry.value)) {
            if limit > 0 && items.len() + batch.len() == limit {
                next = Some(key.clone());
                break;
            }
            batch.push(entry.value.clone());
        }
        if converts {
            storage.to_request_version(kind, &mut batch).await?;
        }
        items.extend(batch.into_iter().filter(|item| !filters_late || filter.matches(item)));
    }
    if let Some(start) = next {
        // With a selector, the remaining count is unknown.
        let left = filter.is_empty().then(|| match known_left {
            Some(left) => left.saturating_sub(items.len()),
            None => range(start.clone()).count(),
        });
        if let Some(left) = left {
            metadata["remainingItemCount"] = left.into();
        }
        let start = start.get(prefix.len()..).map(String::from_utf8_lossy).unwrap_or_default().into_owned();
        metadata["continue"] = encode_continue(&ContinueToken { rv: snapshot.revision(), start, left })?.into();
    }
    Ok(Page { items, metadata })
}

/// The key range of a list or watch.
pub(super) struct KeyPrefix {
    /// The common prefix of all keys.
    pub(super) bytes: Bytes,
    /// Whether the prefix plus a name is the key of one object.
    pub(super) names_are_unique: bool,
}

/// Returns the narrowest key prefix that covers all possible matches.
pub(super) fn key_prefix(target: &Target, filter: &Filter) -> KeyPrefix {
    let namespace = target.namespace.as_deref().or_else(|| filter.namespace());
    let names_are_unique = target.kind.scope() == Scope::Cluster || namespace.is_some();
    let namespace = namespace.filter(|_| target.kind.scope() == Scope::Namespaced);
    KeyPrefix { bytes: storage::prefix(target.kind.storage(), namespace), names_are_unique }
}

/// Returns the snapshot to list: the latest, or the one that the client requests.
async fn snapshot(
    storage: &Storage,
    request: &Request,
    from: Option<&ContinueToken>,
    limited: bool,
) -> Result<Snapshot, Status> {
    let store = storage.store();
    match from {
        Some(ContinueToken { rv: 0, .. }) => return Ok(store.snapshot()),
        Some(from) => return store.snapshot_at(from.rv).map_err(|error| continue_error(&error)),
        None => {}
    }
    // With a limit, `resourceVersionMatch` defaults to `Exact`.
    let exact = match request.query.get("resourceVersionMatch") {
        Some(version_match) => version_match == "Exact",
        None => limited,
    };
    // Without a version, the request has passed the read barrier.
    let Some(version @ 1..) = revision(request)? else { return Ok(store.snapshot()) };
    wait_for_revision(storage, version).await?;
    if !exact {
        return Ok(store.snapshot());
    }
    store.snapshot_at(version).map_err(|error| match error {
        RevisionError::Compacted { .. } => Status::expired("The resourceVersion for the provided list is too old."),
        error => revision_error(&error),
    })
}

/// Returns the error for a continue token whose revision is unavailable.
fn continue_error(error: &RevisionError) -> Status {
    if !matches!(error, RevisionError::Compacted { .. }) {
        return Status::bad_request("continue key is not valid");
    }
    Status::expired(
        "The provided continue parameter is too old to display a consistent list result. You can start a new list \
         without the continue parameter, or use the continue token in this response to retrieve the remainder of the \
         results. Continuing with the provided token results in an inconsistent list - objects that were created, \
         modified, or deleted between the time the first chunk was returned and now may show up in the list.",
    )
}

fn encode_continue(token: &ContinueToken) -> Result<String, Status> {
    Ok(URL_SAFE_NO_PAD.encode(serde_json::to_string(token).map_err(Status::internal)?))
}

/// Parses the `resourceVersion` parameter.
pub(super) fn revision(request: &Request) -> Result<Option<u64>, Status> {
    let parse = |text: &str| {
        text.parse::<u64>()
            .map_err(|_| Status::bad_request(format!("invalid resource version: {text:?}: it must be a number")))
    };
    request.query.get("resourceVersion").map(parse).transpose()
}

/// Waits up to three seconds for the store to reach a revision.
pub(super) async fn wait_for_revision(storage: &Storage, version: u64) -> Result<(), Status> {
    let wait = tokio::time::timeout(std::time::Duration::from_secs(3), storage.store().wait_for_revision(version));
    wait.await.map_err(|_| too_large(version, storage.snapshot().revision()))
}

/// Returns the error for a future revision. Clients recognize its cause and relist.
fn too_large(requested: u64, current: u64) -> Status {
    let message = format!("Too large resource version: {requested}, current: {current}");
    let mut status = Status::failure(504, "Timeout", format!("Timeout: {message}"));
    let cause = json!({"reason": "ResourceVersionTooLarge", "message": "Too large resource version"});
    status.details = Some(json!({"causes": [cause], "retryAfterSeconds": 1}));
    status
}

/// Returns the error for a compacted or future revision.
pub(super) fn revision_error(error: &RevisionError) -> Status {
    match error {
        RevisionError::Compacted { requested: asked, oldest } => {
            Status::expired(format!("too old resource version: {asked} ({oldest})"))
        }
        RevisionError::Future { requested: asked, current } => too_large(*asked, *current),
        RevisionError::Slow => Status::expired("too old resource version"),
    }
}

fn parse_continue(token: &str) -> Result<ContinueToken, Status> {
    let bytes = URL_SAFE_NO_PAD.decode(token.trim_end_matches('=')).ok();
    let token = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok());
    token.ok_or_else(|| Status::bad_request("continue key is not valid"))
}
