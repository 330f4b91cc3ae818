//! Requests to one endpoint, with redirects and authentication. Retries are left to `failover`.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use reqwest::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue, RANGE};
use reqwest::{Body, Method, Response, StatusCode};
use tokio::sync::Mutex;
use url::{Origin, Url};

use super::auth::Challenge;
use super::endpoint::Endpoint;
use super::failure::{Failure, read_body};
use super::tls::Tls;
use super::transport::{MAX_REDIRECTS, Transport, is_same_server, redirect};
use crate::content::{MAX_PULLED_DOCUMENT_BYTES, SCHEMA_1, digest_hex, digest_of};
use crate::reference::ImageRef;

/// Default time without data after which a request is retried.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of authentication challenges for one request.
const MAX_CHALLENGES: usize = 3;
/// Servers for which a token is remembered.
const MAX_AUTHORIZATIONS: usize = 16;
const MAX_UPLOAD_TIME: Duration = Duration::from_secs(7 * 24 * 3600);
const MANIFEST_TYPES: &str = "application/vnd.docker.distribution.manifest.v2+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.oci.image.index.v1+json, */*";

/// Connections and tokens for one repository at one endpoint, for the duration of a pull or push.
pub struct Client {
    endpoint: Endpoint,
    kind: Kind,
    transport: Transport,
    /// By server, so that a redirect never takes a token elsewhere.
    authorizations: Mutex<HashMap<Origin, HeaderValue>>,
    has_responded: AtomicBool,
    has_worked: AtomicBool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Registry,
    /// A registry whose tokens must allow pushing.
    Push,
    /// The endpoint's URL is that of a single blob.
    External,
    /// Another node. Its redirects and challenges are not followed.
    Peer,
}

/// The manifest or index that a tag points to.
pub struct Resolved {
    /// Its digest.
    pub digest: String,
    /// Present if it had to be downloaded to learn the digest.
    pub content: Option<Vec<u8>>,
}

impl Client {
    /// A client for a pull.
    pub fn new(endpoint: Endpoint, stall_timeout: Duration) -> Result<Self, String> {
        let transport = Transport::new(&endpoint.tls, stall_timeout)?;
        Ok(Self::with_transport(endpoint, Kind::Registry, transport))
    }

    /// A client for a push. It has no timeout for responses, which come only after the whole upload.
    pub fn for_push(endpoint: Endpoint) -> Result<Self, String> {
        Ok(Self { kind: Kind::Push, ..Self::new(endpoint, MAX_UPLOAD_TIME)? })
    }

    /// A client for an image on the node with this API root.
    pub fn peer(url: Url, image: &ImageRef, transport: Transport) -> Self {
        let (repository, namespace) = (image.repository().to_owned(), Some(image.registry().to_owned()));
        let tls = Tls::default();
        let endpoint = Endpoint { url, repository, namespace, credential: None, tls, is_tls_fallback: false };
        Self::with_transport(endpoint, Kind::Peer, transport)
    }

    fn with_transport(endpoint: Endpoint, kind: Kind, transport: Transport) -> Self {
        Self {
            transport,
            endpoint,
            kind,
            authorizations: Mutex::default(),
            has_responded: AtomicBool::new(false),
            has_worked: AtomicBool::new(false),
        }
    }

    /// An anonymous client for one of the `urls` of a layer that is stored outside the registry.
    pub fn external(url: &str, stall_timeout: Duration) -> Option<Self> {
        let (url, repository, tls) = (url.parse().ok()?, String::new(), Tls::default());
        let endpoint = Endpoint { url, repository, namespace: None, credential: None, tls, is_tls_fallback: false };
        Some(Self { kind: Kind::External, ..Self::new(endpoint, stall_timeout).ok()? })
    }

