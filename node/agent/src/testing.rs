//! Shared test helpers: pods from JSON and a minimal fake API server.

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_api::api::core::v1::Pod;
use futures::StreamExt;
use http::{Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::broadcast;

/// A pod from JSON.
pub(crate) fn pod(value: Value) -> Pod {
    serde_json::from_value(value).expect("a pod")
}

type Body = UnsyncBoxBody<Bytes, Infallible>;

/// Fake API server: serves get, list, watch and token requests for objects that a test inserts.
#[derive(Clone, Default)]
pub(crate) struct FakeApi(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    version: u64,
    /// By `resource/namespace/name`.
    objects: BTreeMap<String, Value>,
    /// By resource.
    watchers: HashMap<String, broadcast::Sender<(String, Value)>>,
    tokens: u64,
    token_seconds: Option<i64>,
    posted: Vec<Value>,
}

impl FakeApi {
    fn state(&self) -> parking_lot::MutexGuard<'_, State> {
        self.0.lock()
    }

    pub(crate) fn put(&self, resource: &str, namespace: &str, name: &str, mut object: Value) {
        let mut state = self.state();
        state.version += 1;
        object["metadata"]["name"] = name.into();
        object["metadata"]["namespace"] = namespace.into();
        object["metadata"]["uid"] = format!("uid-{name}").into();
        object["metadata"]["resourceVersion"] = state.version.to_string().into();
        let old = state.objects.insert(format!("{resource}/{namespace}/{name}"), object.clone());
        let kind = if old.is_some() { "MODIFIED" } else { "ADDED" };
        state.notify(resource, kind, object);
    }

    pub(crate) fn delete(&self, resource: &str, namespace: &str, name: &str) {
        let mut state = self.state();
        if let Some(object) = state.objects.remove(&format!("{resource}/{namespace}/{name}")) {
            state.notify(resource, "DELETED", object);
        }
    }

    /// How many watches of a resource are open.
    pub(crate) fn watches(&self, resource: &str) -> usize {
        self.state().watchers.get(resource).map_or(0, broadcast::Sender::receiver_count)
    }

    /// Waits until no watch of a resource is open.
    pub(crate) async fn no_watches(&self, resource: &str) {
        while self.watches(resource) > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Sets the lifetime of tokens issued from now on, overriding the requested one.
    pub(crate) fn set_token_seconds(&self, seconds: i64) {
        self.state().token_seconds = Some(seconds);
    }

    /// Number of tokens issued so far.
    pub(crate) fn tokens(&self) -> u64 {
        self.state().tokens
    }

    /// Bodies posted so far, excluding token requests.
    pub(crate) fn posted(&self) -> Vec<Value> {
        self.state().posted.clone()
    }

    pub(crate) fn client(&self) -> kube::Client {
        let api = self.clone();
        let service = tower::service_fn(move |request: Request<kube::client::Body>| {
            let api = api.clone();
            async move {
                let (parts, body) = request.into_parts();
                let body = body.collect().await.map(http_body_util::Collected::to_bytes).unwrap_or_default();
                Ok::<_, Infallible>(api.handle(&parts, &body))
            }
        });
        kube::Client::new(service, "default")
    }

    fn handle(&self, parts: &http::request::Parts, body: &[u8]) -> Response<Body> {
        let path: Vec<&str> = parts.uri.path().trim_start_matches("/api/v1/").split('/').collect();
        let query = parts.uri.query().unwrap_or_default();
        let mut state = self.state();
        if parts.method == http::Method::POST {
            let posted: Value = serde_json::from_slice(body).unwrap_or_default();
            return state.post(&path, posted);
        }
        match path[..] {
            ["namespaces", namespace, resource, name] => {
                match state.objects.get(&format!("{resource}/{namespace}/{name}")) {
                    Some(object) => json_response(StatusCode::OK, object),
                    None => not_found(resource, name),
                }
            }
            ["namespaces", namespace, resource] if query.contains("watch=true") => {
                let name = query.split("metadata.name%3D").nth(1).and_then(|rest| rest.split('&').next());
                state.watch(resource, Some(namespace), name)
            }
            [resource] if query.contains("watch=true") => state.watch(resource, None, None),
            [resource] => {
                let prefix = format!("{resource}/");
                let all = state.objects.iter().filter(|(key, _)| key.starts_with(&prefix));
                let items: Vec<&Value> = all.map(|(_, object)| object).collect();
                let metadata = json!({"resourceVersion": state.version.to_string()});
                json_response(
                    StatusCode::OK,
                    &json!({"kind": "List", "apiVersion": "v1", "metadata": metadata, "items": items}),
                )
            }
            [resource, name] => match state.objects.get(&format!("{resource}//{name}")) {
                Some(object) => json_response(StatusCode::OK, object),
                None => not_found(resource, name),
            },
            _ => not_found("paths", parts.uri.path()),
        }
    }
}

impl State {
    fn notify(&mut self, resource: &str, kind: &str, object: Value) {
        if let Some(watchers) = self.watchers.get(resource) {
            let _ = watchers.send((kind.to_owned(), object));
        }
    }

    fn post(&mut self, path: &[&str], mut posted: Value) -> Response<Body> {
        let ["namespaces", namespace, "serviceaccounts", name, "token"] = path else {
            self.posted.push(posted.clone());
            return json_response(StatusCode::CREATED, &posted);
        };
        if !self.objects.contains_key(&format!("serviceaccounts/{namespace}/{name}")) {
            return not_found("serviceaccounts", name);
        }
        self.tokens += 1;
        let seconds = self.token_seconds.or(posted["spec"]["expirationSeconds"].as_i64()).unwrap_or(3600);
        let expires = corten_base::Timestamp::now() + jiff::SignedDuration::from_secs(seconds);
        posted["status"] = json!({"token": format!("token-{}", self.tokens), "expirationTimestamp": expires});
        json_response(StatusCode::CREATED, &posted)
    }

    fn watch(&mut self, resource: &str, namespace: Option<&str>, name: Option<&str>) -> Response<Body> {
        let sender = self.watchers.entry(resource.to_owned()).or_insert_with(|| broadcast::Sender::new(64));
        let receiver = sender.subscribe();
        let (namespace, name) = (namespace.map(str::to_owned), name.map(str::to_owned));
        let selects = move |object: &Value| {
            namespace.as_ref().is_none_or(|expected| object["metadata"]["namespace"] == **expected)
                && name.as_ref().is_none_or(|expected| object["metadata"]["name"] == **expected)
        };
        let prefix = format!("{resource}/");
        let now = self.objects.iter().filter(|(key, object)| key.starts_with(&prefix) && selects(object));
        let now: Vec<(String, Value)> = now.map(|(_, object)| ("ADDED".to_owned(), object.clone())).collect();
        let later = futures::stream::unfold(receiver, |mut receiver| async move {
            let event = receiver.recv().await.ok()?;
            Some((event, receiver))
        });
        let events = futures::stream::iter(now).chain(later.filter(move |(_, object)| {
            let selects = selects(object);
            async move { selects }
        }));
        let frames = events.map(|(kind, object)| {
            let line = format!("{}\n", json!({"type": kind, "object": object}));
            Ok::<_, Infallible>(Frame::data(Bytes::from(line)))
        });
        Response::new(StreamBody::new(frames).boxed_unsync())
    }
}

fn json_response(status: StatusCode, value: &Value) -> Response<Body> {
    let mut response = Response::new(Full::new(Bytes::from(value.to_string())).boxed_unsync());
    *response.status_mut() = status;
    response
}

fn not_found(resource: &str, name: &str) -> Response<Body> {
    let message = format!("{resource} {name:?} not found");
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": message, "reason": "NotFound", "code": 404});
    json_response(StatusCode::NOT_FOUND, &status)
}
