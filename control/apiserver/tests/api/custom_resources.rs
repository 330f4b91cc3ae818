//! CustomResourceDefinitions and the verbs on custom resources.

use std::time::Duration;

use corten_apiserver::Identity;
use futures::StreamExt;
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};

use crate::common::{Api, NoNodes};
use crate::webhook_server::{DEFINITIONS, assert_fails, create, eventually, patch, post_as};

pub(crate) const GEARS: &str = "/apis/example.com/v1/namespaces/default/gears";
pub(crate) const DEFINITION: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/gears.example.com";

/// A version whose spec has these properties.
pub(crate) fn version(name: &str, storage: bool, spec: Value) -> Value {
    let status = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let properties = json!({"spec": {"type": "object", "properties": spec}, "status": status});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": properties}});
    json!({"name": name, "served": true, "storage": storage, "schema": schema})
}

pub(crate) fn definition(versions: &[Value]) -> Value {
    let names = json!({"plural": "gears", "kind": "Gear", "shortNames": ["gr"], "categories": ["parts"]});
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": names, "versions": versions});
    json!({"metadata": {"name": "gears.example.com"}, "spec": spec})
}

fn v1() -> Value {
    let port = json!({"type": "object", "required": ["name"], "properties": {
        "name": {"type": "string"}, "protocol": {"type": "string", "default": "TCP"}, "port": {"type": "integer"}}});
    let mut version = version(
        "v1",
        true,
        json!({
            "color": {"type": "string"},
            "replicas": {"type": "integer"},
            "ports": {"type": "array", "items": port,
                "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name", "protocol"]},
            "sets": {"type": "object",
                "additionalProperties": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set"}},
            "open": {"type": "object", "x-kubernetes-preserve-unknown-fields": true, "properties": {"a": {"type": "string"}}},
        }),
    );
    let scale = json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.ready", "labelSelectorPath": ".status.selector"});
    version["subresources"] = json!({"status": {}, "scale": scale});
    version["selectableFields"] = json!([{"jsonPath": ".spec.color"}]);
    version["additionalPrinterColumns"] = json!([
        {"name": "Color", "type": "string", "jsonPath": ".spec.color"},
        {"name": "Web", "type": "integer", "jsonPath": ".spec.ports[?(@.name==\"web\")].port", "priority": 2},
    ]);
    version
}

pub(crate) async fn define(api: &Api, definition: Value) {
    create(api, DEFINITIONS, definition).await;
    eventually(async || api.get(GEARS).await.0 == 200).await;
}

async fn with_gears() -> Api {
    let api = Api::new().await;
    define(&api, definition(&[v1()])).await;
    api
}

pub(crate) fn gear(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Gear", "metadata": {"name": name}, "spec": spec})
}

pub(crate) async fn apply(api: &Api, path: &str, manager: &str, object: &Value) -> (u16, Value) {
    let path = format!("{path}?fieldManager={manager}");
    api.send(Method::PATCH, &path, "application/apply-patch+yaml", object.to_string()).await
}

pub(crate) async fn get_as(api: &Api, path: &str, accept: &str) -> (u16, Value) {
    let request = Request::get(path).header("accept", accept).body(Full::default()).expect("a request");
    let response = api.raw(Identity::admin(), request).await;
    let code = response.status().as_u16();
    let body = response.into_body().collect().await.expect("a body").to_bytes();
    (code, serde_json::from_slice(&body).expect("JSON"))
}

pub(crate) fn names(list: &Value) -> Vec<&str> {
    list["items"].as_array().expect("items").iter().filter_map(|item| item["metadata"]["name"].as_str()).collect()
}

/// Starts a watch. The future gives all its events once the server has ended it.
pub(crate) async fn watch_to_end(api: &Api, path: &str) -> impl Future<Output = Vec<Value>> + use<> {
    let response = api.raw(Identity::admin(), Request::get(path).body(Full::default()).expect("a request")).await;
    let chunks =
        tokio::spawn(response.into_body().into_data_stream().map(|chunk| chunk.expect("bytes").to_vec()).concat());
    async move {
        let text =
            tokio::time::timeout(Duration::from_secs(20), chunks).await.expect("the watch ends").expect("no panic");
        serde_json::Deserializer::from_slice(&text).into_iter().map(|event| event.expect("JSON")).collect()
    }
}