    /// Resolves a tag, or confirms access to a digest. Uses HEAD, which Docker Hub does not count as a pull.
    pub async fn resolve(&self, version: &str) -> Result<Resolved, Failure> {
        let response = self.head_manifest(version).await?;
        // Some servers reject HEAD, and only the body of a GET explains a refusal, such as a 412 for a vulnerable image.
        let status = response.status();
        let needs_get = status.is_client_error() && !matches!(status.as_u16(), 401 | 404 | 408 | 429);
        if !needs_get && status != StatusCode::NOT_IMPLEMENTED {
            let response = self.require_success(response).await?;
            check_manifest_type(&response)?;
            let header = response.headers().get("docker-content-digest").and_then(|value| value.to_str().ok());
            if let Some(digest) = [Some(version), header].into_iter().flatten().find(|text| digest_hex(text).is_ok()) {
                return Ok(Resolved { digest: digest.to_owned(), content: None });
            }
        }
        let content = self.manifest(version).await?;
        Ok(Resolved { digest: digest_of(&content), content: Some(content) })
    }

    /// Sends HEAD for a manifest, and returns the response whatever its status.
    pub async fn head_manifest(&self, version: &str) -> Result<Response, Failure> {
        self.request(Method::HEAD, "manifests", version, manifest_headers()).await
    }

    /// Downloads a manifest or index, and verifies it if `version` is a digest.
    pub async fn manifest(&self, version: &str) -> Result<Vec<u8>, Failure> {
        let response = self.request(Method::GET, "manifests", version, manifest_headers()).await?;
        let response = self.require_success(response).await?;
        check_manifest_type(&response)?;
        let content = read_body(response, MAX_PULLED_DOCUMENT_BYTES).await?;
        let digest = digest_of(&content);
        if version.contains(':') && digest != version {
            return Err(Failure::permanent(format!("digest mismatch: received {digest}")));
        }
        Ok(content)
    }

    /// Requests a blob from `offset` on. The server may send all of it instead.
    pub async fn blob(&self, digest: &str, offset: u64) -> Result<Response, Failure> {
        let range = HeaderValue::try_from(format!("bytes={offset}-")).ok().filter(|_| offset > 0);
        let headers = range.into_iter().map(|range| (RANGE, range)).collect();
        let mut response = self.request(Method::GET, "blobs", digest, headers).await?;
        if offset > 0 && matches!(response.status().as_u16(), 400 | 416 | 501) {
            response = self.request(Method::GET, "blobs", digest, HeaderMap::new()).await?;
        }
        self.require_success(response).await
    }

    /// Whether the endpoint confirms that the repository has a blob.
    pub async fn confirms_blob(&self, digest: &str) -> bool {
        let response = self.request(Method::HEAD, "blobs", digest, HeaderMap::new()).await;
        response.is_ok_and(|response| response.status() == StatusCode::OK)
    }

    /// Requests the URL of an external client, and returns the response whatever its status.
    pub async fn get(&self) -> Result<Response, Failure> {
        self.exchange(Method::GET, self.endpoint.url.clone(), HeaderMap::new(), None).await
    }

    /// Checks the credentials at the API root.
    pub(crate) async fn ping(&self) -> Result<(), Failure> {
        let mut url = self.endpoint.url.clone();
        url.set_path(&format!("{}/", url.path()));
        self.require_success(self.exchange(Method::GET, url, HeaderMap::new(), None).await?).await.map(drop)
    }

    /// Requests the page of the repository's tags that follows the tag `last`.
    pub(crate) async fn tags(&self, last: Option<&str>) -> Result<Response, Failure> {
        let mut url = self.url("tags", "list");
        if let Some(last) = last {
            url.query_pairs_mut().append_pair("last", last);
        }
        self.require_success(self.exchange(Method::GET, url, HeaderMap::new(), None).await?).await
    }

    /// Whether any request has succeeded.
    pub fn has_worked(&self) -> bool {
        self.has_worked.load(Ordering::Relaxed)
    }

    /// Whether the server has understood a request, which means that the URL scheme is right.
    pub(crate) fn has_responded(&self) -> bool {
        self.has_responded.load(Ordering::Relaxed)
    }

    pub(crate) fn is_tls_fallback(&self) -> bool {
        self.endpoint.is_tls_fallback
    }

    pub(crate) async fn require_success(&self, response: Response) -> Result<Response, Failure> {
        if !response.status().is_success() {
            return Err(Failure::status(response, self.endpoint.credential.is_some()).await);
        }
        self.has_worked.store(true, Ordering::Relaxed);
        Ok(response)
    }

