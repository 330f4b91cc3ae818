//! Options of list, watch, create and delete.

use http::Method;
use serde_json::{Value, json};

use crate::common::Api;

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const JSON: &str = "application/json";

async fn seeded_api(names: &[&str]) -> Api {
    let api = Api::new().await;
    for name in names {
        assert_eq!(api.post(MAPS, &json!({"metadata": {"name": name, "labels": {"own": name}}})).await.0, 201);
    }
    api
}

fn names(list: &Value) -> Vec<&str> {
    list["items"].as_array().into_iter().flatten().filter_map(|item| item["metadata"]["name"].as_str()).collect()
}

fn version(object: &Value) -> &str {
    object["metadata"]["resourceVersion"].as_str().expect("a version")
}

#[tokio::test]
async fn list_honors_resource_version_match() {
    let api = seeded_api(&["a", "b"]).await;
    let (_, earlier) = api.get(MAPS).await;
    let earlier = version(&earlier).to_owned();
    api.post(MAPS, &json!({"metadata": {"name": "c"}})).await;
    for (query, expected) in [
        (String::new(), 3),
        ("resourceVersion=0".to_owned(), 3),
        (format!("resourceVersion={earlier}"), 3),
        (format!("resourceVersion={earlier}&resourceVersionMatch=NotOlderThan"), 3),
        (format!("resourceVersion={earlier}&resourceVersionMatch=NotOlderThan&limit=9"), 3),
        (format!("resourceVersion={earlier}&resourceVersionMatch=Exact"), 2),
        (format!("resourceVersion={earlier}&resourceVersionMatch=Exact&limit=9"), 2),
        (format!("resourceVersion={earlier}&limit=9"), 2),
        ("fieldSelector=metadata.name%3Db".to_owned(), 1),
        ("fieldSelector=metadata.name%3Db,metadata.name%3Da".to_owned(), 0),
        ("fieldSelector=metadata.namespace%3Dother".to_owned(), 0),
    ] {
        let (code, list) = api.get(&format!("{MAPS}?{query}")).await;
        assert_eq!((code, names(&list).len()), (200, expected), "{query}: {list}");
    }
    let (_, all) = api.get("/api/v1/configmaps?fieldSelector=metadata.namespace%3Ddefault,metadata.name%3Dc").await;
    assert_eq!(names(&all), ["c"]);
}

#[tokio::test]
async fn expired_continue_token_resumes_at_latest_revision() {
    let api = seeded_api(&["a", "b", "c", "d", "e"]).await;
    let (_, first) = api.get(&format!("{MAPS}?limit=2")).await;
    let token = first["metadata"]["continue"].as_str().expect("a token").to_owned();
    let (_, second) = api.get(&format!("{MAPS}?limit=2&continue={token}")).await;
    assert_eq!((names(&second), &second["metadata"]["remainingItemCount"]), (vec!["c", "d"], &json!(1)));
    api.post(MAPS, &json!({"metadata": {"name": "cc"}})).await;
    api.store.compact(api.store.snapshot().revision()).await.expect("compacts");
    let (code, expired) = api.get(&format!("{MAPS}?limit=2&continue={token}")).await;
    assert_eq!((code, &expired["reason"]), (410, &json!("Expired")), "{expired}");
    let token = expired["metadata"]["continue"].as_str().expect("a new token");
    let (_, rest) = api.get(&format!("{MAPS}?continue={token}")).await;
    assert_eq!(names(&rest), ["c", "cc", "d", "e"]);
    for token in ["x", "e30", "eyJydiI6MTAwMDAwLCJzdGFydCI6ImEifQ"] {
        assert_eq!(api.get(&format!("{MAPS}?continue={token}")).await.0, 400, "{token}");
    }
}

#[tokio::test]
async fn watch_starts_at_requested_position() {
    let api = seeded_api(&["a", "b"]).await;
    assert_eq!(api.watch_events(&format!("{MAPS}?watch=1&resourceVersion=0"), 2).await, ["ADDED a", "ADDED b"]);
    assert_eq!(api.watch_events("/api/v1/watch/namespaces/default/configmaps/b", 1).await, ["ADDED b"]);
    let query = "watch=1&sendInitialEvents=false&resourceVersionMatch=NotOlderThan&timeoutSeconds=1";
    assert_eq!(api.get(&format!("{MAPS}?{query}")).await.1, json!(""), "no initial events are sent");
    let path = "/api/v1/namespaces?watch=1&fieldSelector=metadata.name%3Ddefault";
    assert_eq!(api.watch_events(path, 1).await, ["ADDED default"]);
}