fn condition(definition: &Value, name: &str) -> Value {
    let mut conditions = definition["status"]["conditions"].as_array().into_iter().flatten();
    conditions
        .find(|condition| condition["type"] == name)
        .map(|condition| condition["status"].clone())
        .unwrap_or_default()
}

#[tokio::test]
async fn objects_are_pruned_defaulted_and_listed_with_their_type() {
    let api = with_gears().await;
    let mut object =
        gear("a", json!({"colour": "red", "replicas": 2.0, "ports": [{"name": "web"}], "open": {"b": [1]}}));
    object["metadata"]["finalizers"] = json!(["cleanup"]);
    let (code, created, warnings) = post_as(&api, Identity::admin(), GEARS, &object).await;
    assert_eq!(code, 201, "{created}");
    assert_eq!(
        created["spec"],
        json!({"replicas": 2, "ports": [{"name": "web", "protocol": "TCP"}], "open": {"b": [1]}})
    );
    assert!(warnings[0].contains("spec.colour") && warnings[1].contains("domain-qualified finalizer"), "{warnings:?}");
    let (_, list) = api.get("/apis/example.com/v1/gears").await;
    assert_eq!((&list["kind"], &list["items"]), (&json!("GearList"), &json!([created])));

    assert_fails(
        api.post(&format!("{GEARS}?fieldValidation=Strict"), &object).await,
        400,
        "unknown field \"spec.colour\"",
    );
    let invalid = gear("b", json!({"colour": "red", "color": 1}));
    let (code, _, warnings) = post_as(&api, Identity::admin(), GEARS, &invalid).await;
    assert_eq!((code, warnings.len()), (422, 1), "an error keeps the warnings");
}

#[tokio::test]
async fn protobuf_and_strategic_merge_are_refused() {
    const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
    let api = with_gears().await;
    create(&api, GEARS, gear("a", json!({}))).await;
    let path = format!("{GEARS}/a");
    assert_eq!(api.send(Method::PATCH, &path, "application/strategic-merge-patch+json", "{}").await.0, 415);
    assert_eq!(api.send(Method::POST, GEARS, PROTOBUF, "k8s\0").await.0, 415);
    assert_eq!(get_as(&api, &path, PROTOBUF).await.0, 406);
    assert_eq!(get_as(&api, GEARS, &format!("{PROTOBUF},application/json")).await.1["kind"], "GearList");
}

#[tokio::test]
async fn status_and_scale_are_written_separately() {
    let api = with_gears().await;
    let path = format!("{GEARS}/a");
    let mut object = gear("a", json!({"color": "red"}));
    object["status"] = json!({"ready": 9});
    assert_eq!(create(&api, GEARS, object.clone()).await["status"], Value::Null);
    assert_fails(api.send(Method::PUT, &path, "application/json", object.to_string()).await, 422, "must be specified");
    assert_fails(api.get(&format!("{path}/scale")).await, 500, "\".spec.replicas\" does not exist");

    let change = json!({"spec": {"color": "blue"}, "status": {"ready": 1, "selector": "app=a"}});
    let (_, object) = patch(&api, &format!("{path}/status"), change).await;
    assert_eq!((&object["spec"]["color"], &object["metadata"]["generation"]), (&json!("red"), &json!(1)));
    let (_, scale) = patch(&api, &format!("{path}/scale"), json!({"spec": {"replicas": 3}})).await;
    assert_eq!(
        (&scale["spec"], &scale["status"]),
        (&json!({"replicas": 3}), &json!({"replicas": 1, "selector": "app=a"}))
    );
    let (_, object) = patch(&api, &path, json!({"status": null, "metadata": {"labels": {"a": "b"}}})).await;
    assert_eq!((&object["status"]["ready"], &object["metadata"]["generation"]), (&json!(1), &json!(2)));
    assert_fails(patch(&api, &path, json!({"spec": {"replicas": -1}})).await, 422, "should be a non-negative integer");
}

