//! Limits on the memory that requests, responses and Events take.

use std::convert::Infallible;

use bytes::Bytes;
use corten_api::codec::MAX_VALUES;
use corten_api::protobuf::{self, Protobuf};
use corten_apiserver::Identity;
use futures::{FutureExt, StreamExt, stream};
use http::{Method, Request};
use http_body::Frame;
use http_body_util::StreamBody;
use serde_json::json;
use tower::ServiceExt;

use crate::common::Api;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[tokio::test]
async fn objects_that_are_large_once_decoded_are_refused_in_every_encoding() {
    const TEMPLATES: &str = "/api/v1/namespaces/default/podtemplates";
    let api = Api::new().await;
    let template = |containers: Vec<_>| json!({"apiVersion": "v1", "kind": "PodTemplate", "metadata": {"name": "a"}, "template": {"spec": {"containers": containers}}});
    let large = (0..1000).map(|number| json!({"name": format!("c{number}"), "image": "web"})).collect();
    assert_eq!(api.post(TEMPLATES, &template(large)).await.0, 201);
    for (count, reason) in [(10_000, "the 10000 items of template.spec.containers"), (MAX_VALUES, "200000 values")] {
        let json = template(vec![json!({}); count]).to_string();
        let binary = Protobuf::shared().encode("v1", "PodTemplate", json.as_bytes()).unwrap();
        for (method, path, content_type, body) in [
            (Method::POST, "", "application/json", json.clone().into_bytes()),
            (Method::POST, "", "application/yaml", format!("---\n{json}").into_bytes()),
            (Method::PUT, "/a", protobuf::MEDIA_TYPE, binary),
            (Method::PATCH, "/a", "application/merge-patch+json", json.into_bytes()),
        ] {
            let reason = if body.len() > 3 << 20 { "limit is 3145728" } else { reason };
            let (code, status) = api.send(method, &format!("{TEMPLATES}{path}"), content_type, body).await;
            assert!(code == 413 && status["message"].as_str().unwrap().contains(reason), "{content_type}: {status}");
        }
    }
}

#[tokio::test]
async fn unfinished_bodies_hold_up_only_the_large_requests_of_their_user() {
    let api = Api::new().await;
    let stall = |user: Identity| {
        let chunk = Bytes::from(vec![b' '; 1 << 20]);
        let body = stream::iter([Ok::<_, Infallible>(Frame::data(chunk))]).chain(stream::pending());
        let mut call =
            api.server.service(user).oneshot(Request::get("/version").body(StreamBody::new(body)).unwrap()).boxed();
        let Some(refusal) = (&mut call).now_or_never() else { return Some(call) };
        assert_eq!(refusal.unwrap().status(), 429);
        None
    };
    let map = |size| json!({"metadata": {"generateName": "a"}, "data": {"key": "x".repeat(size)}});
    let others: Vec<_> =
        (0..70).filter_map(|_| stall(Identity { name: "other".into(), ..Identity::admin() })).collect();
    assert_eq!(others.len(), 33, "32 MiB, without the first 32 KiB of each");
    assert_eq!(api.post(MAPS, &map(1_000_000)).await.0, 201);
    let own: Vec<_> = (0..70).filter_map(|_| stall(Identity::admin())).collect();
    assert_eq!((api.post(MAPS, &map(1_000_000)).await.0, api.post(MAPS, &map(1000)).await.0), (429, 201));
    drop(own);
    assert_eq!(api.post(MAPS, &map(1_000_000)).await.0, 201);
}

#[tokio::test]
async fn the_oldest_events_expire_early_beyond_the_size_limit() {
    const EVENTS: &str = "/api/v1/namespaces/default/events";
    let api = Api::new().await;
    for number in 0..30 {
        let event = json!({"metadata": {"name": format!("e{number}")}, "involvedObject": {"namespace": "default"},
            "message": "x".repeat(1_000_000)});
        assert_eq!(api.post(EVENTS, &event).await.0, 201);
    }
    let snapshot = api.store.snapshot();
    let exists = |number| snapshot.get(format!("/registry/events/default/e{number}").as_bytes()).is_some();
    assert!(!(0..10).any(exists) && (15..30).all(exists));
}