    pub(crate) fn url(&self, collection: &str, name: &str) -> Url {
        let Endpoint { url: root, repository, namespace, .. } = &self.endpoint;
        let mut url = root.clone();
        if self.kind != Kind::External {
            url.set_path(&format!("{}/{repository}/{collection}/{name}", root.path()));
        }
        if let Some(namespace) = namespace {
            url.query_pairs_mut().append_pair("ns", namespace);
        }
        url
    }

    async fn request(
        &self,
        method: Method,
        collection: &str,
        name: &str,
        headers: HeaderMap,
    ) -> Result<Response, Failure> {
        let url = self.url(collection, name);
        if self.kind == Kind::Peer {
            return self.transport.send(method, &url, headers, None).await;
        }
        self.exchange(method, url, headers, None).await
    }

    /// Sends a request, following redirects and challenges. `body` is called each time that the request is sent.
    pub(crate) async fn exchange(
        &self,
        method: Method,
        mut url: Url,
        headers: HeaderMap,
        body: Option<&(dyn Fn() -> Body + Sync)>,
    ) -> Result<Response, Failure> {
        let (mut redirects, mut challenges) = (0, 0);
        while redirects <= MAX_REDIRECTS {
            let sent = self.authorizations.lock().await.get(&url.origin()).cloned();
            let mut headers = headers.clone();
            headers.extend(sent.clone().map(|value| (AUTHORIZATION, value)));
            let response = self.transport.send(method.clone(), &url, headers, body.map(|body| body())).await?;
            // TLS servers respond to plain HTTP with 400.
            self.has_responded.fetch_or(response.status() != StatusCode::BAD_REQUEST, Ordering::Relaxed);
            if let Some(target) = redirect(&response) {
                url = target;
                redirects += 1;
            } else if response.status() == StatusCode::UNAUTHORIZED
                && challenges < MAX_CHALLENGES
                && let Some(challenge) = Challenge::parse(response.headers())
                && self.authenticate(challenge, &url, sent).await?
            {
                challenges += 1;
            } else {
                return Ok(response);
            }
        }
        Err(Failure::permanent("too many redirects"))
    }

    /// Replaces a rejected authorization. Returns whether there is a new one to try.
    async fn authenticate(
        &self,
        challenge: Challenge,
        url: &Url,
        rejected: Option<HeaderValue>,
    ) -> Result<bool, Failure> {
        // Held throughout, so that parallel downloads share one token request.
        let mut authorizations = self.authorizations.lock().await;
        if authorizations.get(&url.origin()) != rejected.as_ref() {
            return Ok(true);
        }
        let credential = self.endpoint.credential.as_ref().filter(|_| is_same_server(&self.endpoint.url, url));
        let (repository, actions) =
            (&self.endpoint.repository, if self.kind == Kind::Push { "pull,push" } else { "pull" });
        let scope = (!repository.is_empty()).then(|| format!("repository:{repository}:{actions}"));
        let fresh = challenge.respond(&self.transport, url, scope.as_deref(), credential).await?;
        let Some(fresh) = fresh.filter(|fresh| Some(fresh) != rejected.as_ref()) else { return Ok(false) };
        if authorizations.len() == MAX_AUTHORIZATIONS {
            authorizations.clear();
        }
        authorizations.insert(url.origin(), fresh);
        Ok(true)
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Endpoint { url, repository, .. } = &self.endpoint;
        write!(f, "{}{}/{repository}", url.origin().ascii_serialization(), url.path())
    }
}

fn manifest_headers() -> HeaderMap {
    HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(MANIFEST_TYPES))])
}

fn check_manifest_type(response: &Response) -> Result<(), Failure> {
    match response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default() {
        kind if kind.starts_with("application/vnd.docker.distribution.manifest.v1+") => {
            Err(Failure::permanent(SCHEMA_1))
        }
        kind if kind.starts_with("text/html") => {
            Err(Failure::permanent("received a web page instead of a manifest: check the registry's address and path"))
        }
        _ => Ok(()),
    }
}