#[tokio::test]
async fn apply_merges_by_the_list_types_of_the_schema() {
    let api = with_gears().await;
    let path = format!("{GEARS}/a");
    let first = json!({"ports": [{"name": "web", "port": 80}], "sets": {"s": ["x"]}, "open": {"b": {"c": 1}}});
    assert_eq!(apply(&api, &path, "one", &gear("a", first)).await.0, 201);
    let second = json!({"ports": [{"name": "dns", "protocol": "UDP"}], "sets": {"s": ["y"]}, "open": {"b": {"d": 2}}});
    let (_, merged) = apply(&api, &path, "two", &gear("a", second.clone())).await;
    let ports = json!([{"name": "web", "port": 80, "protocol": "TCP"}, {"name": "dns", "protocol": "UDP"}]);
    assert_eq!(merged["spec"], json!({"ports": ports, "sets": {"s": ["x", "y"]}, "open": {"b": {"c": 1, "d": 2}}}));

    let conflicting = gear("a", json!({"ports": [{"name": "web", "protocol": "TCP", "port": 81}]}));
    assert_fails(
        apply(&api, &path, "three", &conflicting).await,
        409,
        r#".spec.ports[name="web",protocol="TCP"].port"#,
    );
    assert_fails(apply(&api, &path, "three", &gear("a", json!({"x": 1}))).await, 400, "field not declared in schema");
    assert_eq!(apply(&api, &path, "one", &gear("a", json!({}))).await.1["spec"], second);
}

#[tokio::test]
async fn apply_keeps_an_empty_map_that_is_still_owned() {
    let api = Api::new().await;
    let policy = json!({"type": "object", "properties": {
        "order": {"type": "string", "default": "asc"}, "range": {"type": "string"}}});
    let labels = json!({"type": "object", "additionalProperties": {"type": "string"}});
    define(&api, definition(&[version("v1", true, json!({"policy": policy, "labels": labels}))])).await;
    let path = format!("{GEARS}/a");
    for (manager, spec, expected, generation) in [
        ("one", json!({"policy": {}}), json!({"policy": {"order": "asc"}}), 1),
        ("one", json!({"policy": {}}), json!({"policy": {"order": "asc"}}), 1),
        ("one", json!({"labels": {"a": "b"}}), json!({"labels": {"a": "b"}}), 2),
        ("two", json!({"labels": {}}), json!({"labels": {"a": "b"}}), 2),
        ("one", json!({}), json!({"labels": {}}), 3),
        ("two", json!({}), json!({}), 4),
    ] {
        let (_, applied) = apply(&api, &path, manager, &gear("a", spec.clone())).await;
        let actual = (&applied["spec"], &applied["metadata"]["generation"]);
        assert_eq!(actual, (&expected, &json!(generation)), "{manager} applied {spec}");
    }
}

#[tokio::test]
async fn merge_patch_drops_null_fields_inside_lists() {
    let api = with_gears().await;
    create(&api, GEARS, gear("a", json!({"color": "red"}))).await;
    let changes = json!({"spec": {"color": null, "open": {"list": [null, {"a": null, "b": {"c": null}}]}}});
    let (_, patched) = patch(&api, &format!("{GEARS}/a"), changes).await;
    assert_eq!(patched["spec"], json!({"open": {"list": [null, {"b": {}}]}}));
}

#[tokio::test]
async fn tables_and_field_selectors_use_the_declared_paths() {
    let api = with_gears().await;
    for (name, color) in [("a", "red"), ("b", "blue"), ("c", "blue"), ("d", "red"), ("e", "red")] {
        create(&api, GEARS, gear(name, json!({"color": color, "ports": [{"name": "web", "port": 80}]}))).await;
    }
    let (_, table) = get_as(&api, GEARS, "application/json;as=Table;v=v1;g=meta.k8s.io").await;
    assert_eq!(table["rows"][1]["cells"], json!(["b", "blue", 80]));
    assert_eq!(table["columnDefinitions"][2]["priority"], 2);

    let red = format!("{GEARS}?fieldSelector=spec.color%3Dred&limit=2");
    let (_, page) = api.get(&red).await;
    assert_eq!(names(&page), ["a", "d"]);
    let (_, page) =
        api.get(&format!("{red}&continue={}", page["metadata"]["continue"].as_str().expect("a token"))).await;
    assert_eq!((names(&page), &page["metadata"]["continue"]), (vec!["e"], &json!("")));
    assert_eq!(
        api.watch_events(&format!("{GEARS}?watch=1&fieldSelector=spec.color%3Dblue"), 2).await,
        ["ADDED b", "ADDED c"]
    );
    assert_fails(
        api.get(&format!("{GEARS}?fieldSelector=spec.replicas%3D1")).await,
        400,
        "not supported: spec.replicas",
    );
}

