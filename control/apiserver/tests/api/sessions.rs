//! Dashboard sign-in, over TLS.

use std::sync::Arc;

use corten_apiserver::{Body, Caller, Extension, Identity, Incoming};
use corten_base::{Clock, Timestamp};
use corten_pki::Credentials;
use futures::future::{BoxFuture, FutureExt, join_all};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};

use crate::common::{Api, NoNodes, TlsServer};

const CODES: &str = "/corten/v1/dashboard";
const SESSION: &str = "/ui/session";
const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const RECORDS: &[u8] = b"/registry/dashboard/";
const HOUR: i64 = 3600;

struct Cluster {
    api: Api,
    tls: TlsServer,
    clock: Clock,
}

impl Cluster {
    async fn new() -> Self {
        let clock = Clock::virtual_from(Clock::system().now());
        let api = Api::with_clock(None, NoNodes, clock.clone()).await;
        Self { tls: api.listen().await, api, clock }
    }

    fn certificate(&self, user: &str) -> Credentials {
        self.api.pki.issue_client(user, None, self.clock.now()).expect("a certificate")
    }

    async fn code(&self, certificate: Option<&Credentials>, headers: &[(&str, &str)]) -> Result<String, u16> {
        field(&self.tls.request(certificate, ("POST", CODES), headers, "").await, "code")
    }

    async fn redeem(&self, code: &str) -> Result<String, u16> {
        field(&self.tls.request(None, ("POST", SESSION), &[], &json!({"code": code}).to_string()).await, "token")
    }

    async fn sign_in(&self, certificate: Option<&Credentials>, headers: &[(&str, &str)]) -> String {
        self.redeem(&self.code(certificate, headers).await.expect("a code")).await.expect("a session")
    }

    async fn sign_in_with_token(&self, token: &str) -> String {
        self.sign_in(None, &[("authorization", &format!("Bearer {token}"))]).await
    }

    async fn send(&self, token: &str, target: (&str, &str), body: &str) -> http::Response<Value> {
        let headers = [("authorization", &*format!("Bearer {token}")), ("content-type", "application/json")];
        self.tls.request(None, target, &headers, body).await
    }

    async fn user(&self, token: &str) -> Result<String, u16> {
        let response = self.send(token, ("POST", "/apis/authentication.k8s.io/v1/selfsubjectreviews"), "{}").await;
        let name = response.body()["status"]["userInfo"]["username"].as_str();
        name.map(str::to_owned).ok_or(response.status().as_u16())
    }

    async fn passes_review(&self, token: &str, audiences: &[&str]) -> bool {
        let review = json!({"spec": {"token": token, "audiences": audiences}});
        let (code, review) = self.api.post("/apis/authentication.k8s.io/v1/tokenreviews", &review).await;
        assert_eq!(code, 201, "{review}");
        review["status"]["authenticated"] == true
    }

