//! Versions of custom resources, and conversion webhooks.

use std::sync::Arc;

use http::Method;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::common::Api;
use crate::custom_resources::{
    DEFINITION, GEARS, apply, define, definition, gear, get_as, names, version, watch_to_end,
};
use crate::webhook_server::{WebhookServer, assert_fails, create, eventually, patch};

const GEARS_V2: &str = "/apis/example.com/v2/namespaces/default/gears";

/// v1 has `size`, which v2 calls `teeth`.
fn versions(storage: &str) -> Vec<Value> {
    let one = |(name, field): (&str, &str)| {
        let mut version =
            version(name, name == storage, json!({field: {"type": "integer"}, "color": {"type": "string"}}));
        version["selectableFields"] = json!([{"jsonPath": format!(".spec.{field}")}]);
        version
    };
    [("v1", "size"), ("v2", "teeth")].map(one).into()
}

fn gear_v2(name: &str, spec: Value) -> Value {
    let mut gear = gear(name, spec);
    gear["apiVersion"] = "example.com/v2".into();
    gear
}

fn convert(request: &Value) -> Value {
    let target = &request["desiredAPIVersion"];
    let (from, to) = if target == "example.com/v2" { ("size", "teeth") } else { ("teeth", "size") };
    let mut objects = request["objects"].as_array().expect("objects").clone();
    for object in &mut objects {
        assert_ne!(&object["apiVersion"], target);
        object["apiVersion"] = target.clone();
        if let Some(value) = object["spec"].get(from).cloned() {
            object["spec"][to] = value;
        }
        object["metadata"]["generation"] = 99.into();
    }
    let response = json!({"uid": request["uid"], "result": {"status": "Success"}, "convertedObjects": objects});
    json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "ConversionReview", "response": response})
}

/// A merge patch for the webhook's responses.
type Fault = Arc<Mutex<Value>>;

async fn with_webhook() -> (Api, WebhookServer, Fault) {
    let (api, fault) = (Api::new().await, Fault::new(Mutex::new(json!({}))));
    let injected = Arc::clone(&fault);
    let server = WebhookServer::start(&api, move |_, request| {
        let mut review = convert(request);
        corten_api::patch::merge_patch(&mut review, &injected.lock());
        review.to_string().into()
    });
    let server = server.await;
    let client_config = &server.webhook("convert", &[], json!({}))["clientConfig"];
    let mut definition = definition(&versions("v1"));
    definition["spec"]["conversion"] =
        json!({"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v1"], "clientConfig": client_config}});
    define(&api, definition).await;
    (api, server, fault)
}

fn stored(api: &Api, name: &str) -> Value {
    let key = format!("/registry/example.com/gears/default/{name}");
    serde_json::from_slice(&api.store.snapshot().get(key.as_bytes()).expect("stored").value).expect("JSON")
}

#[tokio::test]
async fn without_a_webhook_only_the_version_changes() {
    let api = Api::new().await;
    define(&api, definition(&versions("v1"))).await;
    let created = create(&api, GEARS_V2, gear_v2("a", json!({"teeth": 3, "color": "red"}))).await;
    assert_eq!((&created["apiVersion"], &created["spec"]), (&json!("example.com/v2"), &json!({"color": "red"})));
    assert_eq!(stored(&api, "a")["apiVersion"], "example.com/v1");
}

