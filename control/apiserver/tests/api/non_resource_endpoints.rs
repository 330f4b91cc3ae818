//! Non-resource endpoints: discovery, OpenAPI, health checks and metrics.

use corten_apiserver::Identity;
use http::{Request, header};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::{Value, json};

use crate::common::Api;

async fn get_text(api: &Api, path: &str) -> (u16, String) {
    let request = Request::get(path).body(Full::default()).expect("a request");
    let response = api.raw(Identity::admin(), request).await;
    let code = response.status().as_u16();
    (code, String::from_utf8_lossy(&response.into_body().collect().await.expect("a body").to_bytes()).into_owned())
}

#[tokio::test]
async fn discovery_lists_sorted_resources_with_storage_version_hash() {
    let api = Api::new().await;
    let (_, core) = api.get("/api/v1").await;
    let resources = core["resources"].as_array().expect("a list");
    let names: Vec<&str> = resources.iter().filter_map(|resource| resource["name"].as_str()).collect();
    assert!(names.is_sorted(), "{names:?}");
    let find = |list: &Value, name: &str| {
        let all = list["resources"].as_array().into_iter().flatten();
        all.into_iter().find(|resource| resource["name"] == name).cloned().unwrap_or_default()
    };
    assert_eq!(find(&core, "configmaps")["storageVersionHash"], "qFsyl6wFWjQ=", "matches upstream's hash");
    let (_, grouped) = api.get("/apis/events.k8s.io/v1").await;
    assert_eq!(
        find(&grouped, "events")["storageVersionHash"],
        find(&core, "events")["storageVersionHash"],
        "two views of one kind"
    );
    assert_eq!(find(&core, "bindings")["verbs"], json!(["create"]));
    assert_eq!(find(&core, "bindings")["storageVersionHash"], Value::Null, "nothing is stored");
    let (_, groups) = api.get("/apis").await;
    let groups: Vec<&str> =
        groups["groups"].as_array().expect("a list").iter().filter_map(|group| group["name"].as_str()).collect();
    let index_of = |group: &str| groups.iter().position(|candidate| *candidate == group);
    assert!(
        index_of("apps") < index_of("events.k8s.io") && index_of("events.k8s.io") < index_of("discovery.k8s.io"),
        "{groups:?}"
    );
    assert_eq!(api.get("/apis/apps").await.1["preferredVersion"]["groupVersion"], "apps/v1");
    let (_, paths) = api.get("/").await;
    for path in ["/apis/apps", "/apis/apps/v1", "/livez/ping", "/metrics", "/openapi/v3/apis/apps/v1"] {
        assert!(paths["paths"].as_array().expect("a list").iter().any(|listed| listed == path), "{path}");
    }
}

#[tokio::test]
async fn aggregated_discovery_is_offered_for_groups_only() {
    let api = Api::new().await;
    for version in ["v2", "v2beta1"] {
        let accept = format!("application/json;g=apidiscovery.k8s.io;v={version};as=APIGroupDiscoveryList");
        for (path, aggregated) in [("/api", true), ("/apis", true), ("/apis/apps/v1", false)] {
            let request = Request::get(path).header(header::ACCEPT, &accept).body(Full::default()).expect("a request");
            let response = api.raw(Identity::admin(), request).await;
            let content_type = response.headers()[header::CONTENT_TYPE].to_str().expect("text").to_owned();
            assert_eq!(content_type.contains("APIGroupDiscoveryList"), aggregated, "{path}");
            let body = response.into_body().collect().await.expect("a body").to_bytes();
            let body: Value = serde_json::from_slice(&body).expect("JSON");
            assert_eq!(body["kind"] == "APIGroupDiscoveryList", aggregated, "{path}");
        }
    }
}

#[tokio::test]
async fn openapi_documents_have_immutable_hashed_urls() {
    let api = Api::new().await;
    let (_, index) = api.get("/openapi/v3").await;
    let url = index["paths"]["apis/apps/v1"]["serverRelativeURL"].as_str().expect("an address").to_owned();
    let get_gzip = async |url: &str| {
        let request = Request::get(url).header(header::ACCEPT_ENCODING, "gzip").body(Full::default());
        api.raw(Identity::admin(), request.expect("a request")).await
    };
    let response = get_gzip(&url).await;
    assert_eq!(response.headers()[header::CONTENT_ENCODING], "gzip");
    assert!(response.headers()[header::CACHE_CONTROL].to_str().expect("text").contains("immutable"));
    let response = get_gzip("/openapi/v3/apis/apps/v1?hash=OLD").await;
    let location = response.headers()[header::LOCATION].to_str().expect("text");
    assert_eq!((response.status().as_u16(), location), (301, url.as_str()));
    for name in ["api", "apis", "apis/apps", "version"] {
        assert!(index["paths"][name].is_object(), "{name}");
    }
    let (_, v2) = api.get("/openapi/v2").await;
    let exec = &v2["paths"]["/api/v1/namespaces/{namespace}/pods/{name}/exec"]["post"];
    assert_eq!(exec["operationId"], "connectCoreV1PostNamespacedPodExec");
    assert!(v2["paths"]["/api/v1/watch/namespaces/{namespace}/pods/{name}"]["get"].is_object());
}

