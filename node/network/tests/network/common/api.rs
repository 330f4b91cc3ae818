//! A fake API server with list and watch for the kinds that the network reads.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use http::{Request, Response};
use http_body_util::StreamBody;
use kube::client::Body;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::broadcast;

/// The fake API server. Clones share their objects and watchers.
#[derive(Clone)]
pub(crate) struct FakeApi(Arc<Mutex<State>>);

struct State {
    version: u64,
    objects: BTreeMap<(String, String), Value>,
    /// All events so far, so that a watch can start at the resource version of its list.
    log: Vec<(u64, String, Value)>,
    changes: broadcast::Sender<(String, Value)>,
}

impl State {
    fn publish(&mut self, kind: String, event: Value) {
        self.log.push((self.version, kind.clone(), event.clone()));
        let _ = self.changes.send((kind, event));
    }
}

impl FakeApi {
    pub(crate) fn new() -> Self {
        let changes = broadcast::Sender::new(10_000);
        Self(Arc::new(Mutex::new(State { version: 1, objects: BTreeMap::new(), log: Vec::new(), changes })))
    }

    pub(crate) fn client(&self) -> kube::Client {
        let api = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let api = api.clone();
            async move { Ok::<_, Infallible>(api.handle(&request)) }
        });
        kube::Client::new(service, "default")
    }

    /// Creates or changes an object.
    pub(crate) fn apply(&self, mut object: Value) {
        let mut state = self.0.lock();
        state.version += 1;
        object["metadata"]["resourceVersion"] = json!(state.version.to_string());
        let (kind, key) = (text(&object["kind"]), key_of(&object));
        // As with `kubectl apply`, a node's own annotations stay.
        if let Some(old) = state.objects.get(&(kind.clone(), key.clone())).filter(|_| kind == "Node")
            && object["metadata"]["annotations"].is_null()
        {
            object["metadata"]["annotations"] = old["metadata"]["annotations"].clone();
        }
        let verb = match state.objects.insert((kind.clone(), key), object.clone()) {
            Some(_) => "MODIFIED",
            None => "ADDED",
        };
        state.publish(kind, json!({ "type": verb, "object": object }));
    }

    /// Sets or removes annotations of a Node, if it exists.
    pub(crate) fn annotate(&self, node: &str, annotations: &[(&str, Option<String>)]) {
        let mut state = self.0.lock();
        let version = state.version + 1;
        let is_node = |object: &&mut Value| object["kind"] == "Node" && object["metadata"]["name"] == node;
        let Some(object) = state.objects.values_mut().find(is_node) else { return };
        let before = object["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
        let mut after = before.clone();
        after.extend(annotations.iter().map(|(key, value)| ((*key).to_owned(), json!(value))));
        after.retain(|_, value| !value.is_null());
        if after != before {
            object["metadata"]["annotations"] = after.into();
            object["metadata"]["resourceVersion"] = json!(version.to_string());
            let event = json!({ "type": "MODIFIED", "object": object });
            state.version = version;
            state.publish("Node".to_owned(), event);
        }
    }

    /// Deletes an object.
    pub(crate) fn delete(&self, object: &Value) {
        let mut state = self.0.lock();
        state.version += 1;
        let (kind, key) = (text(&object["kind"]), key_of(object));
        if let Some(mut object) = state.objects.remove(&(kind.clone(), key)) {
            object["metadata"]["resourceVersion"] = json!(state.version.to_string());
            state.publish(kind, json!({ "type": "DELETED", "object": object }));
        }
    }

    fn handle(&self, request: &Request<Body>) -> Response<http_body_util::combinators::BoxBody<Bytes, Infallible>> {
        let state = self.0.lock();
        let (kind, version) = match request.uri().path().rsplit('/').next() {
            Some("services") => ("Service", "v1"),
            Some("nodes") => ("Node", "v1"),
            Some("pods") => ("Pod", "v1"),
            Some("namespaces") => ("Namespace", "v1"),
            Some("networkpolicies") => ("NetworkPolicy", "networking.k8s.io/v1"),
            Some("endpointslices") => ("EndpointSlice", "discovery.k8s.io/v1"),
            _ => panic!("unexpected request {}", request.uri()),
        };
        let watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
        let body = if watch {
            let query = request.uri().query().unwrap_or_default();
            let version = query.split('&').find_map(|part| part.strip_prefix("resourceVersion=")?.parse().ok());
            let missed = state.log.iter().filter(|(at, _, _)| Some(*at) > version);
            let missed = missed.map(|(_, kind, event)| (kind.clone(), event.clone())).collect();
            let changes = changes_of(missed, state.changes.subscribe(), kind);
            http_body_util::BodyExt::boxed(StreamBody::new(changes))
        } else {
            let of_kind = state.objects.iter().filter(|((found, _), _)| found == kind);
            let items: Vec<&Value> = of_kind.map(|(_, object)| object).collect();
            let list = json!({ "kind": format!("{kind}List"), "apiVersion": version,
                "metadata": { "resourceVersion": state.version.to_string() }, "items": items });
            http_body_util::BodyExt::boxed(http_body_util::Full::new(Bytes::from(list.to_string())))
        };
        Response::builder().header("content-type", "application/json").body(body).expect("a response")
    }
}