#[tokio::test]
async fn a_new_schema_applies_to_stored_objects_and_ends_watches() {
    let api = with_gears().await;
    let created = create(&api, GEARS, gear("a", json!({"color": "red"}))).await;
    let watch = watch_to_end(&api, &format!("{GEARS}?watch=1")).await;
    // A change of metadata does not end it.
    patch(&api, DEFINITION, json!({"metadata": {"labels": {"a": "b"}}})).await;
    create(&api, GEARS, gear("b", json!({}))).await;
    let changed = version("v1", true, json!({"teeth": {"type": "integer", "default": 12}}));
    assert_eq!(patch(&api, DEFINITION, json!({"spec": {"versions": [changed]}})).await.0, 200);
    assert_eq!(watch.await.len(), 2);

    let (_, read) = api.get(&format!("{GEARS}/a")).await;
    assert_eq!((&read["spec"], &read["metadata"]), (&json!({"teeth": 12}), &created["metadata"]));
    assert_eq!(api.get(GEARS).await.1["items"][0], read);
}

#[tokio::test]
async fn deleting_a_definition_deletes_its_objects_first() {
    let api = with_gears().await;
    create(&api, GEARS, gear("plain", json!({}))).await;
    let mut held = gear("held", json!({}));
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    create(&api, GEARS, held).await;
    let watch = watch_to_end(&api, &format!("{GEARS}?watch=1")).await;

    assert_eq!(condition(&api.delete(DEFINITION).await.1, "Terminating"), "True");
    eventually(async || api.get(&format!("{GEARS}/held")).await.1["metadata"]["deletionTimestamp"].is_string()).await;
    assert_fails(api.post(GEARS, &gear("late", json!({}))).await, 403, "definition is terminating");
    assert_eq!(api.get(DEFINITION).await.0, 200);
    patch(&api, &format!("{GEARS}/held"), json!({"metadata": {"finalizers": null}})).await;
    eventually(async || api.get(DEFINITION).await.0 == 404).await;

    assert_eq!(watch.await.iter().filter(|event| event["type"] == "DELETED").count(), 2);
    assert_eq!((api.get(GEARS).await.0, api.get("/apis/example.com").await.0), (404, 404));
    eventually(async || !api.get("/metrics").await.1.as_str().expect("text").contains("gears")).await;
    define(&api, definition(&[v1()])).await;
    assert!(names(&api.get(GEARS).await.1).is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn no_object_outlives_its_definition() {
    let api = Api::new().await;
    for round in 0..10 {
        define(&api, definition(&[v1()])).await;
        let writer = async |writer: u32| {
            for index in 0..200 {
                if api.post(GEARS, &gear(&format!("g-{writer}-{index}"), json!({}))).await.0 != 201 {
                    break;
                }
            }
        };
        tokio::join!(futures::future::join_all((0..8).map(writer)), api.delete(DEFINITION));
        eventually(async || api.get(DEFINITION).await.0 == 404).await;
        assert_eq!(api.store.snapshot().prefix(b"/registry/example.com/").count(), 0, "round {round}");
    }
}

#[tokio::test]
async fn a_colliding_definition_waits_for_the_name() {
    let api = with_gears().await;
    let mut cogs = definition(&[v1()]);
    (cogs["metadata"]["name"], cogs["spec"]["names"]["plural"]) = (json!("cogs.example.com"), json!("cogs"));
    create(&api, DEFINITIONS, cogs).await;
    let status = async |name| condition(&api.get(&format!("{DEFINITIONS}/cogs.example.com")).await.1, name);
    eventually(async || status("NamesAccepted").await == "False").await;
    assert_eq!((api.get("/apis/example.com/v1/cogs").await.0, api.get(GEARS).await.0), (404, 200));
    api.delete(DEFINITION).await;
    eventually(async || status("Established").await == "True").await;
    assert_eq!(api.get("/apis/example.com/v1/cogs").await.0, 200);
}

#[tokio::test]
async fn a_definition_cannot_take_over_a_built_in_resource() {
    const NAME: &str = "customresourcedefinitions.apiextensions.k8s.io";
    let api = with_gears().await;
    let mut shadow = definition(&[v1()]);
    shadow["metadata"] = json!({"name": NAME, "annotations": {"api-approved.kubernetes.io": "unapproved"}});
    (shadow["spec"]["group"], shadow["spec"]["names"]["plural"]) =
        (json!("apiextensions.k8s.io"), json!("customresourcedefinitions"));
    create(&api, DEFINITIONS, shadow).await;
    eventually(async || condition(&api.get(&format!("{DEFINITIONS}/{NAME}")).await.1, "Established") == "True").await;
    api.delete(&format!("{DEFINITIONS}/{NAME}")).await;
    eventually(async || api.get(&format!("{DEFINITIONS}/{NAME}")).await.0 == 404).await;
    assert_eq!(api.get(DEFINITION).await.1["metadata"]["deletionTimestamp"], Value::Null);
}

#[tokio::test]
async fn another_server_serves_the_same_kinds() {
    let api = with_gears().await;
    create(&api, GEARS, gear("a", json!({}))).await;
    let other = Api::with(Some((api.store.clone(), api.pki.clone())), NoNodes).await;
    assert_eq!(names(&other.get(GEARS).await.1), ["a"]);
    assert_eq!(other.get("/openapi/v3").await, api.get("/openapi/v3").await);
    other.delete(DEFINITION).await;
    eventually(async || api.get(GEARS).await.0 == 404).await;
}

#[tokio::test]
async fn quota_counts_custom_objects() {
    let api = with_gears().await;
    create(&api, GEARS, gear("a", json!({}))).await;
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"count/gears.example.com": "1"}}});
    create(&api, "/api/v1/namespaces/default/resourcequotas", quota).await;
    assert_fails(api.post(GEARS, &gear("b", json!({}))).await, 403, "exceeded quota");
    api.delete(&format!("{GEARS}/a")).await;
    create(&api, GEARS, gear("b", json!({}))).await;
}

