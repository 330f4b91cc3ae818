//! Kinds with special handling: views of a hub version, virtual (unstored) kinds, and create on PUT.

use std::io;

use async_trait::async_trait;
use corten_api::api::core::v1::Node;
use corten_apiserver::{NodeDialer, NodeStream};
use http::Method;
use serde_json::{Value, json};

use crate::common::Api;

const JSON: &str = "application/json";
const CORE: &str = "/api/v1/namespaces/default/events";
const GROUPED: &str = "/apis/events.k8s.io/v1/namespaces/default/events";

fn event(name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": name}, "reason": "Started", "message": "text",
        "involvedObject": {"kind": "Pod", "namespace": "default", "name": "a"}, "count": 3, "type": "Normal"})
}

#[tokio::test]
async fn event_is_served_in_both_api_groups() {
    let api = Api::new().await;
    let (code, created) = api.post(CORE, &event("a")).await;
    assert_eq!(code, 201, "{created}");
    let (code, fetched) = api.get(&format!("{GROUPED}/a")).await;
    assert_eq!((code, &fetched["apiVersion"]), (200, &json!("events.k8s.io/v1")), "{fetched}");
    assert_eq!((&fetched["note"], &fetched["regarding"]["name"]), (&json!("text"), &json!("a")));
    assert_eq!((&fetched["deprecatedCount"], &fetched["involvedObject"]), (&json!(3), &Value::Null));
    assert_eq!(fetched["metadata"], created["metadata"], "it is the same object");

    let grouped = json!({"metadata": {"name": "b"}, "regarding": {"kind": "Pod", "namespace": "default", "name": "b"},
        "note": "other", "reason": "R", "type": "Warning", "eventTime": "2026-01-01T00:00:00.000001Z",
        "reportingController": "example.com/c", "reportingInstance": "i", "action": "Try"});
    let (code, response) = api.post(GROUPED, &grouped).await;
    assert_eq!((code, &response["kind"], &response["note"]), (201, &json!("Event"), &json!("other")), "{response}");
    assert_eq!(api.get(&format!("{CORE}/b")).await.1["message"], "other");

    let path = format!("{GROUPED}/b");
    let merge = async |path: &str, patch: &'static str| {
        api.send(Method::PATCH, path, "application/merge-patch+json", patch).await.0
    };
    assert_eq!(merge(&path, r#"{"note":"patched"}"#).await, 422, "only the series can change in this group");
    assert_eq!(merge(&format!("{CORE}/b"), r#"{"message":"patched"}"#).await, 200);

    let (_, list) = api.get(&format!("{GROUPED}?fieldSelector=regarding.name%3Db")).await;
    assert_eq!((&list["apiVersion"], &list["kind"]), (&json!("events.k8s.io/v1"), &json!("EventList")));
    let notes: Vec<&Value> = list["items"].as_array().expect("items").iter().map(|item| &item["note"]).collect();
    assert_eq!(notes, ["patched"]);
    assert_eq!(
        api.get(&format!("{CORE}?fieldSelector=regarding.name%3Db")).await.0,
        400,
        "the core group uses different field names"
    );
    assert_eq!(api.watch_events(&format!("{GROUPED}?watch=1"), 2).await, ["ADDED a", "ADDED b"]);
    let (code, _) = api.delete(&path).await;
    assert_eq!((code, api.get(&format!("{CORE}/b")).await.0), (200, 404));
}

#[tokio::test]
async fn deprecated_usage_returns_warnings() {
    let api = Api::new().await;
    let endpoints = "299 - \"v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice\"";
    let job = "299 - \"child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove them or set propagationPolicy=Orphan to suppress this warning\"";
    for (method, path, expected) in [
        (Method::GET, "/api/v1/componentstatuses", Some("299 - \"v1 ComponentStatus is deprecated in v1.19+\"")),
        (Method::GET, "/api/v1/namespaces/default/endpoints", Some(endpoints)),
        (Method::GET, "/api/v1/endpoints", Some(endpoints)),
        (Method::GET, "/api/v1/namespaces", None),
        (Method::DELETE, "/apis/batch/v1/namespaces/default/jobs", Some(job)),
        (Method::DELETE, "/apis/batch/v1/namespaces/default/jobs?propagationPolicy=Background", None),
    ] {
        let request = http::Request::builder().method(method).uri(path);
        let request = request.body(http_body_util::Full::default()).expect("a request");
        let response = api.raw(corten_apiserver::Identity::admin(), request).await;
        let warning = response.headers().get(http::header::WARNING).and_then(|warning| warning.to_str().ok());
        assert_eq!((response.status().as_u16(), warning), (200, expected), "{path}");
    }
}

#[tokio::test]
async fn component_statuses_and_bindings_are_served_without_storage() {
    let api = Api::new().await;
    let (code, list) = api.get("/api/v1/componentstatuses").await;
    assert_eq!((code, &list["kind"]), (200, &json!("ComponentStatusList")), "{list}");
    assert_eq!(list["items"][0]["metadata"]["name"], "etcd-0");
    api.server.add_component("scheduler", || Err("it sleeps".to_owned()));
    let (_, component) = api.get("/api/v1/componentstatuses/scheduler").await;
    assert_eq!(
        (&component["conditions"][0]["status"], &component["conditions"][0]["error"]),
        (&json!("False"), &json!("it sleeps"))
    );
    assert_eq!(api.get("/api/v1/componentstatuses/other").await.0, 404);
    assert_eq!(api.delete("/api/v1/componentstatuses/scheduler").await.0, 405);

    let account = json!({"metadata": {"name": "default"}});
    api.post("/api/v1/namespaces/default/serviceaccounts", &account).await;
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "web:1"}]}});
    assert_eq!(api.post("/api/v1/namespaces/default/pods", &pod).await.0, 201);
    let binding = json!({"metadata": {"name": "p"}, "target": {"kind": "Node", "name": "n"}});
    assert_eq!(api.post("/api/v1/namespaces/default/bindings", &binding).await.0, 201);
    assert_eq!(api.get("/api/v1/namespaces/default/pods/p").await.1["spec"]["nodeName"], "n");
    assert_eq!(api.get("/api/v1/namespaces/default/bindings").await.0, 405);
}

