//! Paginated lists: repositories, tags, referrers and manifests.

use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderName, LINK};
use serde_json::{Value, json};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use url::form_urlencoded::Serializer;

use super::{Handlers, Request};
use crate::Verb;
use crate::error::{Code, Result};
use crate::manifest::OCI_INDEX;
use crate::names::{Digest, Name, Tag};
use crate::repository::Repository;
use crate::response::{self, Response};

const JSON: &str = "application/json";
const FILTERS_APPLIED: HeaderName = HeaderName::from_static("oci-filters-applied");
const ARTIFACT_TYPE: &str = "artifactType";
/// A page ends with the entry that reaches this size.
const PAGE_BYTES: usize = 1 << 20;
/// Smaller lists of manifests are always sent, whatever others are reading.
const LARGE_LIST_BYTES: u32 = 256 << 10;

impl Handlers {
    /// Lists the repositories that have a manifest and that the user may list.
    pub(crate) async fn catalog(&self, request: Request<'_>) -> Result<Response> {
        let page = Page::parse(&request)?;
        self.catch_up_all().await?;
        let mut names = self.storage.repositories(|repository| Ok(!repository.manifest_digests()?.is_empty())).await?;
        names.retain(|name| request.user.authorize(Verb::List, name.as_str()).is_ok());
        let (entries, headers) =
            page.fill("/v2/_catalog", &names, Name::as_str, |name| Ok(Some(json!(name.as_str()))))?;
        Ok(response::json(JSON, headers, &json!({"repositories": entries})))
    }

    pub(super) async fn list_tags(&self, name: &Name, request: Request<'_>) -> Result<Response> {
        let page = Page::parse(&request)?;
        let hidden = self.hidden(name, request.user);
        let list = move |repository: &Repository| {
            repository.require()?;
            let path = format!("/v2/{}/tags/list", repository.name);
            page.fill(&path, &repository.tags()?, Tag::as_str, |tag| {
                let is_hidden =
                    !hidden.is_empty() && repository.resolve(tag)?.is_some_and(|digest| hidden.contains(&digest));
                Ok((!is_hidden).then(|| json!(tag.as_str())))
            })
        };
        let (entries, headers) = self.storage.read(name, list).await?;
        Ok(response::json(JSON, headers, &json!({"name": name.as_str(), "tags": entries})))
    }

    /// Lists the manifests with this subject. Clients take 404 to mean that this is unsupported, so it is never sent.
    pub(super) async fn list_referrers(&self, name: &Name, subject: Digest, request: Request<'_>) -> Result<Response> {
        // Media types have no spaces, but some clients do not escape their `+`.
        let filter = request.parameter(ARTIFACT_TYPE).map(|filter| filter.replace(' ', "+"));
        let applied = filter.is_some().then(|| (FILTERS_APPLIED, ARTIFACT_TYPE.to_owned()));
        let hidden = self.hidden(name, request.user);
        let page = Page { filter, ..Page::parse(&request)? };
        let budget = Arc::clone(&self.list_bytes);
        let list = move |repository: &Repository| {
            let path = format!("/v2/{}/referrers/{subject}", repository.name);
            let (entries, mut headers) =
                page.fill(&path, &repository.manifest_digests()?, Digest::as_str, |digest| {
                    let referrer =
                        repository.manifest(digest)?.filter(|found| found.subject.as_ref() == Some(&subject));
                    let referrer = referrer.filter(|found| page.filter.is_none() || found.artifact_type == page.filter);
                    Ok(referrer.filter(|_| !hidden.contains(digest)).map(|referrer| referrer.descriptor(digest)))
                })?;
            headers.extend(applied);
            respond(budget, OCI_INDEX, headers, json!({"schemaVersion": 2, "mediaType": OCI_INDEX}), entries)
        };
        self.storage.with_manifests(name, list).await
    }