#[tokio::test]
async fn the_watch_of_a_node_sees_its_pods_come_and_go() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let api = Api::new().await;
    api.post("/api/v1/namespaces/default/serviceaccounts", &json!({"metadata": {"name": "default"}})).await;
    let changes = async {
        for (name, node) in [("other", "n10"), ("own", "n1")] {
            let pod = json!({"metadata": {"name": name, "labels": {"nodeName": "n2"}},
                "spec": {"containers": [{"name": "c", "image": "web"}]}});
            api.post(PODS, &pod).await;
            api.post(&format!("{PODS}/{name}/binding"), &json!({"metadata": {"name": name}, "target": {"name": node}}))
                .await;
            api.delete(&format!("{PODS}/{name}?gracePeriodSeconds=0")).await;
        }
    };
    let watch = api.watch_events("/api/v1/pods?watch=true&fieldSelector=spec.nodeName%3Dn1", 3);
    assert_eq!(futures::future::join(watch, changes).await.0, ["ADDED own", "MODIFIED own", "DELETED own"]);
}

#[tokio::test]
async fn a_watch_resumes_after_its_timeout_although_the_history_is_compacted() {
    let api = Api::new().await;
    let watch = |version: &str| {
        format!("{MAPS}?watch=1&timeoutSeconds=1&fieldSelector=metadata.name%3Down&resourceVersion={version}")
    };
    let first = watch(&api.store.revision().to_string());
    api.post(MAPS, &json!({"metadata": {"name": "other"}})).await;
    assert_eq!(api.get(&first).await.1, "", "bookmarks are sent only on request");
    let (_, bookmark) = api.get(&format!("{first}&allowWatchBookmarks=true")).await;
    api.store.compact(api.store.revision()).await.unwrap();
    api.post(MAPS, &json!({"metadata": {"name": "own"}})).await;
    let version = bookmark["object"]["metadata"]["resourceVersion"].as_str().unwrap();
    assert_eq!(api.watch_events(&watch(version), 1).await, ["ADDED own"]);
    assert_eq!(api.watch_events(&first, 1).await, ["ERROR "]);
}

#[tokio::test]
async fn the_pages_of_a_nodes_pods_are_of_one_revision() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    const LIST: &str = "/api/v1/pods?fieldSelector=spec.nodeName%3Dn1";
    let api = Api::new().await;
    api.post("/api/v1/namespaces/default/serviceaccounts", &json!({"metadata": {"name": "default"}})).await;
    let create = async |name: &str, node: &str| {
        let spec = json!({"nodeName": node, "containers": [{"name": "c", "image": "web"}]});
        assert_eq!(api.post(PODS, &json!({"metadata": {"name": name}, "spec": spec})).await.0, 201);
    };
    let list = async |query: &str| {
        let (_, page) = api.get(&format!("{LIST}{query}")).await;
        let names = page["items"].as_array().unwrap().iter().map(|pod| pod["metadata"]["name"].as_str().unwrap());
        (names.collect::<String>(), page["metadata"]["continue"].as_str().map(str::to_owned))
    };
    for (name, node) in [("a", "n1"), ("b", "n1"), ("c", "n10"), ("d", "n1")] {
        create(name, node).await;
    }
    let (first, token) = list("&limit=1").await;
    for (name, node) in [("b", "n10"), ("c", "n1"), ("e", "n1")] {
        api.delete(&format!("{PODS}/{name}?gracePeriodSeconds=0")).await;
        create(name, node).await;
    }
    assert_eq!([first, list(&format!("&continue={}", token.unwrap())).await.0], ["a", "bd"]);
    assert_eq!(list("").await, ("acde".into(), None));
    assert_eq!(api.watch_events(&format!("{LIST}&watch=1"), 4).await, ["ADDED a", "ADDED c", "ADDED d", "ADDED e"]);
}
