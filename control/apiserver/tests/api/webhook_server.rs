//! An HTTPS admission webhook on loopback, and helpers to register it.

use std::convert::Infallible;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use corten_apiserver::Identity;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::common::Api;

pub(crate) const REGISTRATION: &str = "/apis/admissionregistration.k8s.io/v1";
pub(crate) const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub(crate) const PODS: &str = "/api/v1/namespaces/default/pods";
pub(crate) const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
pub(crate) const MERGE: &str = "application/merge-patch+json";

/// Given the path and the `request` of a review, returns fields of the `response`, or a string for the whole body.
type Handler = dyn Fn(String, Value) -> BoxFuture<'static, Value> + Send + Sync;

pub(crate) struct WebhookServer {
    port: u16,
    ca_bundle: String,
    /// The path and the AdmissionReview of each call.
    calls: Arc<Mutex<Vec<(String, Value)>>>,
    _stop: DropGuard,
}

impl WebhookServer {
    pub(crate) async fn start(api: &Api, handler: impl Fn(&str, &Value) -> Value + Send + Sync + 'static) -> Self {
        Self::start_async(api, move |path, request| std::future::ready(handler(&path, &request))).await
    }

    pub(crate) async fn start_async<F: Future<Output = Value> + Send + 'static>(
        api: &Api,
        handler: impl Fn(String, Value) -> F + Send + Sync + 'static,
    ) -> Self {
        let handler: Arc<Handler> = Arc::new(move |path, request| handler(path, request).boxed());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let acceptor = tokio_rustls::TlsAcceptor::from(api.pki.apiserver_tls().expect("TLS"));
        let (calls, stop) = (Arc::<Mutex<Vec<_>>>::default(), CancellationToken::new());
        let recorded = Arc::clone(&calls);
        let service =
            hyper::service::service_fn(move |request| respond(Arc::clone(&handler), Arc::clone(&recorded), request));
        tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
            let mut connections = tokio::task::JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let (acceptor, service) = (acceptor.clone(), service.clone());
                connections.spawn(async move {
                    stream.set_nodelay(true).expect("a TCP socket");
                    let Ok(stream) = acceptor.accept(stream).await else { return };
                    let _ = Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await;
                });
            }
        }));
        Self { port, ca_bundle: STANDARD.encode(api.pki.ca_pem()), calls, _stop: stop.drop_guard() }
    }

    /// Returns a webhook named `PATH.example.com` for all operations on `resources`, with `fields` merged in.
    pub(crate) fn webhook(&self, path: &str, resources: &[&str], fields: Value) -> Value {
        let mut webhook = json!({
            "name": format!("{path}.example.com"), "sideEffects": "None", "admissionReviewVersions": ["v1"],
            "clientConfig": {"url": format!("https://127.0.0.1:{}/{path}", self.port), "caBundle": self.ca_bundle},
            "rules": [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": resources}],
        });
        corten_api::patch::merge_patch(&mut webhook, &fields);
        webhook
    }

    /// Returns the AdmissionReviews that were received since the last call.
    pub(crate) fn reviews(&self) -> Vec<Value> {
        std::mem::take(&mut *self.calls.lock()).into_iter().map(|(_, review)| review).collect()
    }

    /// Returns the paths that were called since the last call.
    pub(crate) fn paths(&self) -> Vec<String> {
        std::mem::take(&mut *self.calls.lock()).into_iter().map(|(path, _)| path).collect()
    }
}

async fn respond(
    handler: Arc<Handler>,
    calls: Arc<Mutex<Vec<(String, Value)>>>,
    request: Request<hyper::body::Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let path = request.uri().path().trim_start_matches('/').to_owned();
    let body = request.into_body().collect().await.expect("a body").to_bytes();
    let review: Value = serde_json::from_slice(&body).expect("JSON");
    calls.lock().push((path.clone(), review.clone()));
    let body = match handler(path, review["request"].clone()).await {
        Value::String(body) => body,
        fields => {
            let mut response = json!({"uid": review["request"]["uid"], "allowed": true});
            corten_api::patch::merge_patch(&mut response, &fields);
            json!({"apiVersion": review["apiVersion"], "kind": "AdmissionReview", "response": response}).to_string()
        }
    };
    Ok(Response::builder().header("content-type", "application/json").body(Full::from(body)).expect("a response"))
}

pub(crate) fn allow() -> Value {
    json!({})
}

pub(crate) fn deny(message: &str) -> Value {
    json!({"allowed": false, "status": {"message": message}})
}

/// A response with a patch that adds one value.
pub(crate) fn add(path: &str, value: Value) -> Value {
    with_patch(&json!([{"op": "add", "path": path, "value": value}]))
}