#[tokio::test]
async fn discovery_and_openapi_follow_the_served_versions() {
    let api = Api::new().await;
    let nullable = json!({"note": {"type": "string", "nullable": true, "default": "x"}});
    let mut beta = version("v2beta1", false, json!({}));
    beta["deprecated"] = true.into();
    define(&api, definition(&[beta, v1(), version("v2", false, nullable.clone())])).await;
    let (_, group) = api.get("/apis/example.com").await;
    let versions: Vec<&Value> =
        group["versions"].as_array().expect("versions").iter().map(|one| &one["version"]).collect();
    assert_eq!(versions, ["v2", "v1", "v2beta1"]);
    let (_, resources) = api.get("/apis/example.com/v1").await;
    assert_eq!(
        (&resources["resources"][0]["shortNames"], &resources["resources"][2]["kind"]),
        (&json!(["gr"]), &json!("Scale"))
    );
    let old = json!({"apiVersion": "example.com/v2beta1", "kind": "Gear", "metadata": {"name": "a"}});
    let (_, _, warnings) = post_as(&api, Identity::admin(), &GEARS.replace("v1", "v2beta1"), &old).await;
    assert_eq!(warnings, ["299 - \"example.com/v2beta1 Gear is deprecated; use example.com/v2 Gear\""]);

    const SPEC: &str = "com.example.v2.Gear/properties/spec/properties";
    let url = async || api.get("/openapi/v3").await.1["paths"]["apis/example.com/v2"]["serverRelativeURL"].clone();
    let (_, v3) = api.get(url().await.as_str().expect("a URL")).await;
    assert_eq!(v3.pointer(&format!("/components/schemas/{SPEC}")), Some(&nullable));
    assert!(!v3.to_string().contains("strategic-merge-patch+json\":"));
    assert_eq!(api.get("/openapi/v2").await.1.pointer(&format!("/definitions/{SPEC}")), Some(&json!({"note": {}})));

    assert_eq!(patch(&api, DEFINITION, json!({"spec": {"versions": [v1()]}})).await.0, 200);
    assert_eq!(url().await, Value::Null);
    let (_, v2) = api.get("/openapi/v2").await;
    assert!(v2["definitions"]["com.example.v2.Gear"].is_null() && v2["definitions"]["com.example.v1.Gear"].is_object());
}
