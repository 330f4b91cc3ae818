//! Webhook authentication and authorization for the kubelet API, with cached TokenReview and SubjectAccessReview
//! results.
//!
//! Clients present a certificate or a bearer token; anonymous requests are rejected. Each path maps to a subresource of
//! the node. Behaviour: pkg/kubelet/server/auth.go and the kubelet's webhook defaults of Kubernetes v1.36.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use corten_api::api::authentication::v1::{TokenReview, TokenReviewSpec};
use corten_api::api::authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec};
use corten_base::{Clock, Timestamp, chain};
use corten_client::{Api, Client};
use corten_revocation::certificate::Holder;
use corten_revocation::{Connection, Generation, REQUESTER_KEY, Revocations, Version, node_user};
use http::header::AUTHORIZATION;
use http::{Method, Request, StatusCode};
use kube::api::PostParams;
use parking_lot::Mutex;
use rustls_pki_types::CertificateDer;
use sha2::{Digest, Sha256};

use crate::serve::{HttpResponse, text};

/// Cache TTLs for authentication results, allowed requests and denied requests.
const AUTHENTICATION_TTL: Duration = Duration::from_secs(120);
const AUTHORIZED_TTL: Duration = Duration::from_secs(300);
const UNAUTHORIZED_TTL: Duration = Duration::from_secs(30);
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum number of entries per cache.
const MAX_CACHE_ENTRIES: usize = 1000;

/// An authenticated user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct User {
    name: String,
    uid: String,
    groups: Vec<String>,
    extra: BTreeMap<String, Vec<String>>,
    /// The generation of its certificate.
    generation: Option<Generation>,
}

impl User {
    /// Extracts the user from a verified client certificate: the common name, with the organizations as groups.
    pub(crate) fn from_certificates(certificates: Option<&[CertificateDer<'_>]>) -> Option<Self> {
        let Holder { name, mut groups, generation } = Holder::from_der(certificates?.first()?)?;
        groups.push("system:authenticated".to_owned());
        Some(Self { name, groups, generation, ..Self::default() })
    }

    /// Returns the node's name if this is a node's identity.
    pub(crate) fn node_name(&self) -> Option<&str> {
        self.name.strip_prefix("system:node:").filter(|_| self.groups.iter().any(|group| group == "system:nodes"))
    }
}

/// Authenticates and authorizes requests through the API server.
pub(crate) struct WebhookAuth {
    client: Client,
    node: String,
    clock: Clock,
    pub(super) revocations: Arc<Revocations>,
    /// A change to the revocation list invalidates all entries.
    users: TtlCache<([u8; 32], Version), Option<User>>,
    decisions: TtlCache<(User, &'static str, &'static str), bool>,
}

impl WebhookAuth {
    pub(crate) fn new(client: Client, node: String, clock: Clock, revocations: Arc<Revocations>) -> Self {
        Self { client, node, clock, revocations, users: TtlCache::default(), decisions: TtlCache::default() }
    }

    /// Whether the user of a certificate is not revoked. The connection ends once it is.
    pub(crate) fn admit(&self, connection: &Connection, user: &User) -> bool {
        self.revocations.admit(connection, &user.name, user.generation)
    }

    /// Responds once a revocation is in effect. The body is the error with which saving it failed, if any.
    pub(crate) async fn confirm(&self, generation: &str) -> HttpResponse {
        let Ok(generation) = generation.to_owned().try_into() else {
            return text(StatusCode::BAD_REQUEST, "invalid generation");
        };
        match tokio::time::timeout(CONFIRMATION_TIMEOUT, self.revocations.confirm(generation)).await {
            Ok(error) => text(StatusCode::OK, error.unwrap_or_default()),
            Err(_) => text(StatusCode::GATEWAY_TIMEOUT, "the node has not received the revocation"),
        }
    }