/// Streams the watch events of one kind as JSON lines.
fn changes_of(
    missed: Vec<(String, Value)>,
    changes: broadcast::Receiver<(String, Value)>,
    kind: &'static str,
) -> impl futures::Stream<Item = Result<http_body::Frame<Bytes>, Infallible>> + Send + Sync {
    let next = |mut changes: broadcast::Receiver<(String, Value)>| async move {
        changes.recv().await.ok().map(|change| (change, changes))
    };
    let all = futures::stream::iter(missed).chain(futures::stream::unfold(changes, next));
    let lines = all.filter_map(move |(found, event)| async move {
        (found == kind).then(|| Ok(http_body::Frame::data(Bytes::from(format!("{event}\n")))))
    });
    SyncStream(Mutex::new(Box::pin(lines)))
}

/// Makes a stream `Sync`, as response bodies require.
struct SyncStream<S>(Mutex<std::pin::Pin<Box<S>>>);

impl<S: futures::Stream> futures::Stream for SyncStream<S> {
    type Item = S::Item;

    fn poll_next(
        self: std::pin::Pin<&mut Self>,
        context: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<S::Item>> {
        self.0.lock().as_mut().poll_next(context)
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn key_of(object: &Value) -> String {
    format!("{}/{}", text(&object["metadata"]["namespace"]), text(&object["metadata"]["name"]))
}

/// Builds a Service in namespace `demo`. Fields of `spec` override the defaults.
pub(crate) fn service(name: &str, address: &str, port: u16, spec: Value) -> Value {
    let mut all = json!({ "clusterIP": address, "ports": [{ "port": port, "protocol": "TCP" }] });
    if let (Value::Object(all), Value::Object(spec)) = (&mut all, spec) {
        all.extend(spec);
    }
    json!({ "kind": "Service", "apiVersion": "v1", "metadata": { "name": name, "namespace": "demo" }, "spec": all })
}

/// Builds a Service's EndpointSlice from (address, ready) pairs, all on node `node`.
pub(crate) fn slice(service: &str, protocol: &str, port: u16, endpoints: &[(&str, bool)]) -> Value {
    let endpoints: Vec<Value> = endpoints
        .iter()
        .map(|(address, ready)| json!({ "addresses": [address], "conditions": { "ready": ready }, "nodeName": "node" }))
        .collect();
    json!({ "kind": "EndpointSlice", "apiVersion": "discovery.k8s.io/v1", "addressType": "IPv4",
        "metadata": { "name": format!("{service}-1"), "namespace": "demo", "labels": { "kubernetes.io/service-name": service } },
        "ports": [{ "name": "", "port": port, "protocol": protocol }], "endpoints": endpoints })
}
