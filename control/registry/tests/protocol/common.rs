//! A registry without a transport, and its users.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_admin_api::repositories::Pruned;
use corten_base::Random;
use corten_registry::{Incoming, Limits, Prune, Registry, User, Verb, Workloads};
use futures::{Stream, StreamExt};
use http::HeaderMap;
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio_util::sync::{CancellationToken, DropGuard};

pub(crate) const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
pub(crate) const INDEX: &str = "application/vnd.oci.image.index.v1+json";
pub(crate) const CONFIG: &str = "application/vnd.oci.image.config.v1+json";

/// `admin` may do anything, `NAMESPACE` anything in that namespace, and `NAMESPACE-viewer` may read it.
struct TestUser(&'static str);

impl User for TestUser {
    fn name(&self) -> &str {
        self.0
    }

    fn tenant(&self) -> &str {
        self.0.trim_end_matches("-viewer")
    }

    fn authorize(&self, verb: Verb, repository: &str) -> Result<(), String> {
        let namespace = repository.split('/').next();
        let is_viewer = self.0.strip_suffix("-viewer") == namespace && matches!(verb, Verb::Pull | Verb::List);
        (self.0 == "admin" || Some(self.0) == namespace || is_viewer).then_some(()).ok_or(format!("no {verb:?}"))
    }

    fn is_server(&self) -> bool {
        self.0 == "admin"
    }
}

/// The digests that workloads name; `None` while the cluster is unavailable.
pub(crate) struct Named(pub(crate) Mutex<Option<BTreeSet<String>>>);

impl Workloads for Named {
    fn named(&self, digests: &BTreeSet<String>) -> std::io::Result<BTreeSet<String>> {
        self.0.lock().as_ref().map(|named| named & digests).ok_or_else(|| std::io::Error::other("no quorum"))
    }
}

pub(crate) struct Fixture {
    pub(crate) named: Arc<Named>,
    registry: Registry,
    _stop: DropGuard,
    dir: tempfile::TempDir,
}

impl Fixture {
    pub(crate) fn new(limits: Limits) -> Self {
        Self::in_dir(tempfile::tempdir().expect("a directory"), limits)
    }

    fn in_dir(dir: tempfile::TempDir, limits: Limits) -> Self {
        let stop = CancellationToken::new();
        let named = Arc::new(Named(Mutex::new(Some(BTreeSet::new()))));
        let registry =
            Registry::start(dir.path().to_owned(), limits, named.clone(), None, Random::system(), stop.clone());
        Self { named, registry, _stop: stop.drop_guard(), dir }
    }

    pub(crate) fn restart(self, limits: Limits) -> Self {
        Self::in_dir(self.dir, limits)
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Starts a request of `admin`. A relative path is below `/v2/`.
    pub(crate) fn call(&self, method: &str, path: &str) -> Call<'_> {
        let uri = if path.starts_with('/') { path.to_owned() } else { format!("/v2/{path}") };
        let head = http::Request::builder().method(method).uri(uri);
        Call { registry: &self.registry, user: Some("admin"), head, body: Incoming::default() }
    }

    /// Starts an upload and returns its location.
    pub(crate) async fn upload(&self, repository: &str) -> String {
        self.call("POST", &format!("{repository}/blobs/uploads/")).expect(202).await.header("location")
    }

    /// Pushes a blob and returns its descriptor.
    pub(crate) async fn push_blob(&self, repository: &str, content: &str) -> Value {
        let path = format!("{repository}/blobs/uploads/?digest={}", digest(content));
        self.call("POST", &path).body(content).expect(201).await;
        json!({"mediaType": CONFIG, "digest": digest(content), "size": content.len()})
    }

    /// Pushes a manifest, by digest if it has no tag. Returns the digest.
    pub(crate) async fn push(&self, repository: &str, tag: Option<&str>, document: &Value) -> String {
        let digest = digest(&document.to_string());
        let path = format!("{repository}/manifests/{}", tag.unwrap_or(&digest));
        self.call("PUT", &path).body(&document.to_string()).expect(201).await;
        digest
    }

    /// Pushes a config and a layer, and returns their manifest.
    pub(crate) async fn image(&self, repository: &str, config: &str, layer: &str) -> Value {
        let (config, layer) = (self.push_blob(repository, config).await, self.push_blob(repository, layer).await);
        json!({"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": [layer]})
    }

    pub(crate) async fn prune(&self, user: &'static str, request: Prune) -> Vec<Pruned> {
        self.registry.prune(&TestUser(user), &request).await.expect("pruned")
    }

    pub(crate) fn stores(&self, content: &str) -> bool {
        self.dir().join("blobs").join(digest(content).replace(':', "/")).exists()
    }

    /// Returns the files below a directory of the store.
    pub(crate) fn files(&self, dir: &str) -> Vec<PathBuf> {
        fn walk(path: PathBuf) -> Vec<PathBuf> {
            match std::fs::read_dir(&path) {
                Ok(entries) => entries.flatten().flat_map(|entry| walk(entry.path())).collect(),
                Err(_) => Vec::from_iter(path.exists().then_some(path)),
            }
        }
        walk(self.dir().join(dir))
    }
}

pub(crate) struct Call<'a> {
    registry: &'a Registry,
    user: Option<&'static str>,
    head: http::request::Builder,
    body: Incoming,
}