    /// Authenticates and authorizes a request; the error is the response to send. `certificate_user` comes from the
    /// connection's client certificate.
    pub(crate) async fn check<B>(
        &self,
        connection: &Connection,
        certificate_user: Option<&User>,
        request: &Request<B>,
    ) -> Result<(), Box<HttpResponse>> {
        let refuse = |code, why: String| Box::new(text(code, why));
        let version = self.revocations.version();
        let user = match certificate_user {
            Some(user) => Some(user.clone()),
            None => match bearer_token(request) {
                None => None,
                Some(token) => self.authenticate(token, version).await.map_err(|error| {
                    tracing::warn!(error = chain(&error), "TokenReview failed");
                    refuse(StatusCode::INTERNAL_SERVER_ERROR, "token review failed".to_owned())
                })?,
            },
        };
        let user = user.ok_or_else(|| refuse(StatusCode::UNAUTHORIZED, "Unauthorized".to_owned()))?;
        // A service account token ends with its requester, and with the node of its pod.
        let requesters = user.extra.get(REQUESTER_KEY).into_iter().flatten().cloned();
        let nodes = user.extra.get("authentication.kubernetes.io/node-name").into_iter().flatten();
        for name in nodes.map(|node| node_user(node)).chain(requesters).chain([user.name.clone()]) {
            self.revocations.bind(connection, &name, version);
        }
        let verb = verb(request.method());
        let candidates = subresources(request.uri().path());
        for subresource in candidates {
            match self.authorize(&user, verb, subresource).await {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(error = chain(&error), "SubjectAccessReview failed");
                    let why = format!("Authorization error (user={}, verb={verb}, resource=nodes)", user.name);
                    return Err(refuse(StatusCode::INTERNAL_SERVER_ERROR, why));
                }
            }
        }
        let why = format!(
            "Forbidden (user={}, verb={verb}, resource=nodes, subresource(s)=[{}])",
            user.name,
            candidates.join(" ")
        );
        Err(refuse(StatusCode::FORBIDDEN, why))
    }

    async fn authenticate(&self, token: &str, version: Version) -> Result<Option<User>, kube::Error> {
        let key = (Sha256::digest(token).into(), version);
        let now = self.clock.now();
        if let Some(cached) = self.users.get(&key, now) {
            return Ok(cached);
        }
        let spec = TokenReviewSpec { token: token.to_owned(), ..TokenReviewSpec::default() };
        let review = TokenReview { spec, ..TokenReview::default() };
        let review = Api::all(self.client.clone()).create(&PostParams::default(), &review).await?;
        let status = review.status.filter(|status| status.authenticated == Some(true));
        let user = status.and_then(|status| status.user).map(|user| User {
            name: user.username.unwrap_or_default(),
            uid: user.uid.unwrap_or_default(),
            groups: user.groups.unwrap_or_default(),
            extra: user.extra.unwrap_or_default(),
            generation: None,
        });
        self.users.insert(key, user.clone(), now, AUTHENTICATION_TTL);
        Ok(user)
    }

    async fn authorize(&self, user: &User, verb: &'static str, subresource: &'static str) -> Result<bool, kube::Error> {
        let (key, now) = ((user.clone(), verb, subresource), self.clock.now());
        if let Some(cached) = self.decisions.get(&key, now) {
            return Ok(cached);
        }
        let attributes = ResourceAttributes {
            verb: Some(verb.to_owned()),
            version: Some("v1".to_owned()),
            resource: Some("nodes".to_owned()),
            subresource: Some(subresource.to_owned()),
            name: Some(self.node.clone()),
            ..ResourceAttributes::default()
        };
        let User { name, uid, groups, extra, .. } = user.clone();
        let spec = SubjectAccessReviewSpec {
            user: Some(name),
            uid: Some(uid).filter(|uid| !uid.is_empty()),
            groups: Some(groups),
            extra: Some(extra).filter(|extra| !extra.is_empty()),
            resource_attributes: Some(attributes),
            ..SubjectAccessReviewSpec::default()
        };
        let review = SubjectAccessReview { spec, ..SubjectAccessReview::default() };
        let review = Api::all(self.client.clone()).create(&PostParams::default(), &review).await?;
        let allowed = review.status.is_some_and(|status| status.allowed);
        self.decisions.insert(key, allowed, now, if allowed { AUTHORIZED_TTL } else { UNAUTHORIZED_TTL });
        Ok(allowed)
    }
}

fn bearer_token<B>(request: &Request<B>) -> Option<&str> {
    let (scheme, token) = request.headers().get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    (scheme.eq_ignore_ascii_case("bearer") && !token.trim().is_empty()).then(|| token.trim())
}

fn verb(method: &Method) -> &'static str {
    match *method {
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        _ => "get",
    }
}

