//! Body encodings (protobuf, YAML and pretty JSON) for objects, lists and errors.

use std::time::Duration;

use bytes::Bytes;
use corten_api::protobuf::{MEDIA_TYPE as PROTOBUF, Protobuf};
use corten_api::schema::Schema;
use corten_apiserver::Identity;
use futures::StreamExt;
use http::header::{ACCEPT, CONTENT_TYPE};
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};

use crate::common::Api;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

struct Client {
    api: Api,
    protobuf: Protobuf,
}

impl Client {
    async fn new() -> Self {
        Self { api: Api::new().await, protobuf: Protobuf::build(&Schema::build()) }
    }

    /// Sends a request and returns the response's status code, content type and body.
    async fn request(&self, method: Method, path: &str, accept: &str, body: Vec<u8>) -> (u16, String, Bytes) {
        let request = Request::builder().method(method).uri(path).header(CONTENT_TYPE, PROTOBUF).header(ACCEPT, accept);
        let request = request.body(Full::new(body.into())).expect("a request");
        let response = self.api.raw(Identity::admin(), request).await;
        let content_type = response.headers()[CONTENT_TYPE].to_str().expect("text").to_owned();
        let code = response.status().as_u16();
        (code, content_type, response.into_body().collect().await.expect("a body").to_bytes())
    }

    /// Sends a protobuf request and decodes the protobuf response to JSON.
    async fn request_protobuf(&self, method: Method, path: &str, body: Vec<u8>) -> (u16, Value) {
        let (code, content_type, bytes) = self.request(method, path, PROTOBUF, body).await;
        assert_eq!(content_type, PROTOBUF, "{path}: {}", String::from_utf8_lossy(&bytes));
        (code, self.protobuf.decode(&bytes, None).unwrap_or_else(|error| panic!("{path}: {error}")).value)
    }

    fn encode_config_map(&self, name: &str) -> Vec<u8> {
        let map =
            json!({"metadata": {"name": name, "labels": {"a": "b"}}, "data": {"k": "v"}, "binaryData": {"b": "AAE="}});
        self.protobuf.encode("v1", "ConfigMap", map.to_string().as_bytes()).expect("encodes")
    }
}

#[tokio::test]
async fn objects_are_written_and_read_in_protobuf() {
    let client = Client::new().await;
    let (code, created) = client.request_protobuf(Method::POST, MAPS, client.encode_config_map("one")).await;
    assert_eq!((code, &created["binaryData"]["b"]), (201, &json!("AAE=")));
    let object_path = format!("{MAPS}/one");
    let (_, read) = client.request_protobuf(Method::GET, &object_path, vec![]).await;
    let (_, plain) = client.api.get(&object_path).await;
    assert_eq!(read, plain);

    let mut changed = plain;
    changed["data"]["k"] = "w".into();
    let body = client.protobuf.encode("v1", "ConfigMap", changed.to_string().as_bytes()).expect("encodes");
    let (code, updated) = client.request_protobuf(Method::PUT, &object_path, body).await;
    assert_eq!((code, &updated["data"]["k"]), (200, &json!("w")));

    let (code, list) = client.request_protobuf(Method::GET, MAPS, vec![]).await;
    assert_eq!((code, list["kind"].as_str(), list["apiVersion"].as_str()), (200, Some("ConfigMapList"), Some("v1")));
    let names: Vec<&str> =
        list["items"].as_array().expect("items").iter().filter_map(|i| i["metadata"]["name"].as_str()).collect();
    assert!(names.contains(&"one"), "{names:?}");
    assert_eq!(list["metadata"]["resourceVersion"], updated["metadata"]["resourceVersion"]);

    let options = client.protobuf.encode("v1", "DeleteOptions", br#"{"preconditions":{"uid":"no"}}"#).expect("encodes");
    let (code, rejected) = client.request_protobuf(Method::DELETE, &object_path, options).await;
    assert_eq!((code, rejected["reason"].as_str()), (409, Some("Conflict")));
    let options = client.protobuf.encode("v1", "DeleteOptions", br#"{"gracePeriodSeconds":0}"#).expect("encodes");
    let (code, deleted) = client.request_protobuf(Method::DELETE, &object_path, options).await;
    assert_eq!((code, deleted["status"].as_str()), (200, Some("Success")));
}

/// Creates a Deployment with explicit zero-valued fields and returns the response.
async fn create_deployment(api: &Api) -> Value {
    let amount = json!({"resourceFieldRef": {"resource": "limits.cpu"}});
    let env = json!([{"name": "X", "value": ""}, {"name": "Y", "valueFrom": amount}]);
    let container = json!({"name": "c", "image": "i:1", "stdin": false, "env": env});
    let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": {
        "metadata": {"labels": {"a": "b"}}, "spec": {"hostNetwork": false, "dnsPolicy": "", "containers": [container]}}});
    let (code, created) = api.post(DEPLOYMENTS, &json!({"metadata": {"name": "d"}, "spec": spec})).await;
    assert_eq!(code, 201, "{created}");
    created
}