    /// Lists all manifests with their tags.
    pub(super) async fn list_manifests(&self, name: &Name, request: Request<'_>) -> Result<Response> {
        let budget = Arc::clone(&self.list_bytes);
        let hidden = self.hidden(name, request.user);
        let page = Page::parse(&request)?;
        let list = move |repository: &Repository| {
            repository.require()?;
            let path = format!("/v2/{}/_corten/manifests/list", repository.name);
            let tags = repository.tags_by_manifest()?;
            let (entries, headers) = page.fill(&path, &repository.manifest_digests()?, Digest::as_str, |digest| {
                let Some(manifest) = repository.manifest(digest)?.filter(|_| !hidden.contains(digest)) else {
                    return Ok(None);
                };
                let mut entry = manifest.descriptor(digest);
                entry["tags"] = tags.get(digest).into_iter().flatten().map(Tag::as_str).collect();
                Ok(Some(entry))
            })?;
            respond(budget, JSON, headers, json!({"name": repository.name.as_str()}), entries)
        };
        self.storage.with_manifests(name, list).await
    }
}

/// Responds with a list of manifests. Their annotations can make it large, and a client may never read it.
fn respond(
    budget: Arc<Semaphore>,
    content_type: &str,
    mut headers: Vec<(HeaderName, String)>,
    mut document: Value,
    entries: Vec<Value>,
) -> Result<Response> {
    document["manifests"] = Value::Array(entries);
    let text = document.to_string().into_boxed_str();
    let excess = u32::try_from(text.len()).unwrap_or(u32::MAX).saturating_sub(LARGE_LIST_BYTES);
    let busy = |_| Code::TooManyRequests.error("too many large lists are being sent; ask for fewer entries with `n`");
    let body = Charged { text, _permit: budget.try_acquire_many_owned(excess).map_err(busy)? };
    headers.push((CONTENT_TYPE, content_type.to_owned()));
    Ok(response::bytes(StatusCode::OK, headers, Bytes::from_owner(body)))
}

/// A body that holds its share of the budget until the transport has sent it.
struct Charged {
    text: Box<str>,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

/// The entries of a page, and the link to the next one, if any.
type Filled = (Vec<Value>, Vec<(HeaderName, String)>);

/// The page that a request asks for.
struct Page {
    count: Option<usize>,
    /// The key after which the page starts.
    last: String,
    /// The artifact type, which the link to the next page repeats.
    filter: Option<String>,
}

impl Page {
    fn parse(request: &Request<'_>) -> Result<Self> {
        let invalid = |text: &str| Code::PaginationNumberInvalid.error(format!("n={text:?} must be 0 or more"));
        let count = request.parameter("n").map(|text| text.parse().map_err(|_| invalid(&text))).transpose()?;
        Ok(Self { count, last: request.parameter("last").unwrap_or_default(), filter: None })
    }

    /// Selects the page from sorted items. `entry` renders an item, or skips it.
    fn fill<T>(
        &self,
        path: &str,
        items: &[T],
        key: fn(&T) -> &str,
        entry: impl Fn(&T) -> Result<Option<Value>>,
    ) -> Result<Filled> {
        let (mut entries, mut bytes, mut last) = (Vec::new(), 0, None);
        for item in items.iter().skip_while(|item| key(item) <= self.last.as_str()) {
            let Some(entry) = entry(item)? else { continue };
            if Some(entries.len()) == self.count || bytes >= PAGE_BYTES {
                return Ok((entries, last.map(|last| (LINK, self.link(path, last))).into_iter().collect()));
            }
            bytes += entry.to_string().len();
            last = Some(key(item));
            entries.push(entry);
        }
        Ok((entries, Vec::new()))
    }

    fn link(&self, path: &str, last: &str) -> String {
        let mut query = Serializer::new(String::new());
        query.append_pair("last", last);
        query.extend_pairs(self.count.map(|count| ("n", count.to_string())));
        query.extend_pairs(self.filter.as_ref().map(|filter| (ARTIFACT_TYPE, filter)));
        format!("<{path}?{}>; rel=\"next\"", query.finish())
    }
}