/// Returns the node subresources that a path maps to. Permission for any one of them is sufficient.
fn subresources(path: &str) -> &'static [&'static str] {
    match path.trim_start_matches('/').split('/').next().unwrap_or_default() {
        "stats" => &["stats"],
        "metrics" => &["metrics"],
        "logs" => &["log"],
        "healthz" => &["healthz", "proxy"],
        "configz" => &["configz", "proxy"],
        "pods" | "runningpods" => &["pods", "proxy"],
        "corten" if path == corten_api::well_known::TRANSFER_PATH => &["transfer"],
        _ => &["proxy"],
    }
}

/// Bounded cache whose entries expire.
struct TtlCache<K, V>(Mutex<HashMap<K, (V, Timestamp)>>);

impl<K, V> Default for TtlCache<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash, V: Clone> TtlCache<K, V> {
    fn get(&self, key: &K, now: Timestamp) -> Option<V> {
        let entries = self.0.lock();
        entries.get(key).filter(|(_, until)| *until > now).map(|(value, _)| value.clone())
    }

    fn insert(&self, key: K, value: V, now: Timestamp, ttl: Duration) {
        let mut entries = self.0.lock();
        if entries.len() >= MAX_CACHE_ENTRIES {
            entries.retain(|_, (_, until)| *until > now);
        }
        if entries.len() >= MAX_CACHE_ENTRIES {
            entries.clear();
        }
        entries.insert(key, (value, now + ttl));
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use bytes::Bytes;
    use http::Response;
    use http_body_util::{BodyExt, Full};
    use serde_json::{Value, json};

    use super::*;

    /// Mocks an API server on which the token `good` belongs to a user who may read `stats`.
    fn mock_auth() -> (WebhookAuth, Arc<AtomicUsize>) {
        let reviews = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&reviews);
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            count.fetch_add(1, Ordering::Relaxed);
            async move {
                let path = request.uri().path().to_owned();
                let body = request.into_body().collect().await.map(http_body_util::Collected::to_bytes);
                let mut review: Value = serde_json::from_slice(&body.unwrap_or_default()).expect("JSON");
                review["status"] = if path.ends_with("tokenreviews") {
                    let known = review["spec"]["token"] == "good";
                    json!({"authenticated": known, "user": {"username": "reader", "groups": ["g"]}})
                } else {
                    let (spec, attributes) = (&review["spec"], &review["spec"]["resourceAttributes"]);
                    let allowed =
                        spec["user"] == "reader" && spec["groups"] == json!(["g"]) && attributes["name"] == "n1";
                    json!({"allowed": allowed && attributes["verb"] == "get" && attributes["subresource"] == "stats"})
                };
                Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(review.to_string()))))
            }
        });
        (WebhookAuth::new(Client::new(service, "default"), "n1".to_owned(), Clock::system(), Arc::default()), reviews)
    }

    async fn status_code(auth: &WebhookAuth, path: &str, token: &str) -> u16 {
        let request = Request::get(path).header(AUTHORIZATION, token).body(()).expect("a request");
        auth.check(&Connection::default(), None, &request)
            .await
            .map_or_else(|response| response.status().as_u16(), |()| 200)
    }

    #[tokio::test]
    async fn bearer_tokens_are_authenticated_and_authorized_by_the_api_server() {
        let (auth, reviews) = mock_auth();
        assert_eq!(status_code(&auth, "/stats/summary", "Bearer good").await, 200);
        assert_eq!(status_code(&auth, "/metrics", "Bearer good").await, 403);
        assert_eq!(status_code(&auth, "/containerLogs/a/b/c", "bearer good").await, 403);
        for token in ["", "Bearer ", "Bearer bad", "Basic good"] {
            assert_eq!(status_code(&auth, "/stats/summary", token).await, 401, "{token:?}");
        }
        let before = reviews.load(Ordering::Relaxed);
        assert_eq!(status_code(&auth, "/stats/summary", "Bearer good").await, 200);
        assert_eq!(reviews.load(Ordering::Relaxed), before, "the result is cached");
    }

    #[test]
    fn paths_map_to_subresources() {
        assert_eq!(subresources("/stats/summary"), ["stats"]);
        assert_eq!(subresources("/metrics/cadvisor"), ["metrics"]);
        assert_eq!(subresources("/pods"), ["pods", "proxy"]);
        assert_eq!(subresources("/exec/a/b/c"), ["proxy"]);
    }
}