#[tokio::test]
async fn a_put_creates_where_upstream_allows_it() {
    let api = Api::new().await;
    let lease = json!({"metadata": {"name": "l"}, "spec": {"holderIdentity": "me"}});
    let path = "/apis/coordination.k8s.io/v1/namespaces/default/leases/l";
    let (code, created) = api.send(Method::PUT, path, JSON, lease.to_string()).await;
    assert_eq!((code, &created["spec"]["holderIdentity"]), (201, &json!("me")), "{created}");
    assert_eq!(api.send(Method::PUT, path, JSON, created.to_string()).await.0, 200);
    let other = path.replace("leases/l", "leases/m");
    let mut with_uid = lease.clone();
    with_uid["metadata"]["uid"] = "11111111-2222-3333-4444-555555555555".into();
    with_uid["metadata"]["name"] = "gone".into();
    let deleted_path = "/apis/coordination.k8s.io/v1/namespaces/default/leases/gone";
    assert_eq!(
        api.send(Method::PUT, deleted_path, JSON, with_uid.to_string()).await.0,
        409,
        "a PUT with a UID does not create"
    );
    assert_eq!(api.send(Method::PUT, &other, JSON, lease.to_string()).await.0, 400, "another name");
    let map = json!({"metadata": {"name": "m"}});
    assert_eq!(api.send(Method::PUT, "/api/v1/namespaces/default/configmaps/m", JSON, map.to_string()).await.0, 404);
}

/// Dialer for fake kubelets that report node and pod usage. The node `silent` is unreachable.
struct MetricsDialer;

#[async_trait]
impl NodeDialer for MetricsDialer {
    async fn dial(&self, node: &Node) -> io::Result<Box<dyn NodeStream>> {
        let name = node.metadata.name.clone().unwrap_or_default();
        if name == "silent" {
            return Err(io::Error::other("it is switched off"));
        }
        let (client, server) = tokio::io::duplex(64 << 10);
        tokio::spawn(async move {
            let service = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
                let measured = json!({"timestamp": "2026-01-01T00:00:00Z", "window": "10.5s"});
                let mut response = measured.clone();
                if request.uri().path() == "/stats/usage/node" {
                    response["usage"] = json!({"cpu": "250000000n", "memory": "2048Ki"});
                } else {
                    // Reports every pod, including those on other nodes.
                    let usage = json!({"cpu": "1500000n", "memory": "1024Ki"});
                    let pod = |uid: &String| {
                        let mut pod = measured.clone();
                        pod["uid"] = uid.as_str().into();
                        pod["containers"] = json!([{"name": "a", "usage": usage}, {"name": "b", "usage": usage}]);
                        pod
                    };
                    let uids = UIDS.lock().clone();
                    response = json!({"items": uids.iter().map(pod).collect::<Vec<_>>()});
                }
                let body = http_body_util::Full::<bytes::Bytes>::new(response.to_string().into());
                async move { Ok::<_, std::convert::Infallible>(http::Response::new(body)) }
            });
            let io = hyper_util::rt::TokioIo::new(server);
            let _ = hyper::server::conn::http1::Builder::new().serve_connection(io, service).await;
        });
        Ok(Box::new(client))
    }
}

/// UIDs of the pods that the fake kubelets report.
static UIDS: parking_lot::Mutex<Vec<String>> = parking_lot::Mutex::new(Vec::new());

