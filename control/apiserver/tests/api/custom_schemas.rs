//! Validation of CustomResourceDefinitions, and pruning, defaulting and validation of custom resources.
//!
//! The `.txt` files in `custom_schemas/` hold the responses of kube-apiserver 1.34 to the cases in the `.yaml` files.
//! They differ from it in three ways: internal structs are not printed, an error that only follows from another is left
//! out, and the formats `k8s-short-name` and `k8s-long-name` are validated.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use corten_apiserver::Identity;
use expect_test::{expect, expect_file};
use http::{Method, Request, header};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};

use crate::common::Api;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn yaml(text: &str) -> Value {
    corten_api::codec::yaml(text.as_bytes()).expect("YAML").0
}

/// Applies a merge patch, but keeps the order of fields.
fn merge(target: &mut Value, patch: &Value) {
    for (name, value) in patch.as_object().into_iter().flatten() {
        match (value, target.as_object_mut()) {
            (Value::Null, Some(map)) => drop(map.shift_remove(name)),
            (Value::Object(_), Some(map)) => merge(map.entry(name).or_insert(json!({})), value),
            _ => target[name] = value.clone(),
        }
    }
}

fn group(case: &Value) -> String {
    format!("{}.schemas.test", text(&case["name"]))
}

/// Returns the definition that a case describes.
fn definition(case: &Value) -> Value {
    let spec = case.get("spec").cloned().unwrap_or(json!({"type": "object"}));
    let schema = case.get("root").cloned().unwrap_or(json!({"type": "object", "properties": {"spec": spec}}));
    let mut version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    merge(&mut version, &case["version"]);
    let names = json!({"plural": "things", "kind": "Thing"});
    let mut definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("things.{}", group(case))},
        "spec": {"group": group(case), "scope": "Namespaced", "names": names, "versions": [version]},
    });
    merge(&mut definition, &case["patch"]);
    definition
}

fn thing(case: &Value, name: &str, spec: &Value) -> Value {
    let mut thing = json!({"apiVersion": format!("{}/v1", group(case)), "kind": "Thing", "metadata": {"name": name}});
    if !spec.is_null() {
        thing["spec"] = spec.clone();
    }
    thing
}

fn things(case: &Value) -> String {
    format!("/apis/{}/v1/namespaces/default/things", group(case))
}