#[tokio::test]
async fn objects_are_converted_for_every_verb() {
    let (api, server, _) = with_webhook().await;
    let watch = watch_to_end(&api, &format!("{GEARS_V2}?watch=1&fieldSelector=spec.teeth%3D3")).await;
    create(&api, GEARS, gear("a", json!({"size": 1}))).await;
    let created = create(&api, GEARS_V2, gear_v2("b", json!({"teeth": 2}))).await;
    assert_eq!((&created["spec"], &created["metadata"]["generation"]), (&json!({"teeth": 2}), &json!(1)));
    assert_eq!(stored(&api, "b")["spec"], json!({"size": 2}));
    assert_eq!(
        patch(&api, &format!("{GEARS_V2}/a"), json!({"spec": {"teeth": 3}})).await.1["spec"],
        json!({"teeth": 3})
    );
    assert_eq!(names(&api.get(&format!("{GEARS_V2}?fieldSelector=spec.teeth%3D2")).await.1), ["b"]);
    assert_eq!(api.delete(&format!("{GEARS_V2}/a")).await.0, 200);
    api.delete(DEFINITION).await;
    let events: Vec<String> =
        watch.await.iter().map(|event| format!("{} {}", event["type"], event["object"]["spec"])).collect();
    assert_eq!(events, [r#""ADDED" {"teeth":3}"#, r#""DELETED" {"teeth":3}"#]);
    assert!(!server.reviews().is_empty());
}

#[tokio::test]
async fn a_list_has_mixed_versions_until_updates_migrate_them() {
    let (api, server, _) = with_webhook().await;
    for name in ["a", "b"] {
        create(&api, GEARS, gear(name, json!({"size": 1}))).await;
    }
    assert!(server.reviews().is_empty(), "the storage version needs no webhook");
    let (_, changed) = patch(&api, DEFINITION, json!({"spec": {"versions": versions("v2")}})).await;
    assert_eq!(changed["status"]["storedVersions"], json!(["v1", "v2"]));
    create(&api, GEARS_V2, gear_v2("c", json!({"teeth": 1}))).await;
    let (_, list) = api.get(GEARS_V2).await;
    assert!(list["items"].as_array().expect("items").iter().all(|item| item["spec"] == json!({"teeth": 1})), "{list}");
    assert_eq!(server.reviews().len(), 1);

    let unchanged = list["items"][0].to_string();
    let (_, written) = api.send(Method::PUT, &format!("{GEARS_V2}/a"), "application/json", unchanged).await;
    assert_eq!(
        (&stored(&api, "a")["apiVersion"], &written["metadata"]["generation"]),
        (&json!("example.com/v2"), &json!(1))
    );
    let (_, again) = api.send(Method::PUT, &format!("{GEARS_V2}/a"), "application/json", written.to_string()).await;
    assert_eq!(again, written);
}

#[tokio::test]
async fn field_ownership_spans_versions() {
    let (api, _server, _) = with_webhook().await;
    let (v1, v2) = (format!("{GEARS}/a"), format!("{GEARS_V2}/a"));
    assert_eq!(apply(&api, &v1, "old", &gear("a", json!({"size": 1, "color": "red"}))).await.0, 201);
    assert_fails(apply(&api, &v2, "new", &gear_v2("a", json!({"teeth": 2}))).await, 409, ".spec.size");
    let (_, patched) = patch(&api, &v2, json!({"spec": {"teeth": 2}})).await;
    let old =
        patched["metadata"]["managedFields"].as_array().expect("managers").iter().find(|one| one["manager"] == "old");
    assert_eq!(old.expect("a manager")["fieldsV1"], json!({"f:spec": {"f:color": {}}}));
    // The manager moves to v2, and drops the field that it applied in v1.
    assert_eq!(apply(&api, &v2, "old", &gear_v2("a", json!({"teeth": 2}))).await.1["spec"], json!({"teeth": 2}));
}

#[tokio::test]
async fn a_faulty_webhook_fails_only_what_needs_it() {
    let (api, _server, fault) = with_webhook().await;
    create(&api, GEARS, gear("a", json!({"size": 1}))).await;
    let mut renamed = gear_v2("b", json!({}));
    renamed["metadata"]["namespace"] = "default".into();
    for (response, expected) in [
        (json!("garbage"), "no response provided"),
        (json!({"response": {"uid": "other"}}), "expected response.uid"),
        (json!({"response": {"result": {"status": "Failure", "message": "too small"}}}), "failed: too small"),
        (json!({"response": {"convertedObjects": []}}), "returned 0 objects, expected 1"),
        (json!({"response": {"convertedObjects": [7]}}), "expected groupVersion"),
        (json!({"response": {"convertedObjects": [renamed]}}), "must have the same name: a != b"),
    ] {
        *fault.lock() = response;
        let result = api.get(&format!("{GEARS_V2}/a")).await;
        assert_fails(result.clone(), 500, "conversion webhook for example.com/v1, Kind=Gear");
        assert_fails(result, 500, expected);
    }
    assert_eq!(watch_to_end(&api, &format!("{GEARS_V2}?watch=1")).await.await[0]["type"], "ERROR");
    assert_eq!(api.get(GEARS).await.0, 200);
    let (_, metadata) =
        get_as(&api, GEARS_V2, "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io").await;
    assert_eq!(names(&metadata), ["a"]);

    patch(&api, DEFINITION, json!({"spec": {"versions": versions("v2")}})).await;
    api.delete(DEFINITION).await;
    eventually(async || api.get(DEFINITION).await.0 == 404).await;
}

#[tokio::test]
async fn dry_run_shows_what_the_storage_version_prunes_and_defaults() {
    let api = Api::new().await;
    let stored = version("v1", true, json!({"color": {"type": "string", "default": "red"}}));
    let other = version("v2", false, json!({"color": {"type": "string"}, "teeth": {"type": "integer"}}));
    define(&api, definition(&[stored, other])).await;
    for query in ["?dryRun=All", ""] {
        let (code, created) = api.post(&format!("{GEARS_V2}{query}"), &gear_v2("a", json!({"teeth": 1}))).await;
        let actual = (code, &created["apiVersion"], &created["spec"]);
        assert_eq!(actual, (201, &json!("example.com/v2"), &json!({"color": "red"})), "{query}");
    }
}