#[tokio::test]
async fn metrics_api_queries_kubelets() {
    const METRICS: &str = "/apis/metrics.k8s.io/v1beta1";
    let api = Api::with(None, MetricsDialer).await;
    for node in ["loud", "silent"] {
        api.post("/api/v1/nodes", &json!({"metadata": {"name": node, "labels": {"kind": node}}})).await;
    }
    api.post("/api/v1/namespaces/default/serviceaccounts", &json!({"metadata": {"name": "default"}})).await;
    for (name, node) in [("web", "loud"), ("lost", "silent")] {
        let pod = json!({"metadata": {"name": name, "labels": {"app": name}},
            "spec": {"nodeName": node, "containers": [{"name": "a", "image": "web:1"}, {"name": "b", "image": "web:1"}]}});
        let (code, created) = api.post("/api/v1/namespaces/default/pods", &pod).await;
        assert_eq!(code, 201, "{created}");
        UIDS.lock().push(created["metadata"]["uid"].as_str().expect("a UID").to_owned());
    }
    let (code, nodes) = api.get(&format!("{METRICS}/nodes")).await;
    assert_eq!(
        (code, &nodes["kind"], nodes["items"].as_array().map(Vec::len)),
        (200, &json!("NodeMetricsList"), Some(1))
    );
    assert_eq!(nodes["items"][0]["usage"]["cpu"], "250000000n");
    assert_eq!(nodes["items"][0]["metadata"]["labels"]["kind"], "loud");
    assert_eq!(api.get(&format!("{METRICS}/nodes/loud")).await.1["kind"], "NodeMetrics");
    assert_eq!(api.get(&format!("{METRICS}/nodes/silent")).await.0, 404);
    let names = async |path: &str| {
        let (code, list) = api.get(&format!("{METRICS}/{path}")).await;
        assert_eq!(code, 200, "{list}");
        let items = list["items"].as_array().cloned().unwrap_or_default();
        items.iter().filter_map(|item| item["metadata"]["name"].as_str().map(str::to_owned)).collect::<Vec<_>>()
    };
    // Metrics that `loud` reports for a pod on `silent` are ignored.
    assert_eq!(names("pods").await, ["web"]);
    assert_eq!(names("namespaces/default/pods?labelSelector=app%3Dweb").await, ["web"]);
    assert_eq!(names("namespaces/default/pods?labelSelector=app%3Dother").await, [""; 0]);
    assert_eq!(names("namespaces/other/pods").await, [""; 0]);
    // In a large namespace, the pods come from an index.
    for number in 0..100 {
        let pod = json!({"metadata": {"name": format!("other-{number}"), "labels": {"app": "other"}},
            "spec": {"containers": [{"name": "a", "image": "web:1"}]}});
        assert_eq!(api.post("/api/v1/namespaces/default/pods", &pod).await.0, 201);
    }
    let selected = async |selector: &str| names(&format!("namespaces/default/pods?labelSelector={selector}")).await;
    assert_eq!(selected("app%3Dweb").await, ["web"]);
    assert_eq!(selected("app%3Dweb,tier").await, [""; 0]);
    let (_, mut web) = api.get("/api/v1/namespaces/default/pods/web").await;
    web["metadata"]["labels"] = json!({"app": "other", "tier": "front"});
    assert_eq!(api.send(Method::PUT, "/api/v1/namespaces/default/pods/web", JSON, web.to_string()).await.0, 200);
    assert_eq!(selected("app%3Dweb").await, [""; 0]);
    for selector in ["app%3Dother", "app%3Dother,tier%3Dfront", "tier"] {
        assert_eq!(selected(selector).await, ["web"], "{selector}");
    }
    let (code, missing) = api.get(&format!("{METRICS}/namespaces/default/pods/lost")).await;
    assert_eq!((code, &missing["message"]), (404, &json!("podmetrics.metrics.k8s.io \"lost\" not found")));

    let accept = |media_type: &str| {
        http::Request::get(format!("{METRICS}/namespaces/default/pods/web")).header("accept", media_type.to_owned())
    };
    let request = accept("application/json;as=Table;v=v1;g=meta.k8s.io").body(http_body_util::Full::default());
    let response = api.raw(corten_apiserver::Identity::admin(), request.expect("a request")).await;
    let bytes = http_body_util::BodyExt::collect(response.into_body()).await.expect("a body").to_bytes();
    let table: Value = serde_json::from_slice(&bytes).expect("JSON");
    assert_eq!(table["rows"][0]["cells"], json!(["web", "3m", "2Mi", "10.5s"]), "{table}");
    let request = accept("application/vnd.kubernetes.protobuf").body(http_body_util::Full::default());
    let response = api.raw(corten_apiserver::Identity::admin(), request.expect("a request")).await;
    let bytes = http_body_util::BodyExt::collect(response.into_body()).await.expect("a body").to_bytes();
    assert!(bytes.starts_with(b"k8s\0"), "{bytes:?}");

    let (_, service) = api.get("/apis/apiregistration.k8s.io/v1/apiservices/v1beta1.metrics.k8s.io").await;
    assert_eq!(service["status"]["conditions"][0]["status"], "True", "{service}");
}