/// Waits until a definition has a condition with the given status, and returns the definition.
async fn wait_for(api: &Api, name: &str, condition: &str, status: &str) -> Value {
    let poll = async {
        loop {
            let (_, definition) = api.get(&format!("{DEFINITIONS}/{name}")).await;
            let matches = |found: &Value| found["type"] == condition && found["status"] == status;
            if list(&definition["status"]["conditions"]).iter().any(matches) {
                return definition;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), poll).await.expect("the condition is reached")
}

async fn install(api: &Api, definition: &Value) {
    let (code, response) = api.post(DEFINITIONS, definition).await;
    assert_eq!(code, 201, "{response}");
    wait_for(api, text(&definition["metadata"]["name"]), "Established", "True").await;
}

/// Sends a dry run, and describes the response: the code, then the causes or the shown object, then the warnings.
async fn dry_run(api: &Api, method: Method, path: &str, body: &Value, show: fn(&Value) -> Value) -> String {
    let content_type = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
    let request = Request::builder().method(method).uri(format!("{path}?dryRun=All"));
    let request = request.header(header::CONTENT_TYPE, content_type).body(Full::new(body.to_string().into()));
    let (head, body) = api.raw(Identity::admin(), request.expect("a request")).await.into_parts();
    let body: Value = serde_json::from_slice(&body.collect().await.expect("a body").to_bytes()).expect("JSON");
    let cause = |cause: &Value| {
        let reason = text(&cause["reason"]).trim_start_matches("FieldValue");
        format!("{reason} {}: {}", text(&cause["field"]), text(&cause["message"]).replace('\n', "\\n"))
    };
    // Upstream reports the fields of an object in random order.
    let lines: BTreeSet<String> = match head.status.as_u16() {
        422 => list(&body["details"]["causes"]).iter().map(cause).collect(),
        400.. => [text(&body["message"]).to_owned()].into(),
        _ => [show(&body).to_string()].into(),
    };
    let warnings = head.headers.get_all(header::WARNING).iter().map(|value| {
        let quoted = &value.as_bytes()["299 - ".len()..];
        format!("warning: {}", serde_json::from_slice::<String>(quoted).expect("a quoted string"))
    });
    let lines = lines.into_iter().chain(warnings.collect::<BTreeSet<_>>());
    lines.fold(format!("{}\n", head.status.as_u16()), |all, line| format!("{all}  {line}\n"))
}

fn sorted_spec(object: &Value) -> Value {
    let mut spec = object["spec"].clone();
    spec.sort_all_objects();
    spec
}

#[tokio::test]
async fn definitions_are_validated_as_upstream_does() {
    let (api, mut report) = (Api::new().await, String::new());
    let show = |definition: &Value| json!([definition["spec"], definition["status"]]);
    for case in list(&yaml(include_str!("custom_schemas/definitions.yaml"))) {
        let response = match case.get("update") {
            None => dry_run(&api, Method::POST, DEFINITIONS, &definition(case), show).await,
            Some(patch) => {
                install(&api, &definition(case)).await;
                dry_run(&api, Method::PATCH, &format!("{DEFINITIONS}/things.{}", group(case)), patch, show).await
            }
        };
        let _ = write!(report, "{}: {response}", text(&case["name"]));
    }
    expect_file!["custom_schemas/definitions.txt"].assert_eq(&report);
}

#[tokio::test]
async fn objects_are_pruned_defaulted_and_validated_as_upstream_does() {
    let (api, mut report) = (Api::new().await, String::new());
    for case in list(&yaml(include_str!("custom_schemas/objects.yaml"))) {
        let (name, path, mut case) = (text(&case["name"]), things(case), case.clone());
        case["version"] = json!({"subresources": {"status": {}}});
        let anything = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        install(&api, &definition(&json!({"name": name, "root": anything, "version": case["version"]}))).await;
        let mut updates = Vec::new();
        for (index, update) in list(&case["update"]).iter().enumerate() {
            let (_, old) = api.post(&path, &thing(&case, &format!("u{index}"), &update[0])).await;
            let mut new = thing(&case, &format!("u{index}"), &update[1]);
            new["metadata"]["resourceVersion"] = old["metadata"]["resourceVersion"].clone();
            let subresource = update.get(2).map_or("", |status| {
                new["status"] = status.clone();
                "/status"
            });
            updates.push((format!("{path}/u{index}{subresource}"), new));
        }
        let (url, patch) =
            (format!("{DEFINITIONS}/things.{}", group(&case)), json!({"spec": definition(&case)["spec"]}));
        let (code, response) = api.send(Method::PATCH, &url, "application/merge-patch+json", patch.to_string()).await;
        assert_eq!(code, 200, "{response}");

        for (index, spec) in list(&case["create"]).iter().enumerate() {
            let response = dry_run(&api, Method::POST, &path, &thing(&case, "a", spec), sorted_spec).await;
            let _ = write!(report, "{name} create {index}: {response}");
        }
        for (index, (path, new)) in updates.iter().enumerate() {
            let response = dry_run(&api, Method::PUT, path, new, sorted_spec).await;
            let _ = write!(report, "{name} update {index}: {response}");
        }
    }
    expect_file!["custom_schemas/objects.txt"].assert_eq(&report);
}

#[tokio::test]
async fn a_new_definition_has_a_list_of_conditions_for_kubectl_wait() {
    let api = Api::new().await;
    let (code, created) = api.post(DEFINITIONS, &definition(&json!({"name": "new"}))).await;
    assert_eq!((code, &created["status"]["conditions"]), (201, &json!([])));
}

#[tokio::test]
async fn a_conflicting_name_is_accepted_once_it_is_free() {
    let api = Api::new().await;
    let named = |plural: &str, kind: &str| {
        let metadata =
            json!({"name": format!("{plural}.a.k8s.io"), "annotations": {"api-approved.kubernetes.io": "unapproved"}});
        let spec = json!({"group": "a.k8s.io", "names": {"plural": plural, "kind": kind, "shortNames": ["x"]}});
        definition(&json!({"patch": {"metadata": metadata, "spec": spec}}))
    };
    let describe = |definition: Value| {
        let line = |found: &Value| ["type", "status", "reason", "message"].map(|field| text(&found[field])).join(" ");
        let lines: Vec<String> = list(&definition["status"]["conditions"]).iter().map(line).collect();
        format!("{}\n{}", lines.join("\n"), definition["status"]["acceptedNames"])
    };
    install(&api, &named("firsts", "First")).await;
    assert_eq!(api.post(DEFINITIONS, &named("seconds", "Second")).await.0, 201);
    expect![[r#"
        KubernetesAPIApprovalPolicyConformant False UnapprovedAnnotation not approved: "unapproved"
        NamesAccepted False ShortNamesConflict "x" is already in use
        Established False NotAccepted not all names are accepted
        {"plural":"seconds","singular":"second","kind":"Second","listKind":"SecondList"}"#]]
    .assert_eq(&describe(wait_for(&api, "seconds.a.k8s.io", "Established", "False").await));
    assert_eq!(api.delete(&format!("{DEFINITIONS}/firsts.a.k8s.io")).await.0, 200);
    expect![[r#"
        KubernetesAPIApprovalPolicyConformant False UnapprovedAnnotation not approved: "unapproved"
        NamesAccepted True NoConflicts no conflicts found
        Established True InitialNamesAccepted the initial names have been accepted
        {"plural":"seconds","singular":"second","shortNames":["x"],"kind":"Second","listKind":"SecondList"}"#]]
    .assert_eq(&describe(wait_for(&api, "seconds.a.k8s.io", "Established", "True").await));
}

#[tokio::test]
async fn a_stored_version_can_be_removed_after_a_status_update() {
    let (api, case) = (Api::new().await, json!({"name": "migration"}));
    install(&api, &definition(&case)).await;
    let url = format!("{DEFINITIONS}/things.{}", group(&case));
    let patch = async |subresource: &str, operations: Value| {
        let path = format!("{url}{subresource}");
        api.send(Method::PATCH, &path, "application/json-patch+json", operations.to_string()).await
    };
    let v2 = json!({"name": "v2", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let add = json!([
        {"op": "replace", "path": "/spec/versions/0/storage", "value": false},
        {"op": "add", "path": "/spec/versions/-", "value": v2},
    ]);
    let (_, both) = patch("", add).await;
    assert_eq!(json!([both["metadata"]["generation"], both["status"]["storedVersions"]]), json!([2, ["v1", "v2"]]));
    let remove = json!([{"op": "remove", "path": "/spec/versions/0"}]);
    assert_eq!(patch("", remove.clone()).await.0, 422);

    let migrate = json!([
        {"op": "replace", "path": "/status/storedVersions", "value": ["v2"]},
        {"op": "add", "path": "/status/conditions/0", "value": {"message": "migrated"}},
        {"op": "replace", "path": "/spec/scope", "value": "Cluster"},
    ]);
    let (code, migrated) = patch("/status", migrate).await;
    assert_eq!((code, &migrated["spec"]), (200, &both["spec"]), "{migrated}");
    assert_eq!(
        migrated["status"]["conditions"][0],
        json!({"type": "", "status": "", "lastTransitionTime": null, "message": "migrated"})
    );
    let (code, removed) = patch("", remove).await;
    assert_eq!((code, &removed["metadata"]["generation"]), (200, &json!(3)), "{removed}");
}

#[tokio::test]
async fn malformed_keywords_are_refused_at_any_depth() {
    let api = Api::new().await;
    let keywords = ["type", "required", "properties", "items", "allOf", "maxLength", "x-kubernetes-validations"];
    for keyword in keywords {
        let case = json!({"name": "malformed", "spec": {"type": "array", "items": {keyword: 1.5}}});
        let (code, status) = api.post(DEFINITIONS, &definition(&case)).await;
        assert_eq!(code, 400, "{keyword}: {status}");
    }
}

#[tokio::test]
async fn columns_follow_json_paths() {
    let cases = [
        (r#".spec.items[?(@.type=="b)")].value"#, json!("2")),
        (".spec.items[?(@.type == 'a')].value", json!("1")),
        (".spec.items[?(@.rank>1)].value", json!("2")),
        (".spec.items[?(@.last)].value", json!("3")),
        (".spec.items[*].value", json!("1")),
        (".spec.items[-1].value", json!("3")),
        (".spec.items[1:].value", json!("2")),
        (".spec.items[2,0].value", json!("3")),
        (".spec.items[7].value", Value::Null),
        (r".spec.map.a\.b/c", json!("dotted")),
        (r".spec.map['a\.b/c']", json!("dotted")),
        (".spec.map.*", json!("dotted")),
        (".spec..last", json!("true")),
        (".spec.missing.value", Value::Null),
    ];
    let columns = cases.iter().map(|(path, _)| json!({"name": path, "type": "string", "jsonPath": path}));
    let case = json!({
        "name": "columns",
        "spec": {"x-kubernetes-preserve-unknown-fields": true},
        "version": {"additionalPrinterColumns": columns.collect::<Value>()},
    });
    let spec = yaml(
        "{map: {a.b/c: dotted}, items: [{type: a, rank: 1, value: '1'}, {type: b), rank: 2, value: '2'}, {last: true, value: '3'}]}",
    );
    let api = Api::new().await;
    install(&api, &definition(&case)).await;
    assert_eq!(api.post(&things(&case), &thing(&case, "a", &spec)).await.0, 201);
    let request = Request::get(things(&case)).header(header::ACCEPT, "application/json;as=Table;v=v1;g=meta.k8s.io");
    let body = api.raw(Identity::admin(), request.body(Full::default()).expect("a request")).await.into_body();
    let table: Value = serde_json::from_slice(&body.collect().await.expect("a body").to_bytes()).expect("JSON");
    assert_eq!(list(&table["rows"][0]["cells"])[1..], cases.map(|(_, cell)| cell));
}

#[tokio::test]
async fn expensive_objects_are_refused() {
    let numbers = json!({"type": "array", "maxItems": 1000, "items": {"type": "integer"}});
    let mut pairs = numbers.clone();
    pairs["x-kubernetes-validations"] = json!([{"rule": "self.all(a, self.all(b, a >= b))", "message": "pairs"}]);
    let padded =
        json!({"type": "object", "properties": {"padding": {"type": "string", "default": "x".repeat(100_000)}}});
    let properties = json!({"pairs": pairs, "numbers": numbers, "padded": {"type": "array", "items": padded}});
    let case = json!({"name": "expensive", "spec": {"type": "object", "properties": properties}});
    let api = Api::new().await;
    install(&api, &definition(&case)).await;
    let create = async |spec| api.post(&things(&case), &thing(&case, "a", &spec)).await;

    let (code, status) = create(json!({"pairs": vec![0; 1000]})).await;
    assert!(code == 422 && text(&status["message"]).ends_with("call cost exceeds limit for rule: pairs"), "{status}");
    let (code, status) = create(json!({"numbers": vec!["wrong"; 20_000]})).await;
    assert!(code == 422 && status.to_string().len() < 500_000, "{code}");
    // With all its defaults, this object would have 2 GB.
    let (code, status) = create(json!({"padded": vec![json!({}); 20_000]})).await;
    assert_eq!(code, 413, "{}", status["message"]);
}

/// Returns the files below a directory.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry").path());
    entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// Removes the identifiers and times, which differ between two runs.
fn comparable(mut response: Value) -> Value {
    for pointer in ["/metadata/uid", "/metadata/creationTimestamp", "/metadata/managedFields/0/time"] {
        response.pointer_mut(pointer).map(Value::take);
    }
    response
}

#[tokio::test]
#[ignore = "needs reference data"]
async fn public_samples_get_upstream_responses() {
    let data = PathBuf::from(std::env::var_os("CORTEN_REFERENCE_DATA").expect("CORTEN_REFERENCE_DATA is set"));
    let directory = tempfile::tempdir().expect("a directory");
    for archive in ["gateway-api.tar.xz", "operator-crds.tar.xz"] {
        let status = Command::new("tar").arg("-xf").arg(data.join(archive)).arg("-C").arg(directory.path()).status();
        assert!(status.expect("tar runs").success());
    }
    let (api, files) = (Api::new().await, files(directory.path()));
    let read = |path: &PathBuf| std::fs::read_to_string(path).expect("text");
    let manifests = files.iter().filter(|path| path.parent().is_some_and(|parent| parent.ends_with("crds"))).map(read);
    let mut installed = 0;
    for manifest in manifests.filter(|manifest| manifest.contains("\nkind: CustomResourceDefinition")) {
        install(&api, &yaml(&manifest)).await;
        installed += 1;
    }
    let (mut compared, mut differences) = (0, Vec::new());
    for lines in files.iter().filter(|path| path.ends_with("upstream-answers.jsonl")).map(read) {
        for record in lines.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")) {
            let (code, response) = api.post(text(&record["path"]), &record["request"]).await;
            if record["code"] != code || comparable(response.clone()) != comparable(record["answer"].clone()) {
                differences
                    .push(format!("{}\n  ours:     {response}\n  upstream: {}", record["file"], record["answer"]));
            }
            compared += 1;
        }
    }
    assert!(differences.is_empty(), "{} responses differ:\n{}", differences.len(), differences.join("\n"));
    assert_eq!((installed, compared), (40, 286));
}