/// cert-manager and other clients send this request to find out whether the server has flow control.
#[tokio::test]
async fn response_to_head_has_no_body_over_http2() {
    let api = Api::new().await;
    let server = api.listen().await;
    let stream = TokioIo::new(server.connect(Some(&api.pki.admin())).await);
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.expect("HTTP/2");
    tokio::spawn(connection);
    let request = Request::head("https://localhost/livez/ping").body(String::new()).expect("a request");
    let response = sender.send_request(request).await.expect("a response");
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()[header::CONTENT_LENGTH], "2");
    assert!(response.collect().await.expect("a complete response").to_bytes().is_empty());
}

#[tokio::test]
async fn health_endpoints_report_each_check() {
    let api = Api::new().await;
    assert_eq!(get_text(&api, "/healthz").await, (200, "ok".to_owned()));
    assert_eq!(get_text(&api, "/livez/ping").await, (200, "ok".to_owned()));
    assert_eq!(get_text(&api, "/livez/shutdown").await.0, 404, "not a check of this endpoint");
    let (code, verbose) = get_text(&api, "/readyz?verbose&exclude=etcd&exclude=nothing").await;
    assert_eq!(code, 200);
    for line in ["[+]ping ok", "[+]etcd excluded: ok", "no matches for \"nothing\"", "readyz check passed"] {
        assert!(verbose.contains(line), "{line:?} in {verbose}");
    }
    api.server.stop();
    let (code, failure) = get_text(&api, "/readyz").await;
    assert_eq!(code, 500);
    assert!(failure.contains("[-]shutdown failed: reason withheld\n") && failure.ends_with("readyz check failed\n"));
    assert_eq!(get_text(&api, "/livez").await.0, 200, "liveness passes during shutdown");
    let (_, indicators) = get_text(&api, "/metrics/slis").await;
    assert!(indicators.contains("kubernetes_healthcheck{name=\"shutdown\",type=\"readyz\"} 0"), "{indicators}");
}

#[tokio::test]
async fn a_dry_run_does_not_repeat_a_series() {
    let api = Api::new().await;
    for query in ["?dryRun=All", ""] {
        api.post(&format!("/api/v1/namespaces/default/configmaps{query}"), &json!({"metadata": {"name": "a"}})).await;
    }
    let (_, metrics) = get_text(&api, "/metrics").await;
    let values = |name: &str| -> Vec<&str> {
        let lines = metrics.lines().filter(|line| line.starts_with(name) && line.contains("resource=\"configmaps\""));
        lines.filter_map(|line| line.rsplit(' ').next()).collect()
    };
    assert_eq!(values("apiserver_request_total"), ["1", "1"], "this metric has the label dry_run");
    assert_eq!(values("apiserver_response_sizes_count"), ["2"]);
    assert_eq!(values("apiserver_request_sli_duration_seconds_count"), ["2"]);
}

#[tokio::test]
async fn request_metrics_are_labeled_by_verb_code_and_scope() {
    let api = Api::new().await;
    let maps = "/api/v1/namespaces/default/configmaps";
    api.post(maps, &json!({"metadata": {"name": "a"}})).await;
    api.get(&format!("{maps}/a")).await;
    api.get(&format!("{maps}/b")).await;
    let request = Request::get(format!("{maps}?watch=1")).body(Full::default()).expect("a request");
    let mut open = api.raw(Identity::admin(), request).await.into_body();
    open.frame().await.expect("an event").expect("bytes");
    let (_, metrics) = get_text(&api, "/metrics").await;
    let line = |start: &str, labels: &[&str]| {
        let found =
            metrics.lines().find(|line| line.starts_with(start) && labels.iter().all(|label| line.contains(label)));
        found.and_then(|line| line.rsplit(' ').next()).unwrap_or("none").to_owned()
    };
    let resource = "resource=\"configmaps\"";
    let total = "apiserver_request_total{";
    assert_eq!(line(total, &[resource, "verb=\"POST\"", "code=\"201\"", "scope=\"resource\""]), "1");
    assert_eq!(line(total, &[resource, "verb=\"GET\"", "code=\"200\"", "scope=\"resource\""]), "1");
    assert_eq!(line(total, &[resource, "verb=\"GET\"", "code=\"404\""]), "1");
    assert_eq!(line("apiserver_longrunning_requests{", &[resource, "verb=\"WATCH\""]), "1");
    assert_eq!(line("apiserver_watch_events_total{", &[resource]), "1");
    // Includes the two ConfigMaps that the server creates in kube-system.
    assert_eq!(line("apiserver_storage_objects{", &[resource]), "3");
    assert_eq!(line("apiserver_request_duration_seconds_count{", &[resource, "verb=\"GET\""]), "2");
    assert_ne!(line("process_resident_memory_bytes", &[]), "none");
    drop(open);
    assert!(get_text(&api, "/metrics").await.1.contains("verb=\"WATCH\",version=\"v1\"} 0"), "the watch has ended");
}
