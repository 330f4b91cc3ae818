//! Rules that apply to the writes of every kind: metadata, preconditions, size and deletion.

use corten_apiserver::Identity;
use corten_base::{Clock, Timestamp};
use http::Method;
use serde_json::{Map, Value, json};

use crate::common::{Api, NoNodes};
use crate::webhook_server::{
    CONFIG_MAPS, DEPLOYMENTS, PODS, WebhookServer, assert_fails, create, deny, patch, post_as, register, with_patch,
};

#[tokio::test]
async fn repeated_owner_references_are_removed_with_a_warning() {
    let api = Api::new().await;
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true});
    let twice = json!({"metadata": {"name": "a", "ownerReferences": [owner, owner]}});
    let (code, created, warnings) = post_as(&api, Identity::admin(), CONFIG_MAPS, &twice).await;
    assert_eq!((code, &created["metadata"]["ownerReferences"]), (201, &json!([owner])));
    assert!(warnings.concat().contains("duplicate UID(s) observed: u"), "{warnings:?}");
    assert_eq!(patch(&api, &format!("{CONFIG_MAPS}/a"), twice).await, (200, created));
}

#[tokio::test]
async fn the_resource_version_of_a_new_object_is_refused_only_when_it_would_be_stored() {
    let api = Api::new().await;
    let object = |name: &str, version: &str| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "resourceVersion": version}});
    create(&api, CONFIG_MAPS, object("zero", "0")).await;
    create(&api, &format!("{CONFIG_MAPS}?dryRun=All"), object("a", "5")).await;
    let (path, body) = (format!("{CONFIG_MAPS}/applied?fieldManager=a"), object("applied", "5").to_string());
    assert_eq!(api.send(Method::PATCH, &path, "application/apply-patch+yaml", body).await.0, 201);
    for name in ["a", "zero"] {
        assert_fails(api.post(CONFIG_MAPS, &object(name, "5")).await, 400, "resourceVersion should not be set");
    }

    let server = WebhookServer::start(&api, |_, _| deny("never")).await;
    register(&api, "validating", &[server.webhook("deny", &["configmaps"], json!({}))]).await;
    assert_fails(api.post(CONFIG_MAPS, &object("a", "5")).await, 400, "never");
}

#[tokio::test]
async fn a_webhook_may_remove_the_type_of_an_object() {
    let api = Api::new().await;
    let operations = json!([{"op": "remove", "path": "/kind"}, {"op": "add", "path": "/data", "value": {"a": "b"}}]);
    let server = WebhookServer::start(&api, move |_, _| with_patch(&operations)).await;
    register(&api, "mutating", &[server.webhook("mutate", &["configmaps"], json!({}))]).await;
    let created = create(&api, CONFIG_MAPS, json!({"metadata": {"name": "a"}})).await;
    assert_eq!((&created["kind"], &created["data"]["a"]), (&json!("ConfigMap"), &json!("b")));
}

#[tokio::test]
async fn a_create_says_that_the_existing_object_is_being_deleted() {
    let api = Api::new().await;
    let object = json!({"metadata": {"name": "a", "finalizers": ["example.com/a"]}});
    create(&api, CONFIG_MAPS, object.clone()).await;
    assert_eq!(api.post(CONFIG_MAPS, &object).await.1["message"], r#"configmaps "a" already exists"#);
    api.delete(&format!("{CONFIG_MAPS}/a")).await;
    assert_fails(
        api.post(CONFIG_MAPS, &object).await,
        409,
        r#"object is being deleted: configmaps "a" already exists"#,
    );
}

#[tokio::test]
async fn an_update_can_change_the_name_prefix() {
    let api = Api::new().await;
    create(&api, CONFIG_MAPS, json!({"metadata": {"name": "a", "generateName": "a-"}})).await;
    let (_, patched) = patch(&api, &format!("{CONFIG_MAPS}/a"), json!({"metadata": {"generateName": "b-"}})).await;
    assert_eq!(patched["metadata"]["generateName"], "b-");
}

#[tokio::test]
async fn an_object_that_is_too_large_with_its_managed_fields_is_stored_without_them() {
    let api = Api::new().await;
    let data: Map<String, Value> = (0..4000).map(|n| (format!("{n:0200}"), "".into())).collect();
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "a"}, "data": data});
    let path = format!("{CONFIG_MAPS}/a?fieldManager=a");
    assert_eq!(api.send(Method::PATCH, &path, "application/apply-patch+yaml", object.to_string()).await.0, 413);
    assert_eq!(create(&api, CONFIG_MAPS, object).await["metadata"].get("managedFields"), None);
}

#[tokio::test]
async fn the_resource_version_in_the_patch_of_a_scale_is_a_precondition() {
    let api = Api::new().await;
    let labels = json!({"app": "a"});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let spec = json!({"selector": {"matchLabels": labels}, "template": template});
    let created = create(&api, DEPLOYMENTS, json!({"metadata": {"name": "a"}, "spec": spec})).await;
    let metadata = json!({"resourceVersion": created["metadata"]["resourceVersion"]});
    for (replicas, expected) in [(2, 200), (3, 409)] {
        let change = json!({"metadata": metadata, "spec": {"replicas": replicas}});
        assert_eq!(patch(&api, &format!("{DEPLOYMENTS}/a/scale"), change).await.0, expected);
    }
}

#[tokio::test]
async fn an_event_gets_no_finalizer_of_the_garbage_collector() {
    const EVENTS: &str = "/api/v1/namespaces/default/events";
    let api = Api::new().await;
    let involved = json!({"kind": "Pod", "name": "p", "namespace": "default"});
    create(&api, EVENTS, json!({"metadata": {"name": "a"}, "involvedObject": involved})).await;
    assert_eq!(api.delete(&format!("{EVENTS}/a?propagationPolicy=Foreground")).await.0, 200);
    assert_eq!(api.get(&format!("{EVENTS}/a")).await.0, 404);
}

#[tokio::test]
async fn a_shortened_grace_period_does_not_end_in_the_past() {
    let clock = Clock::virtual_from(Clock::system().now());
    let api = Api::with_clock(None, NoNodes, clock.clone()).await;
    create(&api, "/api/v1/namespaces/default/serviceaccounts", json!({"metadata": {"name": "default"}})).await;
    let spec = json!({"nodeName": "n", "containers": [{"name": "c", "image": "i"}]});
    create(&api, PODS, json!({"metadata": {"name": "p"}, "spec": spec})).await;
    let delete = async |seconds: u32| {
        let (_, pod) = api.delete(&format!("{PODS}/p?gracePeriodSeconds={seconds}")).await;
        let end: Timestamp = pod["metadata"]["deletionTimestamp"].as_str().expect("marked").parse().expect("a time");
        (end.as_second(), pod["metadata"]["deletionGracePeriodSeconds"].as_i64())
    };
    let start = delete(100).await.0 - 100;
    clock.jump(20);
    assert_eq!(delete(50).await, (start + 50, Some(50)));
    let (end, grace) = delete(10).await;
    assert!(end >= start + 20 && grace == Some(1), "{start} {end} {grace:?}");
}
