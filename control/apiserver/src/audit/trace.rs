//! The events of one audited request.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use corten_api::codec;
use corten_api::protobuf::{self, Protobuf};
use corten_base::{Clock, Timestamp};
use parking_lot::Mutex;
use serde_json::{Map, Value, json};

use super::context::CURRENT;
use super::policy::{Decision, Level, ObjectRef, RequestInfo, Stage};
use super::sink::Sink;
use crate::http::response::Response;
use crate::http::route::is_long_running;
use crate::identity::Identity;

/// Maximum total size of a request's annotations.
const MAX_ANNOTATION_BYTES: usize = 1 << 20;
/// Maximum size of a response that is logged: more than any one object.
const MAX_RESPONSE_BYTES: usize = 4 << 20;
/// Marks an event from which something was left out for its size.
const TRUNCATED: &str = "audit.k8s.io/truncated";

/// The client's request data besides the [`RequestInfo`].
pub(crate) struct Client {
    pub(crate) audit_id: String,
    pub(crate) uri: String,
    pub(crate) source_ips: Vec<IpAddr>,
    pub(crate) user_agent: String,
}

/// An audited request. Dropping it logs the last event.
pub(crate) struct Trace {
    decision: Decision,
    client: Client,
    verb: String,
    /// `None` if authentication failed.
    user: Option<Value>,
    is_long_running: bool,
    received: Timestamp,
    sink: Arc<Sink>,
    clock: Clock,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    impersonated_user: Option<Value>,
    /// `None` for a non-resource URL.
    object_ref: Option<Map<String, Value>>,
    request_object: Option<Value>,
    /// `None` until there is a response.
    code: Option<u16>,
    /// The content type and the body so far, if the response is needed.
    response: Option<(String, Vec<u8>)>,
    annotations: BTreeMap<String, String>,
    panicked: bool,
}

impl Trace {
    pub(super) fn begin(
        request: &RequestInfo<'_>,
        client: Client,
        decision: Decision,
        sink: Arc<Sink>,
        clock: Clock,
    ) -> Arc<Self> {
        let trace = Self {
            decision,
            client,
            verb: request.verb.to_owned(),
            user: request.user.map(Identity::to_json),
            is_long_running: request.object.is_some_and(|object| is_long_running(request.verb, object.subresource)),
            received: clock.now(),
            sink,
            clock,
            state: Mutex::new(State { object_ref: request.object.map(object_ref), ..State::default() }),
        };
        if trace.user.is_some() {
            trace.log(Stage::RequestReceived);
        }
        Arc::new(trace)
    }