#[tokio::test]
async fn omitempty_zero_values_are_not_stored() {
    let api = Api::new().await;
    let (created, object_path) = (create_deployment(&api).await, format!("{DEPLOYMENTS}/d"));
    let pod = &created["spec"]["template"]["spec"];
    assert_eq!((pod.get("hostNetwork"), &pod["dnsPolicy"]), (None, &json!("ClusterFirst")), "{pod}");
    assert_eq!((pod["containers"][0].get("stdin"), &pod["containers"][0]["env"][0]), (None, &json!({"name": "X"})));
    let empty = json!({"spec": {"paused": false, "template": {"spec": {"hostPID": false, "nodeSelector": {}}}}});
    for (content_type, patch) in [
        ("application/merge-patch+json", empty.clone()),
        ("application/strategic-merge-patch+json", empty),
        ("application/json-patch+json", json!([{"op": "add", "path": "/spec/minReadySeconds", "value": 0}])),
    ] {
        assert_eq!(
            api.send(Method::PATCH, &object_path, content_type, patch.to_string()).await,
            (200, created.clone()),
            "{content_type}"
        );
    }
    // A manager that applies a zero value still owns the field.
    let config = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"},
        "spec": {"paused": false}});
    let (path, content_type) = (format!("{object_path}?fieldManager=a"), "application/apply-patch+yaml");
    let (code, applied) = api.send(Method::PATCH, &path, content_type, config.to_string()).await;
    assert_eq!((code, &applied["spec"]), (200, &created["spec"]), "{applied}");
    assert!(applied["metadata"]["managedFields"].to_string().contains("f:paused"), "{applied}");
    assert_eq!(
        api.send(Method::PATCH, &path, content_type, config.to_string()).await,
        (200, applied),
        "a repeated apply is a no-op"
    );
}

#[tokio::test]
async fn fields_without_omitempty_are_always_present() {
    let client = Client::new().await;
    let roles = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles";
    let ingresses = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
    let spec = json!({"defaultBackend": {"service": {"name": "s", "port": {"number": 80}}}});
    for (path, object, field, expected) in [
        (roles, json!({"metadata": {"name": "a"}}), "rules", Value::Null),
        (ingresses, json!({"metadata": {"name": "a"}, "spec": spec}), "status", json!({"loadBalancer": {}})),
    ] {
        let (code, created) = client.api.post(path, &object).await;
        assert_eq!((code, created.get(field)), (201, Some(&expected)), "{created}");
        let object_path = format!("{path}/a");
        assert_eq!(
            client.request_protobuf(Method::GET, &object_path, vec![]).await,
            (200, created.clone()),
            "the same in protobuf"
        );
        let again = client.api.send(Method::PUT, &object_path, "application/json", object.to_string()).await;
        assert_eq!(again, (200, created), "omitting the field is a no-op");
    }
    // Controllers' JSON patches rely on the parent fields being present.
    let patch = json!([{"op": "add", "path": "/status/loadBalancer/ingress", "value": [{"ip": "10.0.0.1"}]}]);
    let path = format!("{ingresses}/a/status");
    let (code, patched) = client.api.send(Method::PATCH, &path, "application/json-patch+json", patch.to_string()).await;
    assert_eq!((code, &patched["status"]["loadBalancer"]["ingress"][0]["ip"]), (200, &json!("10.0.0.1")), "{patched}");
}

