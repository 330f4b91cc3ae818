//! Invalid requests get the upstream status code, reason and message, and never cause a 500 or a panic.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use corten_apiserver::Identity;
use http::{Method, Request, header};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use proptest::prelude::*;
use serde_json::{Value, json};
use tower::ServiceExt;

use crate::common::Api;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const MAP: &str = "/api/v1/namespaces/default/configmaps/a";
const PODS: &str = "/api/v1/namespaces/default/pods";
const SERVICES: &str = "/api/v1/namespaces/default/services";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const JSON: &str = "application/json";
const YAML: &str = "application/yaml";
const MERGE: &str = "application/merge-patch+json";
const STRATEGIC: &str = "application/strategic-merge-patch+json";
const JSON_PATCH: &str = "application/json-patch+json";

fn config_map(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"k": "v"}})
}

fn deployment() -> Value {
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {
        "selector": {"matchLabels": {"app": "web"}},
        "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "web:1"}]}},
    }})
}

fn pod() -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "web:1"}]}})
}

/// Returns `object` as JSON with the field at `pointer` set to `value`.
fn with_field(mut object: Value, pointer: &str, value: Value) -> String {
    let (parent, field) = pointer.rsplit_once('/').expect("a pointer");
    object.pointer_mut(parent).expect("an existing parent")[field] = value;
    object.to_string()
}

async fn seeded_api() -> Api {
    let api = Api::new().await;
    let account = json!({"metadata": {"name": "default"}});
    assert_eq!(api.post("/api/v1/namespaces/default/serviceaccounts", &account).await.0, 201);
    for (path, object) in [(MAPS, config_map("a")), (PODS, pod()), (DEPLOYMENTS, deployment())] {
        let (code, response) = api.post(path, &object).await;
        assert_eq!(code, 201, "{response}");
    }
    api
}