impl Call<'_> {
    pub(crate) fn user(self, user: impl Into<Option<&'static str>>) -> Self {
        Self { user: user.into(), ..self }
    }

    pub(crate) fn header(self, name: &str, value: &str) -> Self {
        Self { head: self.head.header(name, value), ..self }
    }

    pub(crate) fn body(self, content: &str) -> Self {
        let body = Full::new(Bytes::from(content.to_owned())).map_err(Into::into).boxed_unsync();
        Self { body, ..self }.header("content-length", &content.len().to_string())
    }

    /// Sends a body of unknown length. An `Err` breaks the connection.
    pub(crate) fn stream(self, chunks: impl Stream<Item = Result<String, &'static str>> + Send + 'static) -> Self {
        let frames = chunks.map(|chunk| chunk.map(|chunk| Frame::data(Bytes::from(chunk))).map_err(Into::into));
        Self { body: StreamBody::new(frames).boxed_unsync(), ..self }
    }

    pub(crate) async fn send(self) -> http::Response<corten_registry::Body> {
        let user = self.user.map(|name| Box::new(TestUser(name)) as Box<dyn User>);
        self.registry.handle(user, self.head.body(self.body).expect("a request")).await
    }

    pub(crate) async fn expect(self, status: u16) -> Reply {
        let request = format!("{:?} {:?} as {:?}", self.head.method_ref(), self.head.uri_ref(), self.user);
        let (head, body) = self.send().await.into_parts();
        let body = String::from_utf8(body.collect().await.expect("a body").to_bytes().to_vec()).expect("text");
        assert_eq!(head.status, status, "{request}: {body:.300}");
        Reply { headers: head.headers, body }
    }

    pub(crate) async fn fails(self, status: u16, code: &str) -> Reply {
        let reply = self.expect(status).await;
        assert_eq!(reply.json()["errors"][0]["code"], code, "{}", reply.body);
        reply
    }
}

pub(crate) struct Reply {
    headers: HeaderMap,
    pub(crate) body: String,
}

impl Reply {
    /// Returns a header; empty if it is missing.
    pub(crate) fn header(&self, name: &str) -> String {
        self.headers.get(name).map(|value| value.to_str().expect("text").to_owned()).unwrap_or_default()
    }

    pub(crate) fn all_headers(&self, name: &str) -> Vec<&str> {
        self.headers.get_all(name).iter().map(|value| value.to_str().expect("text")).collect()
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).expect("JSON")
    }

    /// Returns the URL of the next page.
    pub(crate) fn next(&self) -> Option<String> {
        Some(self.header("link").strip_prefix('<')?.strip_suffix(">; rel=\"next\"")?.to_owned())
    }
}

pub(crate) fn digest(content: &str) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(content)))
}

pub(crate) fn index(children: &[&str]) -> Value {
    let entries: Vec<_> = children.iter().map(|digest| json!({"mediaType": MANIFEST, "digest": digest})).collect();
    json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": entries})
}

pub(crate) async fn eventually(what: &str, condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.expect(what);
}