#[tokio::test]
async fn normalizing_a_stored_object_does_not_bump_generation() {
    let api = Api::new().await;
    let created = create_deployment(&api).await;
    let key = Bytes::from_static(b"/registry/deployments/default/d");
    let stored = api.store.snapshot().get(&key).expect("the stored object").value.clone();
    let stored = String::from_utf8(stored.to_vec()).expect("text");
    let earlier = stored.replacen(r#""containers":"#, r#""hostNetwork":false,"containers":"#, 1);
    let earlier = earlier.replacen(r#","divisor":"0""#, "", 1);
    assert!(earlier.contains("hostNetwork") && !earlier.contains("divisor"), "{earlier}");
    let put = corten_store::Op::Put { key, value: earlier.into(), stamp: None, lease: 0 };
    api.store.transact(corten_store::Txn { compare: vec![], then: vec![put] }).await.expect("written");
    let label = r#"{"metadata":{"labels":{"new":"label"}}}"#;
    let (code, object) =
        api.send(Method::PATCH, &format!("{DEPLOYMENTS}/d"), "application/merge-patch+json", label).await;
    assert_eq!((code, &object["metadata"]["generation"]), (200, &json!(1)), "{object}");
    assert_eq!(object["spec"], created["spec"]);
}

#[tokio::test]
async fn protobuf_update_omitting_zero_values_keeps_spec() {
    let client = Client::new().await;
    let mut created = create_deployment(&client.api).await;
    created["metadata"]["labels"] = json!({"new": "label"});
    let body = client.protobuf.encode("apps/v1", "Deployment", created.to_string().as_bytes()).expect("encodes");
    let object_path = format!("{DEPLOYMENTS}/d");
    let (code, response) = client.request_protobuf(Method::PUT, &object_path, body).await;
    assert_eq!(code, 200, "{response}");
    let (_, updated) = client.api.get(&object_path).await;
    assert_eq!(updated["metadata"]["labels"], created["metadata"]["labels"]);
    assert_eq!((&updated["metadata"]["generation"], &updated["spec"]), (&json!(1), &created["spec"]));
}

#[tokio::test]
async fn protobuf_client_omitting_zero_values_can_resize_pod() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let client = Client::new().await;
    let account = json!({"metadata": {"name": "default"}, "automountServiceAccountToken": false});
    client.api.post("/api/v1/namespaces/default/serviceaccounts", &account).await;
    let container = json!({"name": "c", "image": "i:1", "stdin": false, "env": [{"name": "X", "value": ""}],
        "resources": {"requests": {"cpu": "20m"}}});
    let spec = json!({"hostNetwork": false, "containers": [container]});
    let (code, mut pod) = client.api.post(PODS, &json!({"metadata": {"name": "p"}, "spec": spec})).await;
    assert_eq!(code, 201, "{pod}");
    pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = "25m".into();
    let body = client.protobuf.encode("v1", "Pod", pod.to_string().as_bytes()).expect("encodes");
    let (code, response) = client.request_protobuf(Method::PUT, &format!("{PODS}/p/resize"), body).await;
    assert_eq!(code, 200, "{response}");
    let (_, resized) = client.api.get(&format!("{PODS}/p")).await;
    assert_eq!((&resized["metadata"]["generation"], &resized["spec"]), (&json!(2), &pod["spec"]));
}

#[tokio::test]
async fn errors_discovery_and_tokens_support_protobuf() {
    let client = Client::new().await;
    let (code, status) = client.request_protobuf(Method::GET, &format!("{MAPS}/none"), vec![]).await;
    assert_eq!(
        (code, status["kind"].as_str(), status["details"]["name"].as_str()),
        (404, Some("Status"), Some("none"))
    );
    let (code, group) = client.request_protobuf(Method::GET, "/apis/apps", vec![]).await;
    assert_eq!((code, group["name"].as_str()), (200, Some("apps")));
    let (code, resources) = client.request_protobuf(Method::GET, "/apis/apps/v1", vec![]).await;
    assert_eq!((code, resources["resources"][0]["verbs"].is_array()), (200, true));
    let account = client.protobuf.encode("v1", "ServiceAccount", br#"{"metadata":{"name":"a"}}"#).expect("encodes");
    client.request_protobuf(Method::POST, "/api/v1/namespaces/default/serviceaccounts", account).await;
    let token_request =
        client.protobuf.encode("authentication.k8s.io/v1", "TokenRequest", br#"{"spec":{"audiences":["x"]}}"#);
    let path = "/api/v1/namespaces/default/serviceaccounts/a/token";
    let (code, token) = client.request_protobuf(Method::POST, path, token_request.expect("encodes")).await;
    assert_eq!((code, token["status"]["token"].is_string()), (201, true), "{token}");
}

#[tokio::test]
async fn discovery_supports_protobuf_and_version_is_json_only() {
    let client = Client::new().await;
    let (code, core) = client.request_protobuf(Method::GET, "/api", vec![]).await;
    assert_eq!((code, &core["versions"]), (200, &json!(["v1"])));
    let (code, groups) = client.request_protobuf(Method::GET, "/apis", vec![]).await;
    assert_eq!((code, groups["groups"][0]["name"].is_string()), (200, true));
    for accept in [PROTOBUF, "application/yaml", "application/json"] {
        let (code, content_type, bytes) = client.request(Method::GET, "/version", accept, vec![]).await;
        let version: Value = serde_json::from_slice(&bytes).expect("JSON");
        assert_eq!(
            (code, content_type.as_str(), &version["minor"]),
            (200, "application/json", &json!("36")),
            "{accept}"
        );
    }
}

#[tokio::test]
async fn tables_are_json_and_partial_metadata_supports_protobuf() {
    let client = Client::new().await;
    client.request_protobuf(Method::POST, MAPS, client.encode_config_map("one")).await;
    let tables = format!("{PROTOBUF};as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1;g=meta.k8s.io");
    let (_, content_type, bytes) = client.request(Method::GET, MAPS, &tables, vec![]).await;
    assert!(content_type.starts_with("application/json"), "{content_type}");
    let table: Value = serde_json::from_slice(&bytes).expect("JSON");
    assert_eq!(table["kind"], "Table");
    for version in ["v1", "v1beta1"] {
        let accept = format!("{PROTOBUF};as=PartialObjectMetadataList;v={version};g=meta.k8s.io");
        let (_, content_type, bytes) = client.request(Method::GET, MAPS, &accept, vec![]).await;
        assert_eq!(content_type, PROTOBUF);
        let list = client.protobuf.decode(&bytes, None).expect("decodes").value;
        assert_eq!(list["apiVersion"], format!("meta.k8s.io/{version}"));
        let one = list["items"].as_array().expect("items").iter().find(|item| item["metadata"]["name"] == "one");
        assert_eq!(one.expect("the listed item")["metadata"]["labels"], json!({"a": "b"}));
    }
}

#[tokio::test]
async fn unsupported_media_types_get_upstream_errors() {
    let client = Client::new().await;
    let (code, _, bytes) = client.request(Method::GET, MAPS, "image/png", vec![]).await;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    assert!(code == 406 && text.contains("only the following media types are accepted: application/json, application/yaml, application/vnd.kubernetes.protobuf"), "{text}");
    let (code, rejected) = client.api.send(Method::POST, MAPS, "image/png", "x").await;
    let message = rejected["message"].as_str().unwrap_or_default();
    assert!(
        code == 415
            && message.ends_with(
                "accepted media types include: application/json, application/yaml, application/vnd.kubernetes.protobuf"
            ),
        "{message}"
    );
    for body in [&b"k8s\0\x0a\xff"[..], b"k8s\0\x12\x02\x0a\x05", b"k8s"] {
        let (code, rejected) = client.request_protobuf(Method::POST, MAPS, body.to_vec()).await;
        assert_eq!((code, rejected["reason"].as_str()), (400, Some("BadRequest")), "{rejected}");
    }
}

#[tokio::test]
async fn responses_support_pretty_json_and_yaml() {
    let client = Client::new().await;
    client.request_protobuf(Method::POST, MAPS, client.encode_config_map("one")).await;
    let path = format!("{MAPS}/one?pretty=true");
    let (_, _, bytes) = client.request(Method::GET, &path, "application/json", vec![]).await;
    assert!(bytes.starts_with(b"{\n  \"apiVersion\": \"v1\",\n"), "{}", String::from_utf8_lossy(&bytes));
    let (_, content_type, bytes) = client.request(Method::GET, MAPS, "application/yaml", vec![]).await;
    let text = String::from_utf8_lossy(&bytes).into_owned();
    assert!(content_type == "application/yaml" && text.contains("kind: ConfigMapList"), "{text}");
}

/// Reads at least `count` watch events and returns them as JSON.
async fn watch_events(client: &Client, path: &str, accept: &str, count: usize) -> Vec<Value> {
    let request = Request::get(path).header(ACCEPT, accept).body(Full::default()).expect("a request");
    let response = client.api.raw(Identity::admin(), request).await;
    let binary = response.headers()[CONTENT_TYPE].to_str().expect("text").starts_with(PROTOBUF);
    assert_eq!(binary, accept.contains(PROTOBUF));
    let (mut chunks, mut bytes, mut events) =
        (Box::pin(response.into_body().into_data_stream()), Vec::new(), Vec::new());
    while events.len() < count {
        let chunk = tokio::time::timeout(Duration::from_secs(5), chunks.next()).await.expect("in time");
        bytes.extend_from_slice(&chunk.expect("a chunk").expect("bytes"));
        loop {
            let end = if binary {
                bytes.get(..4).map(|length| 4 + u32::from_be_bytes(length.try_into().expect("four")) as usize)
            } else {
                bytes.iter().position(|&byte| byte == b'\n').map(|at| at + 1)
            };
            let Some(end) = end.filter(|&end| end <= bytes.len()) else { break };
            let frame: Vec<u8> = bytes.drain(..end).collect();
            events.push(if binary {
                decode_event(client, &frame[4..])
            } else {
                serde_json::from_slice(&frame).expect("JSON")
            });
        }
    }
    events
}

/// Decodes a protobuf watch event, adding the envelope that watch frames lack.
fn decode_event(client: &Client, frame: &[u8]) -> Value {
    let mut body = b"k8s\0\x0a\x10\x0a\x02v1\x12\x0aWatchEvent".to_vec();
    body.push(0x12);
    let mut length = frame.len();
    while length >= 0x80 {
        body.push(u8::try_from(length & 0x7f).expect("small") | 0x80);
        length >>= 7;
    }
    body.push(u8::try_from(length).expect("small"));
    body.extend_from_slice(frame);
    client.protobuf.decode(&body, None).expect("decodes").value
}

#[tokio::test]
async fn watch_events_match_across_encodings() {
    let client = Client::new().await;
    client.request_protobuf(Method::POST, MAPS, client.encode_config_map("one")).await;
    client.request_protobuf(Method::POST, MAPS, client.encode_config_map("two")).await;
    client.request_protobuf(Method::DELETE, &format!("{MAPS}/one"), vec![]).await;
    let path = format!("{MAPS}?watch=1&resourceVersion=2&labelSelector=a%3Db");
    let plain = watch_events(&client, &path, "application/json", 3).await;
    let summaries: Vec<String> =
        plain.iter().map(|e| format!("{} {}", e["type"], e["object"]["metadata"]["name"])).collect();
    assert_eq!(summaries, [r#""ADDED" "one""#, r#""ADDED" "two""#, r#""DELETED" "one""#]);
    // The first pass encodes the events; the second reads the cached encodings.
    for _ in 0..2 {
        let binary = watch_events(&client, &path, PROTOBUF, 3).await;
        for (left, right) in plain.iter().zip(&binary) {
            assert_eq!((&left["type"], &left["object"]), (&right["type"], &right["object"]));
        }
        let partial = format!("{PROTOBUF};as=PartialObjectMetadata;v=v1;g=meta.k8s.io");
        let partial = watch_events(&client, &path, &partial, 3).await;
        assert_eq!(partial[2]["object"]["kind"], "PartialObjectMetadata");
        assert_eq!(partial[2]["object"]["metadata"], plain[2]["object"]["metadata"]);
        let table = watch_events(&client, &path, "application/json;as=Table;v=v1;g=meta.k8s.io", 3).await;
        assert!(
            table[0]["object"]["columnDefinitions"].is_array() && table[1]["object"]["columnDefinitions"].is_null()
        );
        assert_eq!(table[2]["object"]["rows"][0]["cells"][0], "one");
        assert_eq!(
            table[2]["object"]["metadata"]["resourceVersion"],
            plain[2]["object"]["metadata"]["resourceVersion"]
        );
    }
    let (code, _, bytes) = client.request(Method::GET, &path, "application/yaml", vec![]).await;
    assert_eq!((code, String::from_utf8_lossy(&bytes).contains("application/json;stream=watch")), (406, true));
}

#[tokio::test]
async fn large_initial_watch_state_is_streamed_in_order() {
    let client = Client::new().await;
    let padding = "x".repeat(1000);
    for n in 0..300 {
        let map = json!({"metadata": {"name": format!("m{n:03}"), "namespace": "default"}, "data": {"k": padding}});
        assert_eq!(client.api.post(MAPS, &map).await.0, 201);
    }
    for accept in ["application/json", PROTOBUF] {
        let path =
            format!("{MAPS}?watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true");
        // The ConfigMaps, the root CA ConfigMap if it exists, and the bookmark.
        let events = watch_events(&client, &path, accept, 301).await;
        let names: Vec<&str> = events.iter().filter_map(|e| e["object"]["metadata"]["name"].as_str()).collect();
        let ours = names.iter().filter(|name| name.starts_with('m')).count();
        assert_eq!(ours, 300);
        assert!(names.is_sorted());
        let last = events.last().expect("some");
        assert!(
            last["type"] == "ADDED" || last["object"]["metadata"]["annotations"]["k8s.io/initial-events-end"] == "true"
        );
    }
    let (_, list) = client.api.get(MAPS).await;
    let item = list["items"].as_array().and_then(|items| items.last()).expect("items");
    assert_eq!((item["kind"].is_null(), item["metadata"]["name"].as_str()), (true, Some("m299")));
}