/// A test case: description, method, path, content type, body, and the expected prefix of `CODE REASON | MESSAGE`.
type Case = (&'static str, Method, String, &'static str, String, &'static str);

fn cases() -> Vec<Case> {
    let post = |description, path: &str, content_type, body: String, expected| {
        (description, Method::POST, path.to_owned(), content_type, body, expected)
    };
    let get = |description, path: String, expected| (description, Method::GET, path, JSON, String::new(), expected);
    let patch = |description, content_type, body: &str, expected| {
        (description, Method::PATCH, MAP.to_owned(), content_type, body.to_owned(), expected)
    };
    let put = |description, body: String, expected| (description, Method::PUT, MAP.to_owned(), JSON, body, expected);
    let delete = |description, path: String, body: &str, expected| {
        (description, Method::DELETE, path, JSON, body.to_owned(), expected)
    };
    let strict = format!("{DEPLOYMENTS}?fieldValidation=Strict");
    let unrecognized = "400 BadRequest | the object provided is unrecognized (must be of type ConfigMap): ";
    vec![
        // Bodies that are not objects.
        post("malformed JSON", MAPS, JSON, "{\"a\": ".to_owned(), unrecognized),
        post("malformed YAML", MAPS, YAML, "a: [1".to_owned(), unrecognized),
        post("an empty body", MAPS, JSON, String::new(), unrecognized),
        post("a list", MAPS, JSON, "[]".to_owned(), unrecognized),
        post("a number", MAPS, JSON, "7".to_owned(), unrecognized),
        post("null", MAPS, YAML, "null".to_owned(), unrecognized),
        post("deep nesting", MAPS, JSON, "[".repeat(1 << 20), unrecognized),
        post("deep YAML", MAPS, YAML, "[".repeat(1 << 16), unrecognized),
        post(
            "two documents",
            &format!("{MAPS}?fieldValidation=Strict"),
            YAML,
            format!("{}\n---\n{}", config_map("x"), config_map("y")),
            "400 BadRequest | ConfigMap in version \"v1\" cannot be handled as a ConfigMap: strict decoding error: yaml: unmarshal errors:\n  line 3: only the first YAML document is read",
        ),
        post("a NUL in JSON", MAPS, JSON, "{\"kind\": \"Config\0Map\"}".to_owned(), unrecognized),
        post(
            "a huge body",
            MAPS,
            JSON,
            " ".repeat((3 << 20) + 1),
            "413 RequestEntityTooLarge | Request entity too large: limit is 3145728",
        ),
        // Content types.
        post(
            "JSON sent as protobuf",
            MAPS,
            "application/vnd.kubernetes.protobuf",
            "{}".to_owned(),
            "400 BadRequest | the object provided is unrecognized (must be of type ConfigMap): provided data does not appear to be a protobuf message",
        ),
        post(
            "a form",
            MAPS,
            "application/x-www-form-urlencoded",
            "a=b".to_owned(),
            "415 UnsupportedMediaType | the body of the request was in an unknown format",
        ),
        // The schema.
        post(
            "wrong kind",
            MAPS,
            JSON,
            deployment().to_string(),
            "400 BadRequest | Deployment in version \"v1\" cannot be handled as a ConfigMap: ",
        ),
        post(
            "wrong version",
            MAPS,
            JSON,
            with_field(config_map("x"), "/apiVersion", "v2".into()),
            "400 BadRequest | ConfigMap in version \"v2\" cannot be handled as a ConfigMap: ",
        ),
        post(
            "a string for a number",
            DEPLOYMENTS,
            JSON,
            with_field(deployment(), "/spec/replicas", "three".into()),
            "400 BadRequest | Deployment in version \"v1\" cannot be handled as a Deployment: json: cannot unmarshal string into Go struct field DeploymentSpec.spec.replicas of type int32",
        ),
        post(
            "a huge number",
            DEPLOYMENTS,
            JSON,
            with_field(deployment(), "/spec/replicas", json!(1e300)),
            "400 BadRequest | Deployment in version \"v1\" cannot be handled as a Deployment: json: cannot unmarshal number",
        ),
        post(
            "a number out of range",
            DEPLOYMENTS,
            JSON,
            "{\"spec\":{\"replicas\":1e999}}".to_owned(),
            "400 BadRequest | the object provided is unrecognized (must be of type Deployment): ",
        ),
        post(
            "an unknown field",
            &strict,
            JSON,
            with_field(deployment(), "/spec/foo", json!(1)),
            "400 BadRequest | Deployment in version \"v1\" cannot be handled as a Deployment: strict decoding error: unknown field \"spec.foo\"",
        ),
        post(
            "a duplicate field",
            &strict,
            JSON,
            "{\"metadata\":{\"name\":\"a\",\"name\":\"b\"}}".to_owned(),
            "400 BadRequest | Deployment in version \"v1\" cannot be handled as a Deployment: strict decoding error: duplicate field \"metadata.name\"",
        ),
        post(
            "an unknown field and a duplicate one",
            &strict,
            JSON,
            "{\"metadata\":{\"name\":\"a\"},\"spec\":{\"foo\":1,\"replicas\":2,\"replicas\":3}}".to_owned(),
            "400 BadRequest | Deployment in version \"v1\" cannot be handled as a Deployment: strict decoding error: unknown field \"spec.foo\", duplicate field \"spec.replicas\"",
        ),
        post(
            "a duplicate field and an unknown one",
            &strict,
            JSON,
            "{\"metadata\":{\"name\":\"a\"},\"spec\":{\"replicas\":2,\"replicas\":3,\"foo\":1,\"foo\":2}}".to_owned(),
            "400 BadRequest | Deployment in version \"v1\" cannot be handled as a Deployment: strict decoding error: duplicate field \"spec.replicas\", unknown field \"spec.foo\"",
        ),
        post(
            "an unknown validation",
            &format!("{MAPS}?fieldValidation=Maybe"),
            JSON,
            config_map("x").to_string(),
            "422 Invalid | CreateOptions.meta.k8s.io \"\" is invalid: fieldValidation: Unsupported value: \"Maybe\": supported values: \"\", \"Ignore\", \"Strict\", \"Warn\"",
        ),
        post(
            "metadata that is a string",
            MAPS,
            JSON,
            with_field(config_map("x"), "/metadata", "x".into()),
            "400 BadRequest | ConfigMap in version \"v1\" cannot be handled as a ConfigMap: json: cannot unmarshal string into Go struct field ConfigMap.metadata of type v1.ObjectMeta",
        ),
        post(
            "an invalid quantity",
            PODS,
            JSON,
            with_field(pod(), "/spec/overhead", json!({"cpu": "much"})),
            "400 BadRequest | ",
        ),
        // Names.
        post(
            "an invalid name",
            MAPS,
            JSON,
            config_map("A_b").to_string(),
            "422 Invalid | ConfigMap \"A_b\" is invalid: metadata.name: Invalid value: \"A_b\": a lowercase RFC 1123 subdomain must consist of",
        ),
        post("a name with a NUL", MAPS, JSON, config_map("a\0b").to_string(), "422 Invalid | ConfigMap "),
        post(
            "no name",
            MAPS,
            JSON,
            "{}".to_owned(),
            "422 Invalid | ConfigMap \"\" is invalid: metadata.name: Required value: name or generateName is required",
        ),
        post(
            "a series of events without a time",
            "/apis/events.k8s.io/v1/namespaces/default/events",
            JSON,
            json!({"metadata": {"name": "e"}, "eventTime": "2026-01-01T00:00:00.000000Z", "type": "Normal", "reason": "R", "action": "A", "reportingController": "c", "reportingInstance": "i", "series": {"count": 2}}).to_string(),
            "422 Invalid | Event.events.k8s.io \"e\" is invalid: series.lastObservedTime: Required value",
        ),
        post(
            "an event with deprecated core fields",
            "/apis/events.k8s.io/v1/namespaces/default/events",
            JSON,
            json!({"metadata": {"name": "e"}, "deprecatedCount": 1, "deprecatedSource": {"component": "c"}, "deprecatedFirstTimestamp": "2026-01-01T00:00:00Z"}).to_string(),
            "422 Invalid | Event.events.k8s.io \"e\" is invalid: [eventTime: Required value, type: Invalid value: \"\": has invalid value: , firstTimestamp: Invalid value: \"\": needs to be unset, count: Invalid value: \"\": needs to be unset, source: Invalid value: \"\": needs to be unset]",
        ),
        post(
            "an event without a reporting component",
            "/api/v1/namespaces/default/events",
            JSON,
            json!({"metadata": {"name": "e"}, "involvedObject": {}, "eventTime": "2026-01-01T00:00:00.000000Z", "reason": "R", "action": "A", "reportingInstance": "i"}).to_string(),
            "422 Invalid | Event \"e\" is invalid: [reportingComponent: Required value, reportingComponent: Invalid value: \"\": name part must be non-empty, ",
        ),
        post("a long name", MAPS, JSON, config_map(&"a".repeat(254)).to_string(), "422 Invalid | ConfigMap "),
        post(
            "a service's name",
            SERVICES,
            JSON,
            json!({"metadata": {"name": "1.a"}, "spec": {"ports": [{"port": 80}]}}).to_string(),
            "422 Invalid | Service \"1.a\" is invalid: metadata.name: Invalid value: \"1.a\": must not contain dots",
        ),
        post(
            "another namespace",
            MAPS,
            JSON,
            with_field(config_map("x"), "/metadata/namespace", "other".into()),
            "400 BadRequest | the namespace of the provided object does not match the namespace sent on the request",
        ),
        post(
            "a version in a new object",
            MAPS,
            JSON,
            with_field(config_map("x"), "/metadata/resourceVersion", "1".into()),
            "400 BadRequest | resourceVersion should not be set on objects to be created",
        ),
        post("a duplicate", MAPS, JSON, config_map("a").to_string(), "409 AlreadyExists | configmaps \"a\" already exists"),
        post(
            "no such namespace",
            "/api/v1/namespaces/nowhere/configmaps",
            JSON,
            config_map("a").to_string(),
            "404 NotFound | namespaces \"nowhere\" not found",
        ),
        post(
            "no image",
            PODS,
            JSON,
            with_field(pod(), "/spec/containers", json!([{"name": "c"}])),
            "422 Invalid | Pod \"p\" is invalid: spec.containers[0].image: Required value",
        ),
        post(
            "no such account",
            PODS,
            JSON,
            with_field(pod(), "/spec/serviceAccountName", "nobody".into()),
            "403 Forbidden | pods \"p\" is forbidden: error looking up service account default/nobody: serviceaccount \"nobody\" not found",
        ),
        // Paths and methods.
        get(
            "no such kind",
            "/api/v1/gizmos".to_owned(),
            "404 NotFound | the server could not find the requested resource",
        ),
        get(
            "no such group",
            "/apis/example.com/v1/things".to_owned(),
            "404 NotFound | the server could not find the requested resource",
        ),
        get(
            "no such object",
            format!("{DEPLOYMENTS}/nothing"),
            "404 NotFound | deployments.apps \"nothing\" not found",
        ),
        get("a non-UTF-8 path", format!("{MAPS}/%00%ff%fe"), "404 NotFound | configmaps "),
        get(
            "no such subresource",
            format!("{MAP}/status"),
            "404 NotFound | the server could not find the requested resource",
        ),
        (
            "PUT of a collection",
            Method::PUT,
            MAPS.to_owned(),
            JSON,
            config_map("a").to_string(),
            "405 MethodNotAllowed | the server does not allow this method on the requested resource",
        ),
        ("POST of an object", Method::POST, MAP.to_owned(), JSON, config_map("a").to_string(), "405 MethodNotAllowed | "),
        ("an unsupported method", Method::TRACE, MAP.to_owned(), JSON, String::new(), "405 MethodNotAllowed | "),
        ("HEAD of a collection", Method::HEAD, MAPS.to_owned(), JSON, String::new(), "405 MethodNotAllowed | "),
        delete("all namespaces", "/api/v1/namespaces".to_owned(), "", "405 MethodNotAllowed | "),
        delete(
            "a protected namespace",
            "/api/v1/namespaces/kube-system".to_owned(),
            "",
            "403 Forbidden | namespaces \"kube-system\" is forbidden: this namespace may not be deleted",
        ),
        // Lists and watches.
        get(
            "a label selector",
            format!("{PODS}?labelSelector=a%20b"),
            "400 BadRequest | unable to parse requirement: found 'b', expected: ",
        ),
        get(
            "a field selector",
            format!("{PODS}?fieldSelector=spec.x%3D1"),
            "400 BadRequest | field label not supported: spec.x",
        ),
        get("a limit", format!("{PODS}?limit=many"), "400 BadRequest | "),
        get("an invalid continue token", format!("{PODS}?continue=abc"), "400 BadRequest | continue key is not valid"),
        get("an invalid resourceVersion", format!("{PODS}?resourceVersion=x"), "400 BadRequest | "),
        get("a watch with an invalid resourceVersion", format!("{PODS}?watch=1&resourceVersion=x"), "400 BadRequest | "),
        get(
            "a match without version",
            format!("{PODS}?resourceVersionMatch=Exact"),
            "422 Invalid | ListOptions.meta.k8s.io \"\" is invalid: resourceVersionMatch: Forbidden: resourceVersionMatch is forbidden unless resourceVersion is provided",
        ),
        get(
            "an unknown match",
            format!("{PODS}?resourceVersion=1&resourceVersionMatch=Near"),
            "422 Invalid | ListOptions.meta.k8s.io \"\" is invalid: resourceVersionMatch: Unsupported value: \"Near\"",
        ),
        get(
            "initial events of a list",
            format!("{PODS}?sendInitialEvents=true"),
            "422 Invalid | ListOptions.meta.k8s.io \"\" is invalid: sendInitialEvents: Forbidden: sendInitialEvents is forbidden for list",
        ),
        get(
            "initial events of any version",
            format!("{PODS}?watch=1&sendInitialEvents=true"),
            "422 Invalid | ListOptions.meta.k8s.io \"\" is invalid: resourceVersionMatch: Forbidden: ",
        ),
        get(
            "a token and a version",
            format!("{PODS}?continue=abc&resourceVersion=7"),
            "400 BadRequest | specifying resource version is not allowed when using continue",
        ),
        // Updates.
        put(
            "another name",
            config_map("b").to_string(),
            "400 BadRequest | the name of the object (b) does not match the name on the URL (a)",
        ),
        put(
            "no name to update",
            "{}".to_owned(),
            "400 BadRequest | the name of the object (a based on URL) was undeterminable: name must be provided",
        ),
        put(
            "a namespace mismatch on update",
            with_field(config_map("a"), "/metadata/namespace", "x".into()),
            "400 BadRequest | the namespace of the object (x) does not match the namespace on the request (default)",
        ),
        put(
            "an old version",
            with_field(config_map("a"), "/metadata/resourceVersion", "1".into()),
            "409 Conflict | Operation cannot be fulfilled on configmaps \"a\": the object has been modified; please apply your changes to the latest version and try again",
        ),
        put(
            "another UID",
            with_field(config_map("a"), "/metadata/uid", "x".into()),
            "409 Conflict | Operation cannot be fulfilled on configmaps \"a\": Precondition failed: UID in precondition: x, UID in object meta: ",
        ),
        (
            "another selector",
            Method::PUT,
            format!("{DEPLOYMENTS}/web"),
            JSON,
            with_field(
                with_field(deployment(), "/spec/selector", json!({"matchLabels": {"a": "b"}})).parse().expect("JSON"),
                "/spec/template/metadata/labels/a",
                "b".into(),
            ),
            "422 Invalid | Deployment.apps \"web\" is invalid: spec.selector: Invalid value: ",
        ),
        (
            "another command of a pod",
            Method::PATCH,
            format!("{PODS}/p"),
            STRATEGIC,
            "{\"spec\":{\"containers\":[{\"name\":\"c\",\"command\":[\"x\"]}]}}".to_owned(),
            "422 Invalid | Pod \"p\" is invalid: spec: Forbidden: pod updates may not change fields other than `spec.containers[*].image`",
        ),
        // Patches.
        patch("a patch of an unknown type", JSON, "{}", "415 UnsupportedMediaType | "),
        patch("a malformed patch", MERGE, "{", "400 BadRequest | error decoding patch: "),
        patch("a merge patch that is a number", MERGE, "7", "400 BadRequest | "),
        patch("an unknown JSON patch operation", JSON_PATCH, "[{\"op\":\"fly\"}]", "422 Invalid | "),
        patch("a JSON patch that is not a list", JSON_PATCH, "{\"op\":\"add\"}", "400 BadRequest | "),
        patch(
            "a test that fails",
            JSON_PATCH,
            "[{\"op\":\"test\",\"path\":\"/data/k\",\"value\":1}]",
            "422 Invalid | the server rejected our request due to an error in our request",
        ),
        patch(
            "the whole object replaced",
            JSON_PATCH,
            "[{\"op\":\"replace\",\"path\":\"\",\"value\":5}]",
            "422 Invalid | ",
        ),
        patch("the kind changed", MERGE, "{\"kind\":\"Pod\"}", "422 Invalid | "),
        patch("an unknown patch directive", STRATEGIC, "{\"data\":{\"$patch\":\"explode\"}}", "400 BadRequest | "),
        patch("a version that is old", MERGE, "{\"metadata\":{\"resourceVersion\":\"1\"}}", "409 Conflict | "),
        // Deletions.
        delete(
            "malformed DeleteOptions",
            MAP.to_owned(),
            "{\"gracePeriodSeconds\":\"x\"}",
            "400 BadRequest | DeleteOptions in version \"v1\" cannot be handled as a DeleteOptions: json: cannot unmarshal string",
        ),
        delete(
            "a pod for options",
            MAP.to_owned(),
            "{\"kind\":\"Pod\"}",
            "400 BadRequest | Pod in version \"v1\" cannot be handled as a DeleteOptions",
        ),
        delete(
            "an unknown policy",
            MAP.to_owned(),
            "{\"propagationPolicy\":\"Maybe\"}",
            "422 Invalid | DeleteOptions.meta.k8s.io \"\" is invalid: propagationPolicy: Unsupported value: \"Maybe\"",
        ),
        delete("a precondition", MAP.to_owned(), "{\"preconditions\":{\"uid\":\"x\"}}", "409 Conflict | "),
        delete("an invalid dryRun in the body", MAP.to_owned(), "{\"dryRun\":[\"Some\"]}", "422 Invalid | "),
        delete(
            "both orphanDependents and propagationPolicy",
            MAP.to_owned(),
            "{\"orphanDependents\":true,\"propagationPolicy\":\"Orphan\"}",
            "422 Invalid | ",
        ),
        delete(
            "conflicting grace periods",
            format!("{MAP}?gracePeriodSeconds=1"),
            "{\"gracePeriodSeconds\":2}",
            "400 BadRequest | gracePeriodSeconds in the body differs",
        ),
        get("a very long path", format!("{MAPS}/{}", "a".repeat(60_000)), "404 NotFound | configmaps "),
        get("an unknown health check", "/livez/ping/../../x".to_owned(), "404 NotFound | "),
        get("a list of a create-only resource", "/api/v1/bindings".to_owned(), "405 MethodNotAllowed | "),
        delete(
            "an invalid dryRun in the query",
            format!("{MAP}?dryRun=Some"),
            "",
            "422 Invalid | DeleteOptions.meta.k8s.io \"\" is invalid: dryRun: Unsupported value: [\"Some\"]: supported values: \"All\"",
        ),
        delete("the maximum grace period", format!("{PODS}/p?gracePeriodSeconds=9223372036854775807"), "", "200 "),
    ]
}

#[tokio::test]
async fn invalid_requests_get_upstream_errors() {
    let api = seeded_api().await;
    let mut failures = Vec::new();
    for (description, method, path, content_type, body, expected) in cases() {
        let (code, status) = api.send(method, &path, content_type, body).await;
        let text = |field: &str| status[field].as_str().unwrap_or_default().to_owned();
        let line = format!("{code} {} | {}", text("reason"), text("message"));
        if !line.starts_with(expected) {
            let line: String = line.chars().take(300).collect();
            failures.push(format!("{description}:\n  want   {expected}\n  got    {line}"));
        }
        if code >= 400 && (status["kind"] != "Status" || status["code"] != code || status["status"] != "Failure") {
            failures.push(format!("{description}: not a Status: {status}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test]
async fn kind_and_api_version_default_from_path() {
    let api = Api::new().await;
    let (code, created) = api.post(MAPS, &json!({"metadata": {"name": "a"}})).await;
    assert_eq!((code, &created["kind"], &created["apiVersion"]), (201, &json!("ConfigMap"), &json!("v1")), "{created}");
}

#[tokio::test]
async fn unknown_fields_warn_unless_validation_is_ignore() {
    let api = Api::new().await;
    for (validation, warned) in [("", true), ("?fieldValidation=Warn", true), ("?fieldValidation=Ignore", false)] {
        let body = with_field(config_map(&format!("a{}", validation.len())), "/foo", json!(1));
        let request = Request::post(format!("{MAPS}{validation}")).header(header::CONTENT_TYPE, JSON);
        let response = api.raw(Identity::admin(), request.body(Full::new(body.into())).expect("a request")).await;
        assert_eq!(response.status(), 201);
        let warning = response.headers().get(header::WARNING).map(|value| value.to_str().expect("text").to_owned());
        assert_eq!(warning.as_deref(), warned.then_some("299 - \"unknown field \\\"foo\\\"\""));
    }
}

#[tokio::test]
async fn duplicate_fields_warn_unless_validation_is_strict() {
    let api = Api::new().await;
    let json = r#"{"metadata": {"name": "a"}, "data": {"k": "v", "k": "w"}}"#;
    let yaml = "metadata: {name: b}\ndata:\n  k: v\n  k: w\n";
    for (content_type, body, expected) in [
        (JSON, json, r#"299 - "duplicate field \"data.k\"""#),
        (YAML, yaml, r#"299 - "line 4: key \"k\" already set in map""#),
    ] {
        let send = async |validation: &str| {
            let request = Request::post(format!("{MAPS}{validation}")).header(header::CONTENT_TYPE, content_type);
            api.raw(Identity::admin(), request.body(Full::new(body.into())).expect("a request")).await
        };
        assert_eq!(send("?fieldValidation=Strict").await.status(), 400, "{content_type}");
        let response = send("").await;
        assert_eq!(response.status(), 201, "{content_type}");
        let warning = response.headers().get(header::WARNING).map(|value| value.to_str().expect("text").to_owned());
        assert_eq!(warning.as_deref(), Some(expected), "{content_type}");
        let created: Value =
            serde_json::from_slice(&response.into_body().collect().await.expect("a body").to_bytes()).expect("JSON");
        assert_eq!(created["data"]["k"], "w", "the last value wins");
    }
}

#[tokio::test]
async fn oversized_body_is_read_only_up_to_the_limit() {
    let api = Api::new().await;
    let chunk = || Ok::<_, Infallible>(Frame::data(Bytes::from_static(&[b' '; 1 << 20])));
    for chunks in [5, 1000] {
        let chunks_read = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&chunks_read);
        let body = futures::stream::iter((0..chunks).map(move |_| {
            count.fetch_add(1, Ordering::Relaxed);
            chunk()
        }));
        let request = Request::post(MAPS).header(header::CONTENT_TYPE, JSON).body(StreamBody::new(body));
        let response =
            api.server.service(Identity::admin()).oneshot(request.expect("a request")).await.expect("a response");
        assert_eq!((response.status().as_u16(), chunks_read.load(Ordering::Relaxed)), (413, 4));
    }
}

#[tokio::test]
async fn unsupported_accept_header_returns_406() {
    let api = seeded_api().await;
    for (accept, code) in
        [("text/html", 406), ("application/json;as=Poem;v=v1;g=meta.k8s.io", 406), ("text/html,*/*;q=0.1", 200)]
    {
        let request = Request::get(MAP).header(header::ACCEPT, accept).body(Full::default()).expect("a request");
        let response = api.raw(Identity::admin(), request).await;
        assert_eq!(response.status().as_u16(), code, "{accept}");
    }
}

#[tokio::test]
async fn compacted_revision_expires_lists_watches_and_continue_tokens() {
    let api = seeded_api().await;
    api.post(MAPS, &config_map("b")).await;
    let (_, page) = api.get(&format!("{MAPS}?limit=1")).await;
    let token = page["metadata"]["continue"].as_str().expect("a token").to_owned();
    api.post(MAPS, &config_map("c")).await;
    api.store.compact(api.store.snapshot().revision()).await.expect("compacts");
    let (_, event) = api.get(&format!("{MAPS}?watch=1&resourceVersion=1")).await;
    assert_eq!(event["object"]["reason"], "Expired", "a watch reports expiry in its first event: {event}");
    for query in ["resourceVersion=1&resourceVersionMatch=Exact".to_owned(), format!("continue={token}")] {
        let (code, status) = api.get(&format!("{MAPS}?{query}")).await;
        assert_eq!((code, &status["reason"]), (410, &json!("Expired")), "{query}: {status}");
    }
}

#[tokio::test]
async fn watch_parameter_is_false_only_for_false_and_zero() {
    let api = seeded_api().await;
    for watch in ["watch", "watch=", "watch=true", "watch=yes"] {
        assert_eq!(api.watch_events(&format!("{MAPS}?{watch}"), 1).await, ["ADDED a"], "{watch}");
    }
    for watch in ["watch=0", "watch=false", "watch=False"] {
        assert_eq!(api.get(&format!("{MAPS}?{watch}")).await.1["kind"], "ConfigMapList", "{watch}");
    }
}

#[tokio::test]
async fn credentials_of_another_cluster_are_rejected() {
    let (api, other) = (Api::new().await, Api::new().await);
    let tls = api.listen().await;
    let foreign = other.pki.admin();
    assert_eq!(tls.list_nodes_status(Some(&foreign), None).await, "401", "a certificate of another CA");
    let account = json!({"metadata": {"name": "default"}});
    other.post("/api/v1/namespaces/default/serviceaccounts", &account).await;
    api.post("/api/v1/namespaces/default/serviceaccounts", &account).await;
    let (_, response) =
        other.post("/api/v1/namespaces/default/serviceaccounts/default/token", &json!({"spec": {}})).await;
    let token = response["status"]["token"].as_str().expect("a token");
    assert_eq!(tls.list_nodes_status(None, Some(token)).await, "401", "a token of another cluster");
    assert_eq!(tls.list_nodes_status(None, Some("")).await, "403", "an empty token is anonymous");
    for token in ["a.b.c", "é"] {
        assert_eq!(tls.list_nodes_status(None, Some(token)).await, "401", "{token:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn future_resource_version_times_out_as_too_large() {
    let api = seeded_api().await;
    let (code, status) = api.get(&format!("{MAPS}?resourceVersion=999999")).await;
    assert_eq!((code, &status["reason"]), (504, &json!("Timeout")));
    assert_eq!(status["details"]["causes"][0]["reason"], "ResourceVersionTooLarge", "client-go relists on this cause");
}

#[tokio::test]
async fn json_patch_copy_growth_is_limited() {
    let api = seeded_api().await;
    let value = json!({"op": "add", "path": "/data/x", "value": {"a": "x".repeat(1000)}});
    let copies = (0..60).map(|n| json!({"op": "copy", "from": "/data/x", "path": format!("/data/x/{n}")}));
    let patch = Value::from(std::iter::once(value).chain(copies).collect::<Vec<_>>());
    assert_eq!(api.send(Method::PATCH, MAP, JSON_PATCH, patch.to_string()).await.0, 422);
}

#[tokio::test]
async fn pod_with_maximum_grace_period_can_be_deleted() {
    let api = seeded_api().await;
    let body = with_field(
        with_field(pod(), "/metadata/name", "q".into()).parse().expect("JSON"),
        "/spec/terminationGracePeriodSeconds",
        i64::MAX.into(),
    );
    assert_eq!(api.send(Method::POST, PODS, JSON, body).await.0, 201);
    let (code, terminating) = api.delete(&format!("{PODS}/q")).await;
    assert_eq!((code, terminating["metadata"]["deletionTimestamp"].is_string()), (200, true), "{terminating}");
    assert_eq!(api.delete(&format!("{PODS}/q?gracePeriodSeconds=5")).await.0, 200, "the grace period can be shortened");
    let watch = Request::get(format!("{PODS}?watch=1&timeoutSeconds={}", i64::MAX)).body(Full::default());
    assert_eq!(
        api.raw(Identity::admin(), watch.expect("a request")).await.status(),
        200,
        "a watch with the maximum timeout"
    );
}

/// Generates edge-case values to substitute for any field.
fn edge_case_value() -> impl Strategy<Value = Value> {
    prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        ".{0,12}".prop_map(Value::from),
        Just(json!([])),
        Just(json!([null])),
        Just(json!({})),
        Just(json!({"": null})),
        Just(json!("9999-12-31T23:59:59Z")),
        Just(json!("1e999999999")),
        Just(json!("100%")),
        Just(json!("-1%")),
    ]
}

/// Collects the JSON pointers of `value` and all its descendants.
fn collect_pointers(value: &Value, prefix: &str, pointers: &mut Vec<String>) {
    pointers.push(prefix.to_owned());
    match value {
        Value::Object(map) => map.iter().for_each(|(key, inner)| {
            collect_pointers(inner, &format!("{prefix}/{}", key.replace('~', "~0").replace('/', "~1")), pointers);
        }),
        Value::Array(list) => {
            list.iter()
                .enumerate()
                .for_each(|(index, inner)| collect_pointers(inner, &format!("{prefix}/{index}"), pointers));
        }
        _ => {}
    }
}

/// Returns sample objects with many fields set, each with its collection path and resource name.
fn sample_objects() -> Vec<(&'static str, &'static str, Value)> {
    let template = json!({"metadata": {"labels": {"app": "web"}, "annotations": {"a": "b"}}, "spec": {
        "restartPolicy": "Always", "terminationGracePeriodSeconds": 30, "nodeName": "n", "activeDeadlineSeconds": 5,
        "tolerations": [{"key": "k", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 3}],
        "volumes": [{"name": "v", "configMap": {"name": "a", "items": [{"key": "k", "path": "p"}]}}],
        "containers": [{"name": "c", "image": "web:1", "env": [{"name": "A", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
            "ports": [{"name": "http", "containerPort": 80}], "volumeMounts": [{"name": "v", "mountPath": "/v"}],
            "resources": {"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "100m"}},
            "readinessProbe": {"httpGet": {"port": 80, "path": "/"}, "periodSeconds": 1}}]}});
    let meta = json!({"name": "x", "labels": {"a": "b"}, "finalizers": ["example.com/x"], "generateName": "x-",
        "ownerReferences": [{"apiVersion": "v1", "kind": "ConfigMap", "name": "a", "uid": "u", "controller": true}]});
    let mut pod = template.clone();
    pod["metadata"] = meta.clone();
    vec![
        (PODS, "pods", pod),
        (
            DEPLOYMENTS,
            "deployments",
            json!({"metadata": meta, "spec": {"replicas": 3, "minReadySeconds": 1, "progressDeadlineSeconds": 600, "selector": {"matchLabels": {"app": "web"}, "matchExpressions": [{"key": "app", "operator": "In", "values": ["web"]}]}, "strategy": {"type": "RollingUpdate", "rollingUpdate": {"maxSurge": "25%", "maxUnavailable": 1}}, "template": template}}),
        ),
        (
            SERVICES,
            "services",
            json!({"metadata": meta, "spec": {"type": "NodePort", "selector": {"a": "b"}, "clusterIP": "10.43.0.99", "sessionAffinity": "ClientIP", "ports": [{"name": "a", "port": 80, "targetPort": "http", "nodePort": 30001}]}}),
        ),
        (
            MAPS,
            "configmaps",
            json!({"metadata": meta, "data": {"k": "v"}, "binaryData": {"b": "AAAA"}, "immutable": true}),
        ),
        (
            "/api/v1/namespaces/default/events",
            "events",
            json!({"metadata": meta, "involvedObject": {"kind": "Pod", "name": "p", "namespace": "default"}, "firstTimestamp": "2026-01-01T00:00:00Z", "count": 1, "series": {"count": 2, "lastObservedTime": "2026-01-01T00:00:00.000000Z"}}),
        ),
        (
            "/apis/events.k8s.io/v1/namespaces/default/events",
            "events",
            json!({"metadata": meta, "regarding": {"kind": "Pod", "name": "p", "namespace": "default"}, "eventTime": "2026-01-01T00:00:00.000000Z", "note": "n", "type": "Normal", "reason": "R", "action": "A", "reportingController": "c", "reportingInstance": "i", "series": {"count": 2, "lastObservedTime": "2026-01-01T00:00:00.000000Z"}}),
        ),
        (
            "/apis/coordination.k8s.io/v1/namespaces/default/leases",
            "leases",
            json!({"metadata": meta, "spec": {"holderIdentity": "me", "leaseDurationSeconds": 15, "renewTime": "2026-01-01T00:00:00.000000Z"}}),
        ),
        (
            "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices",
            "endpointslices",
            json!({"metadata": meta, "addressType": "IPv4", "endpoints": [{"addresses": ["10.0.0.1"], "conditions": {"ready": true}}], "ports": [{"name": "a", "port": 80}]}),
        ),
        (
            "/api/v1/nodes",
            "nodes",
            json!({"metadata": meta, "spec": {"taints": [{"key": "a", "effect": "NoSchedule"}], "podCIDR": "10.42.0.0/24"}, "status": {"capacity": {"cpu": "1"}, "addresses": [{"type": "InternalIP", "address": "10.0.0.1"}]}}),
        ),
        (
            "/api/v1/namespaces/default/secrets",
            "secrets",
            json!({"metadata": meta, "type": "Opaque", "data": {"a": "AAAA"}, "stringData": {"b": "c"}}),
        ),
    ]
}

const QUERIES: &[&str] = &[
    "",
    "dryRun=All",
    "fieldValidation=Strict",
    "fieldManager=x",
    "limit=-1",
    "limit=9223372036854775807",
    "watch=false",
    "labelSelector=a%3D%3D%ff",
    "fieldSelector=metadata.name%3Dx%5C",
    "continue=e30",
    "continue=eyJydiI6MSwic3RhcnQiOiIvIn0",
    "continue=eyJydiI6MCwic3RhcnQiOiJcdTAwMDAiLCJsZWZ0IjoxODQ0Njc0NDA3MzcwOTU1MTYxNX0",
    "resourceVersion=1&limit=1",
    "watch=true&sendInitialEvents=false&resourceVersionMatch=NotOlderThan&timeoutSeconds=1",
    "orphanDependents=maybe&dryRun=All",
    "propagationPolicy=Foreground",
    "gracePeriodSeconds=-9223372036854775808",
    "gracePeriodSeconds=9223372036854775807",
    "resourceVersion=0&resourceVersionMatch=NotOlderThan",
    "timeoutSeconds=9223372036854775807",
    "&&==&%",
    "pretty=true",
];
const CONTENT_TYPES: &[&str] =
    &[JSON, YAML, MERGE, STRATEGIC, JSON_PATCH, "", "application/json; charset=utf-8", "\u{7f}x"];
const PATH_SUFFIXES: &[&str] = &[
    "",
    "/x",
    "/a",
    "/p",
    "/x/status",
    "/x/scale",
    "/x/binding",
    "/x/eviction",
    "/x/log",
    "/x/exec",
    "/x/resize",
    "/x/ephemeralcontainers",
    "/x/proxy",
    "/x:y:z/proxy/%2e%2e/%00",
    "/x/token",
    "//",
    "/%2e%2e/x",
    "/x?includeObject=None",
];
const METHODS: &[Method] = &[Method::POST, Method::PUT, Method::PATCH, Method::DELETE, Method::GET];
const ACCEPTS: &[&str] = &[
    "application/json",
    "application/yaml",
    "application/json;as=Table;v=v1;g=meta.k8s.io",
    "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io",
    "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io",
];

/// The random choices that make up one request.
#[derive(Clone, Debug)]
struct FuzzCase {
    sample: prop::sample::Index,
    changes: Vec<(prop::sample::Index, Option<Value>)>,
    method: prop::sample::Index,
    path_suffix: prop::sample::Index,
    query: prop::sample::Index,
    content_type: prop::sample::Index,
    accept: prop::sample::Index,
    /// Bytes of the body that are overwritten.
    noise: Vec<(prop::sample::Index, u8)>,
    plain: bool,
}

fn fuzz_case() -> impl Strategy<Value = FuzzCase> {
    let index = any::<prop::sample::Index>;
    let changes = prop::collection::vec((index(), prop::option::of(edge_case_value())), 0..3);
    let noise = prop_oneof![4 => Just(Vec::new()), 1 => prop::collection::vec((index(), any::<u8>()), 1..4)];
    (index(), changes, index(), index(), index(), index(), index(), noise, any::<bool>()).prop_map(
        |(sample, changes, method, path_suffix, query, content_type, accept, noise, plain)| FuzzCase {
            sample,
            changes,
            method,
            path_suffix,
            query,
            content_type,
            accept,
            noise,
            plain,
        },
    )
}

fn build_request(shot: &FuzzCase) -> Request<Full<bytes::Bytes>> {
    let samples = sample_objects();
    let (path, _, object) = &samples[shot.sample.index(samples.len())];
    let mut object = object.clone();
    for (field, change) in &shot.changes {
        let mut pointers = Vec::new();
        collect_pointers(&object, "", &mut pointers);
        let pointer = &pointers[field.index(pointers.len())];
        if let Some(target) = object.pointer_mut(pointer) {
            *target = change.clone().unwrap_or_else(|| json!({"deeper": [target.take()]}));
        }
    }
    let mut body = object.to_string().into_bytes();
    for (at, byte) in &shot.noise {
        let at = at.index(body.len());
        body[at] = *byte;
    }
    let method = METHODS[shot.method.index(METHODS.len())].clone();
    // Half of the cases use a valid path and content type, so that many reach per-kind validation.
    let (path_suffix, content_type) = match (shot.plain, &method) {
        (true, &Method::POST) => ("", JSON),
        (true, &Method::PATCH) => ("/x", [MERGE, STRATEGIC][shot.content_type.index(2)]),
        (true, _) => ("/x", JSON),
        (false, _) => (
            PATH_SUFFIXES[shot.path_suffix.index(PATH_SUFFIXES.len())],
            CONTENT_TYPES[shot.content_type.index(CONTENT_TYPES.len())],
        ),
    };
    let query = QUERIES[shot.query.index(QUERIES.len())];
    let join = if path_suffix.contains('?') { '&' } else { '?' };
    let mut request = Request::builder().method(method).uri(format!("{path}{path_suffix}{join}{query}"));
    if let Ok(content_type) = http::HeaderValue::from_bytes(content_type.as_bytes()) {
        request = request.header(header::CONTENT_TYPE, content_type);
    }
    request = request.header(header::ACCEPT, ACCEPTS[shot.accept.index(ACCEPTS.len())]);
    request.body(Full::new(body.into())).expect("a request")
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, failure_persistence: None, max_shrink_iters: 200, ..ProptestConfig::default() })]

    /// A panic would produce a 500 response.
    #[test]
    fn no_request_causes_an_internal_error(cases in prop::collection::vec(fuzz_case(), 60)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().expect("a runtime");
        runtime.block_on(async {
            let api = seeded_api().await;
            for case in &cases {
                let request = build_request(case);
                let description = format!("{} {}", request.method(), request.uri());
                let response = api.raw(Identity::admin(), request).await;
                let code = response.status().as_u16();
                let body = response.into_body();
                // The timeout ends watches; other bodies are read to completion.
                let bytes = tokio::time::timeout(std::time::Duration::from_secs(1), body.collect()).await;
                let text = bytes.ok().and_then(Result::ok).map(|all| String::from_utf8_lossy(&all.to_bytes()).into_owned());
                // A proxy backend may be unavailable.
                let acceptable = code < 500 || (code == 503 && description.contains("/proxy"));
                prop_assert!(acceptable, "{description}: {code} {}", text.unwrap_or_default());
            }
            // Every accepted object can be read back.
            for (path, ..) in sample_objects() {
                for accept in ACCEPTS {
                    let request = Request::get(path).header(header::ACCEPT, *accept).body(Full::default()).expect("a request");
                    let code = api.raw(Identity::admin(), request).await.status().as_u16();
                    prop_assert_eq!(code, 200, "{} as {}", path, accept);
                }
            }
            Ok(())
        })?;
    }
}

#[tokio::test(start_paused = true)]
async fn body_is_read_after_authorization_and_with_a_timeout() {
    let api = Api::new().await;
    for (user, code, max_secs) in [(Identity::anonymous(), 403, 2), (Identity::admin(), 504, 61)] {
        let start = tokio::time::Instant::now();
        let body = futures::stream::pending::<Result<Frame<Bytes>, Infallible>>();
        let request = Request::post(MAPS).header(header::CONTENT_TYPE, JSON).body(StreamBody::new(body));
        let response = api.server.service(user).oneshot(request.expect("a request")).await.expect("a response");
        assert_eq!(response.status().as_u16(), code);
        assert!(start.elapsed().as_secs() < max_secs, "{code} after {:?}", start.elapsed());
    }
}

#[tokio::test]
async fn body_of_forbidden_request_is_not_buffered() {
    let api = Api::new().await;
    let chunks_read = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&chunks_read);
    let body = futures::stream::iter((0..1000).map(move |_| {
        count.fetch_add(1, Ordering::Relaxed);
        Ok::<_, Infallible>(Frame::data(Bytes::from_static(&[b' '; 1 << 16])))
    }));
    let request = Request::post(MAPS).header(header::CONTENT_TYPE, JSON).body(StreamBody::new(body));
    let service = api.server.service(Identity::anonymous());
    let response = service.oneshot(request.expect("a request")).await.expect("a response");
    assert_eq!((response.status().as_u16(), chunks_read.load(Ordering::Relaxed)), (403, 0));
}

#[tokio::test]
async fn patches_cannot_exceed_the_object_size_limit() {
    let api = Api::new().await;
    let path = "/api/v1/namespaces/default/events/e";
    let event = json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}});
    assert_eq!(api.post("/api/v1/namespaces/default/events", &event).await.0, 201);
    let mut codes = Vec::new();
    for step in 0..4 {
        let patch = json!({"metadata": {"labels": null}, "message": "x".repeat((1 + step) * 500_000)}).to_string();
        codes.push(api.send(Method::PATCH, path, "application/merge-patch+json", patch).await.0);
    }
    assert_eq!(codes, [200, 200, 200, 413]);
    let patch = json!({"message": "x".repeat(2_000_000)}).to_string();
    let (code, response) =
        api.send(Method::PATCH, &format!("{path}?dryRun=All"), "application/merge-patch+json", patch).await;
    assert_eq!((code, &response["reason"]), (413, &json!("RequestEntityTooLarge")), "{response}");
    assert_eq!(api.get(path).await.1["message"].as_str().map(str::len), Some(1_500_000), "the object is unchanged");
    assert_eq!(api.delete(path).await.0, 200);
}

#[tokio::test]
async fn errors_for_invalid_utf8_and_huge_maps_are_bounded() {
    let api = seeded_api().await;
    let keys = |prefix: &str| (0..100_000).map(|number| (format!("{prefix}{number}"), "")).collect::<Value>();
    let strict = format!("{MAPS}?fieldValidation=Strict");
    for (body, expected) in [
        (b"{\"metadata\": {\"name\": \"\xff\xfe\"}}".to_vec(), 400),
        (with_field(config_map("b"), "/metadata", keys("unknown")).into_bytes(), 400),
        (with_field(config_map("b"), "/data", keys("?")).into_bytes(), 422),
        (with_field(config_map("b"), "/data", keys("long-key")).into_bytes(), 413),
    ] {
        let (code, response) = api.send(Method::POST, &strict, JSON, body).await;
        let response = response.to_string();
        assert!(code == expected && response.len() < 1 << 20, "{code}, {} bytes: {response:.300}", response.len());
    }
}