pub(crate) fn with_patch(patch: &Value) -> Value {
    json!({"patchType": "JSONPatch", "patch": STANDARD.encode(patch.to_string())})
}

/// Creates a configuration named `test`, replacing an earlier one. `phase` is `mutating` or `validating`.
pub(crate) async fn register(api: &Api, phase: &str, webhooks: &[Value]) {
    let path = format!("{REGISTRATION}/{phase}webhookconfigurations");
    api.delete(&format!("{path}/test")).await;
    create(api, &path, json!({"metadata": {"name": "test"}, "webhooks": webhooks})).await;
}

/// Creates an object and returns it.
pub(crate) async fn create(api: &Api, path: &str, object: Value) -> Value {
    let (code, created) = api.post(path, &object).await;
    assert_eq!(code, 201, "{created}");
    created
}

pub(crate) async fn patch(api: &Api, path: &str, patch: Value) -> (u16, Value) {
    api.send(Method::PATCH, path, MERGE, patch.to_string()).await
}

/// Posts as a user. Returns the code, the body and the warnings.
pub(crate) async fn post_as(api: &Api, user: Identity, path: &str, object: &Value) -> (u16, Value, Vec<String>) {
    let response = api.raw(user, Request::post(path).body(Full::from(object.to_string())).expect("a request")).await;
    let warnings = response.headers().get_all("warning").iter().map(|text| text.to_str().expect("text").to_owned());
    let (code, warnings) = (response.status().as_u16(), warnings.collect());
    let body = response.into_body().collect().await.expect("a body").to_bytes();
    (code, serde_json::from_slice(&body).expect("JSON"), warnings)
}

/// Allows a user everything on some resources.
pub(crate) async fn grant(api: &Api, user: &str, resources: &[&str]) {
    const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
    let metadata = json!({"name": format!("{user}-{}", resources[0])});
    let rules = json!([{"apiGroups": ["*"], "resources": resources, "verbs": ["*"]}]);
    create(api, &format!("{RBAC}/clusterroles"), json!({"metadata": metadata, "rules": rules})).await;
    let role = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": metadata["name"]});
    let binding = json!({"metadata": metadata, "roleRef": role, "subjects": [{"kind": "User", "name": user}]});
    create(api, &format!("{RBAC}/clusterrolebindings"), binding).await;
}

/// Asserts that a request failed with a code, and with a message that contains `part`.
#[track_caller]
pub(crate) fn assert_fails((code, status): (u16, Value), expected: u16, part: &str) {
    let message = status["message"].as_str().unwrap_or_default();
    assert!(code == expected && message.contains(part), "expected {expected} with {part:?}, got {code}: {status}");
}

/// A server on which pods can be created.
pub(crate) async fn api() -> Api {
    let api = Api::new().await;
    create(&api, "/api/v1/namespaces/default/serviceaccounts", json!({"metadata": {"name": "default"}})).await;
    api
}

pub(crate) fn config_map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"start": "yes"}})
}

pub(crate) fn pod(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "app", "image": "app"}]}})
}

pub(crate) fn deployment(name: &str, replicas: u32) -> Value {
    let template = json!({"metadata": {"labels": {"app": name}}, "spec": pod(name)["spec"]});
    let spec = json!({"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": template});
    json!({"metadata": {"name": name}, "spec": spec})
}

pub(crate) const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// The definition of `widgets.example.com` in versions v1 and v2, whose `data` has the strings `start` and `first`.
pub(crate) fn widget_definition(storage: &str) -> Value {
    let data = json!({"type": "object", "properties": {"start": {"type": "string"}, "first": {"type": "string"}}});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"data": data}}});
    let versions =
        ["v1", "v2"].map(|name| json!({"name": name, "served": true, "storage": name == storage, "schema": schema}));
    let names = json!({"plural": "widgets", "kind": "Widget"});
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": names, "versions": versions});
    json!({"metadata": {"name": "widgets.example.com"}, "spec": spec})
}

/// Defines widgets, and returns their path in v1 once they are served.
pub(crate) async fn define_widgets(api: &Api) -> &'static str {
    const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";
    create(api, DEFINITIONS, widget_definition("v1")).await;
    eventually(async || api.get(WIDGETS).await.0 == 200).await;
    WIDGETS
}

pub(crate) fn widget(name: &str) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "data": {"start": "yes"}})
}

/// Waits for the work of a background task.
pub(crate) async fn eventually(mut condition: impl AsyncFnMut() -> bool) {
    for _ in 0..2000 {
        if condition().await {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    panic!("timed out waiting for the condition");
}