    /// Runs the request's handler with this as the current trace, and follows its response.
    pub(crate) async fn follow(self: Arc<Self>, handler: impl Future<Output = Response>) -> Response {
        let response = CURRENT.scope(Arc::clone(&self), handler).await;
        {
            let mut state = self.state.lock();
            let code = response.status().as_u16();
            let may_be_status = code >= 400 || self.verb == "delete";
            let is_logged = self.level() == Level::RequestResponse && state.object_ref.is_some();
            let content_type = response.headers().get(http::header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
            state.code = Some(code);
            if may_be_status || (is_logged && !self.is_long_running) {
                state.response = content_type.map(|content_type| (content_type.to_owned(), Vec::new()));
            }
        }
        if self.is_long_running && self.user.is_some() {
            self.log(Stage::ResponseStarted);
        }
        response.map(|body| super::response::observe(body, self))
    }

    pub(super) fn level(&self) -> Level {
        self.decision.level
    }

    pub(super) fn annotate(&self, key: &str, value: &str) {
        let annotations = &mut self.state.lock().annotations;
        let used: usize = annotations.iter().map(|(key, value)| key.len() + value.len()).sum();
        let (key, value) =
            if used + key.len() + value.len() <= MAX_ANNOTATION_BYTES { (key, value) } else { (TRUNCATED, "true") };
        annotations.entry(key.to_owned()).or_insert_with(|| value.to_owned());
    }

    pub(crate) fn record_impersonation(&self, user: &Identity) {
        self.state.lock().impersonated_user = Some(user.to_json());
    }

    pub(crate) fn record_panic(&self) {
        self.state.lock().panicked = true;
    }

    /// Records the body of a resource request. That of a create or update completes the object reference.
    pub(crate) fn record_request(&self, content_type: &str, body: &[u8]) {
        let is_object = ["create", "update"].contains(&self.verb.as_str());
        let is_logged = self.level() >= Level::Request;
        if body.is_empty() || !(is_object || is_logged) {
            return;
        }
        let Some(object) = self.decode(content_type, body) else { return };
        let mut state = self.state.lock();
        let Some(object_ref) = &mut state.object_ref else { return };
        for field in ["namespace", "name", "uid", "resourceVersion"] {
            if let Some(value) = object["metadata"][field].as_str().filter(|value| is_object && !value.is_empty()) {
                object_ref.entry(field).or_insert_with(|| value.into());
            }
        }
        state.request_object = is_logged.then_some(object);
    }

    pub(super) fn record_response_chunk(&self, chunk: &Bytes) {
        let mut state = self.state.lock();
        let Some((_, body)) = &mut state.response else { return };
        if body.len() + chunk.len() <= MAX_RESPONSE_BYTES {
            body.extend_from_slice(chunk);
        } else {
            state.response = None;
            state.annotations.insert(TRUNCATED.to_owned(), "true".to_owned());
        }
    }

    /// Decodes an object, a list or a patch, in any encoding of the API.
    fn decode(&self, content_type: &str, body: &[u8]) -> Option<Value> {
        let mut object = if content_type.starts_with(protobuf::MEDIA_TYPE) {
            Protobuf::shared().decode(body, None).ok()?.value
        } else if content_type.contains("yaml") {
            codec::yaml(body).ok()?.0
        } else {
            codec::json(body).ok()?.0
        };
        if self.decision.omit_managed_fields {
            remove_managed_fields(&mut object);
            object.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten().for_each(remove_managed_fields);
        }
        Some(object)
    }

    fn log(&self, stage: Stage) {
        if !self.decision.omit_stages.contains(&stage) {
            let mut line = self.event(stage).to_string().into_bytes();
            line.push(b'\n');
            self.sink.push(line);
        }
    }

    fn event(&self, stage: Stage) -> Value {
        let state = self.state.lock();
        let response = state.response.as_ref().and_then(|(content_type, body)| self.decode(content_type, body));
        let response = response.filter(|object| state.object_ref.is_some() || object["kind"] == "Status");
        let status = (stage != Stage::RequestReceived).then(|| response_status(state.code, response.as_ref()));
        let Client { audit_id, uri, source_ips, user_agent } = &self.client;
        let now = if stage == Stage::RequestReceived { self.received } else { self.clock.now() };
        let fields = [
            ("kind", Some("Event".into())),
            ("apiVersion", Some("audit.k8s.io/v1".into())),
            ("level", Some(json!(self.level()))),
            ("auditID", Some(json!(audit_id))),
            ("stage", Some(json!(stage))),
            ("requestURI", Some(json!(uri))),
            ("verb", Some(json!(self.verb))),
            ("user", Some(self.user.clone().unwrap_or_else(|| json!({})))),
            ("impersonatedUser", state.impersonated_user.clone()),
            ("sourceIPs", (!source_ips.is_empty()).then(|| json!(source_ips))),
            ("userAgent", (!user_agent.is_empty()).then(|| json!(user_agent))),
            ("objectRef", state.object_ref.clone().map(Value::Object)),
            ("responseStatus", status),
            ("requestObject", state.request_object.clone()),
            ("responseObject", response.filter(|_| self.level() == Level::RequestResponse)),
            ("requestReceivedTimestamp", Some(format!("{:.6}", self.received).into())),
            ("stageTimestamp", Some(format!("{now:.6}").into())),
            ("annotations", (!state.annotations.is_empty()).then(|| json!(state.annotations))),
        ];
        fields.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        let stage = match self.user {
            _ if self.state.get_mut().panicked => Stage::Panic,
            // As upstream, a failed authentication has this one event.
            None => Stage::ResponseStarted,
            Some(_) => Stage::ResponseComplete,
        };
        self.log(stage);
    }
}

fn object_ref(object: ObjectRef<'_>) -> Map<String, Value> {
    let fields = [
        ("resource", object.resource),
        ("namespace", object.namespace),
        ("name", object.name),
        ("apiGroup", object.group),
        ("apiVersion", object.version),
        ("subresource", object.subresource),
    ];
    fields
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| (name.to_owned(), value.into()))
        .collect()
}

fn response_status(code: Option<u16>, response: Option<&Value>) -> Value {
    let Some(code) = code else {
        let message = "the client disconnected before the response";
        return json!({"metadata": {}, "status": "Failure", "message": message, "reason": "Timeout", "code": 504});
    };
    let mut status = json!({"metadata": {}});
    for field in ["status", "message", "reason", "details"] {
        if let Some(value) = response.filter(|object| object["kind"] == "Status").and_then(|object| object.get(field)) {
            status[field] = value.clone();
        }
    }
    status["code"] = code.into();
    status
}

fn remove_managed_fields(object: &mut Value) {
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.shift_remove("managedFields");
    }
}