    async fn allow_impersonation(&self, user: &str) {
        let rule = json!({"verbs": ["impersonate"], "apiGroups": [""], "resources": ["users"]});
        let role = json!({"metadata": {"name": user}, "rules": [rule]});
        assert_eq!(self.api.post(&format!("{RBAC}/clusterroles"), &role).await.0, 201);
        let binding = json!({"metadata": {"name": user}, "subjects": [{"kind": "User", "name": user}],
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": user}});
        assert_eq!(self.api.post(&format!("{RBAC}/clusterrolebindings"), &binding).await.0, 201);
    }

    fn records(&self) -> usize {
        self.api.store.snapshot().prefix(RECORDS).count()
    }
}

fn field(response: &http::Response<Value>, name: &str) -> Result<String, u16> {
    response.body()[name].as_str().map(str::to_owned).ok_or(response.status().as_u16())
}

#[tokio::test]
async fn a_code_starts_one_session_on_any_server_until_sign_out() {
    let cluster = Cluster::new().await;
    let code = cluster.code(Some(&cluster.certificate("ann")), &[]).await.unwrap();
    assert_eq!(cluster.user(&code).await, Err(401), "a code is not a token");
    let state = Some((cluster.api.store.clone(), Arc::clone(&cluster.api.pki)));
    let api = Api::with_clock(state, NoNodes, cluster.clock.clone()).await;
    let other = Cluster { tls: api.listen().await, api, clock: cluster.clock.clone() };
    let results = join_all([&other, &cluster, &other, &cluster].map(|server| server.redeem(&code))).await;
    let [token] = &results.into_iter().flatten().collect::<Vec<_>>()[..] else { panic!("not exactly one session") };
    for server in [&cluster, &other] {
        assert_eq!(server.user(token).await.as_deref(), Ok("ann"));
    }
    assert_eq!(cluster.send(token, ("GET", "/api/v1/nodes"), "").await.status(), 403, "RBAC applies");
    assert_eq!(cluster.redeem(token).await, Err(401), "a token is not a code");
    assert_eq!(cluster.send(token, ("POST", CODES), "").await.status(), 403, "a session cannot renew itself");
    assert!(cluster.passes_review(token, &[]).await && !cluster.passes_review(token, &["vault"]).await);
    let stored = format!("{:?}", cluster.api.store.snapshot().prefix(RECORDS).collect::<Vec<_>>());
    assert!(stored.contains("ann") && !stored.contains(token.rsplit('.').next().unwrap()), "{stored}");

    let headers = [("authorization", &*format!("Bearer {token}"))];
    let both = cluster.tls.request(Some(&cluster.api.pki.admin()), ("GET", "/api/v1/nodes"), &headers, "").await;
    assert_eq!(both.status(), 403, "the session takes precedence over a certificate");
    for token in ["other", token, token] {
        assert_eq!(other.send(token, ("DELETE", SESSION), "").await.status(), 204);
    }
    assert_eq!((cluster.user(token).await, cluster.records()), (Err(401), 0));
}

#[tokio::test]
async fn codes_and_sessions_expire_and_are_bounded() {
    let cluster = Cluster::new().await;
    let ann = cluster.certificate("ann");
    let (code, token) = (cluster.code(Some(&ann), &[]).await.unwrap(), cluster.sign_in(Some(&ann), &[]).await);
    cluster.clock.jump(301);
    assert_eq!(cluster.redeem(&code).await, Err(401));
    let bob = cluster.certificate("bob");
    for _ in 0..34 {
        cluster.code(Some(&bob), &[]).await.unwrap();
    }
    assert_eq!(cluster.records(), 32 + 1);
    cluster.clock.jump(11 * HOUR);
    assert!(cluster.user(&token).await.is_ok());
    cluster.clock.jump(HOUR);
    assert_eq!(cluster.user(&token).await, Err(401));
    cluster.code(Some(&ann), &[]).await.unwrap();
    assert_eq!(cluster.records(), 1);
}

#[tokio::test]
async fn a_full_table_does_not_lock_out_administrators() {
    let cluster = Cluster::new().await;
    let put = |number: usize| corten_store::Op::Put {
        key: format!("/registry/dashboard/{number}").into(),
        value: json!({"owner": number.to_string(), "expires": i64::MAX}).to_string().into(),
        stamp: None,
        lease: 0,
    };
    let then = (0..1024).map(put).collect();
    cluster.api.store.transact(corten_store::Txn { compare: Vec::new(), then }).await.unwrap();
    assert_eq!(cluster.code(Some(&cluster.certificate("ann")), &[]).await, Err(429));
    assert!(cluster.code(Some(&cluster.api.pki.admin()), &[]).await.is_ok());
}

#[tokio::test]
async fn a_session_ends_with_its_credential() {
    let cluster = Cluster::new().await;
    let mut sessions = Vec::new();
    for name in ["deleted", "expiring"] {
        cluster.api.post(ACCOUNTS, &json!({"metadata": {"name": name}})).await;
        let request = json!({"spec": {"expirationSeconds": 600}});
        let (_, issued) = cluster.api.post(&format!("{ACCOUNTS}/{name}/token"), &request).await;
        sessions.push(cluster.sign_in_with_token(issued["status"]["token"].as_str().unwrap()).await);
    }
    let secret = json!({"metadata": {"name": "bootstrap-token-abcdef"}, "type": "bootstrap.kubernetes.io/token",
        "stringData": {"token-id": "abcdef", "token-secret": "0123456789abcdef", "usage-bootstrap-authentication": "true"}});
    assert_eq!(cluster.api.post("/api/v1/namespaces/kube-system/secrets", &secret).await.0, 201);
    sessions.push(cluster.sign_in_with_token("abcdef.0123456789abcdef").await);
    let valid = async || join_all(sessions.iter().map(async |token| cluster.user(token).await.is_ok())).await;
    assert_eq!(valid().await, [true, true, true]);

    cluster.api.delete(&format!("{ACCOUNTS}/deleted")).await;
    assert_eq!(valid().await, [false, true, true]);
    cluster.clock.jump(601);
    assert_eq!(valid().await, [false, false, true]);
    let (path, patch) =
        ("/api/v1/namespaces/kube-system/secrets/bootstrap-token-abcdef", "application/merge-patch+json");
    let rotated = r#"{"stringData": {"token-secret": "fedcba9876543210"}}"#;
    assert_eq!(cluster.api.send(http::Method::PATCH, path, patch, rotated).await.0, 200);
    assert_eq!(valid().await, [false, false, false]);

    let ann = cluster.certificate("ann");
    let (_, pem) = x509_parser::pem::parse_x509_pem(ann.certificate.as_bytes()).unwrap();
    let end = pem.parse_x509().unwrap().validity().not_after.timestamp();
    cluster.clock.jump(end - cluster.clock.now().as_second() - HOUR);
    let body = json!({"code": cluster.code(Some(&ann), &[]).await.unwrap()}).to_string();
    let session = cluster.tls.request(None, ("POST", SESSION), &[], &body).await;
    assert_eq!(field(&session, "expires").unwrap().parse::<Timestamp>().unwrap().as_second(), end);
}

#[tokio::test]
async fn an_impersonated_session_needs_the_permission_throughout() {
    let cluster = Cluster::new().await;
    let (ann, as_bob) = (cluster.certificate("ann"), [("impersonate-user", "bob")]);
    assert_eq!(cluster.code(Some(&ann), &as_bob).await, Err(403));
    cluster.allow_impersonation("ann").await;
    cluster.allow_impersonation("bob").await;
    let token = cluster.sign_in(Some(&ann), &as_bob).await;
    assert_eq!(cluster.user(&token).await.as_deref(), Ok("bob"));
    assert!(!cluster.passes_review(&token, &[]).await);
    let chained = [("authorization", &*format!("Bearer {token}")), ("impersonate-user", "cat")];
    assert_eq!(cluster.tls.request(None, ("GET", "/api"), &chained, "").await.status(), 403);
    cluster.api.delete(&format!("{RBAC}/clusterrolebindings/ann")).await;
    assert_eq!(cluster.user(&token).await, Err(401));
}

#[tokio::test]
async fn invalid_requests_are_refused_and_keep_the_code() {
    let cluster = Cluster::new().await;
    assert_eq!(cluster.code(None, &[]).await, Err(403));
    for (user, expected) in [(Identity::admin(), 200), (Identity::new("ann", &[]), 403)] {
        let request = http::Request::post(CODES).body(Full::default()).unwrap();
        assert_eq!(cluster.api.raw(user, request).await.status(), expected, "in process");
    }
    let code = cluster.code(Some(&cluster.certificate("ann")), &[]).await.unwrap();
    let (valid, large) = (json!({"code": code}).to_string(), json!({"code": "x".repeat(9000)}).to_string());
    for (target, headers, body, expected) in [
        (("POST", SESSION), &[("sec-fetch-site", "same-site")][..], &*valid, 403),
        (("POST", SESSION), &[("origin", "https://server:30080")], &valid, 403),
        (("POST", "/ui/session?x=1"), &[], &valid, 400),
        (("PUT", SESSION), &[], &valid, 405),
        (("POST", SESSION), &[], "{}", 400),
        (("POST", SESSION), &[], &large, 400),
        (("POST", SESSION), &[], r#"{"code": ""}"#, 401),
        (("POST", SESSION), &[("origin", "https://server:6443")], &valid, 200),
    ] {
        assert_eq!(cluster.tls.request(None, target, headers, body).await.status(), expected, "{target:?} {headers:?}");
    }
}

#[tokio::test]
async fn users_learn_only_their_own_namespaces() {
    let cluster = Cluster::new().await;
    let rule = json!({"verbs": ["list"], "apiGroups": [""], "resources": ["pods"]});
    let role = json!({"metadata": {"name": "pods"}, "rules": [rule]});
    assert_eq!(cluster.api.post(&format!("{RBAC}/clusterroles"), &role).await.0, 201);
    for (namespace, user) in [("staging", "ann"), ("blog", "bob"), ("shop", "ann")] {
        assert_eq!(cluster.api.post("/api/v1/namespaces", &json!({"metadata": {"name": namespace}})).await.0, 201);
        let binding = json!({"metadata": {"name": user}, "subjects": [{"kind": "User", "name": user}],
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "pods"}});
        assert_eq!(cluster.api.post(&format!("{RBAC}/namespaces/{namespace}/rolebindings"), &binding).await.0, 201);
    }
    for (certificate, expected) in [
        (cluster.certificate("ann"), json!({"all": false, "items": ["shop", "staging"]})),
        (cluster.certificate("nobody"), json!({"all": false, "items": []})),
        (cluster.api.pki.admin(), json!({"all": true, "items": []})),
    ] {
        let response = cluster.tls.request(Some(&certificate), ("GET", "/corten/v1/namespaces"), &[], "").await;
        assert_eq!(response.body(), &expected);
    }
}

/// Responds with the caller's name and token.
struct Echo;

impl Extension for Echo {
    fn handle(&self, caller: Option<Caller>, _: http::Request<Incoming>) -> BoxFuture<'_, http::Response<Body>> {
        let body = json!(caller.as_ref().map(|caller| (caller.name(), caller.token())));
        std::future::ready(http::Response::new(Full::from(body.to_string()).boxed_unsync())).boxed()
    }
}

#[tokio::test]
async fn an_extension_gets_only_a_token_that_is_its_callers() {
    let cluster = Cluster::new().await;
    cluster.api.server.add_extension("/echo", Arc::new(Echo));
    cluster.allow_impersonation("ann").await;
    let ann = cluster.certificate("ann");
    let session = cluster.sign_in(Some(&ann), &[]).await;
    let bearer = ("authorization", &*format!("Bearer {session}"));
    for (certificate, headers, expected) in [
        (None, &[bearer][..], json!(["ann", session])),
        (None, &[bearer, ("impersonate-user", "bob")], json!(["bob", null])),
        (Some(&ann), &[("authorization", "Bearer other")], json!(["ann", null])),
    ] {
        let response = cluster.tls.request(certificate, ("GET", "/echo"), headers, "").await;
        assert_eq!(response.body(), &expected, "{headers:?}");
    }
}