#[tokio::test]
async fn delete_collection_honors_list_options() {
    let api = seeded_api(&["a", "b", "c"]).await;
    let (code, deleted) = api.delete(&format!("{MAPS}?labelSelector=own%20in%20(a,b)&limit=1")).await;
    assert_eq!((code, &deleted["kind"], names(&deleted)), (200, &json!("ConfigMapList"), vec!["a"]));
    assert_eq!(names(&api.get(MAPS).await.1), ["b", "c"]);
    assert_eq!(names(&api.delete(&format!("{MAPS}?dryRun=All")).await.1), ["b", "c"]);
    assert_eq!(names(&api.delete(MAPS).await.1), ["b", "c"]);
    assert_eq!(names(&api.get(MAPS).await.1), [""; 0]);
    assert_eq!(api.delete("/api/v1/configmaps").await.0, 405, "deleting across all namespaces is not allowed");
}

#[tokio::test]
async fn propagation_policy_sets_finalizers() {
    let api = seeded_api(&["a", "b", "c", "d", "e"]).await;
    for (name, options, code, finalizers) in [
        ("a", json!({"propagationPolicy": "Foreground"}), 200, json!(["foregroundDeletion"])),
        ("b", json!({"propagationPolicy": "Orphan"}), 200, json!(["orphan"])),
        ("c", json!({"orphanDependents": true}), 200, json!(["orphan"])),
        ("d", json!({"propagationPolicy": "Background"}), 200, Value::Null),
        ("e", json!({"orphanDependents": false}), 200, Value::Null),
        ("a", json!({"propagationPolicy": "Sometimes"}), 422, Value::Null),
        ("a", json!({"propagationPolicy": "Orphan", "orphanDependents": true}), 422, Value::Null),
        ("a", json!({"dryRun": ["Some"]}), 422, Value::Null),
        ("a", json!({"preconditions": {"resourceVersion": "1"}}), 409, Value::Null),
    ] {
        let response = api.send(Method::DELETE, &format!("{MAPS}/{name}"), JSON, options.to_string()).await;
        assert_eq!(
            (response.0, &response.1["metadata"]["finalizers"]),
            (code, &finalizers),
            "{name} {options}: {response:?}"
        );
    }
    let body = json!({"gracePeriodSeconds": 5}).to_string();
    let path = format!("{MAPS}/a?gracePeriodSeconds=6");
    assert_eq!(api.send(Method::DELETE, &path, JSON, body).await.0, 400, "conflicting grace periods");
}

#[tokio::test]
async fn generate_name_is_truncated_and_namespace_must_match_path() {
    let api = Api::new().await;
    let (code, generated) =
        api.post(MAPS, &json!({"metadata": {"generateName": format!("{}-", "x".repeat(80))}})).await;
    assert_eq!((code, generated["metadata"]["name"].as_str().map(str::len)), (201, Some(63)));
    let other = json!({"metadata": {"name": "a", "namespace": "other"}});
    let (code, rejected) = api.post(MAPS, &other).await;
    let message = "the namespace of the provided object does not match the namespace sent on the request";
    assert_eq!((code, rejected["message"].as_str()), (400, Some(message)));
    assert_eq!(api.post("/api/v1/configmaps", &json!({"metadata": {"name": "a"}})).await.0, 405, "no namespace");
}

#[tokio::test]
async fn dry_run_delete_returns_deletion_timestamp() {
    let api = Api::new().await;
    let map = json!({"metadata": {"name": "held", "finalizers": ["example.com/wait"]}});
    let (code, created) = api.post("/api/v1/namespaces/default/configmaps", &map).await;
    assert_eq!(code, 201, "{created}");
    let path = "/api/v1/namespaces/default/configmaps/held";
    let (code, dry_run) = api.delete(&format!("{path}?dryRun=All")).await;
    assert_eq!(code, 200, "{dry_run}");
    let metadata = if dry_run["kind"] == "Status" { &Value::Null } else { &dry_run["metadata"] };
    assert!(metadata["deletionTimestamp"].is_string(), "{dry_run}");
    assert_eq!(metadata["resourceVersion"], created["metadata"]["resourceVersion"]);
    assert_eq!(api.get(path).await.1["metadata"].get("deletionTimestamp"), None, "a dry run is not persisted");
}
