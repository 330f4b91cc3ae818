//! ValidatingAdmissionPolicy and MutatingAdmissionPolicy.

use corten_api::patch::merge_patch;
use corten_apiserver::{AuditConfig, AuditFile, AuditPolicy, Identity};
use expect_test::expect;
use http::Method;
use serde_json::{Value, json};

use crate::common::Api;
use crate::webhook_server::{
    CONFIG_MAPS, DEPLOYMENTS, PODS, REGISTRATION, WebhookServer, add, api, assert_fails, config_map, create,
    define_widgets, deployment, eventually, grant, patch, pod, post_as, register, widget,
};

/// A policy on the creation and update of `resource`. It is mutating if `fields` has mutations.
fn policy(name: &str, resource: &str, fields: &Value) -> (String, Value) {
    let rule =
        json!({"operations": ["CREATE", "UPDATE"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": [resource]});
    let mut spec = json!({"matchConstraints": {"resourceRules": [rule]}});
    let phase = if fields["mutations"].is_null() { "validating" } else { "mutating" };
    if phase == "mutating" {
        spec["reinvocationPolicy"] = "Never".into();
    }
    merge_patch(&mut spec, fields);
    (format!("{REGISTRATION}/{phase}admissionpolicies"), json!({"metadata": {"name": name}, "spec": spec}))
}

/// Creates or replaces a policy and its binding, which is named `NAME-binding`.
async fn install(api: &Api, name: &str, resource: &str, policy_fields: Value, binding_fields: Value) {
    let (policies, policy) = policy(name, resource, &policy_fields);
    let mut spec = json!({"policyName": name});
    if policies.contains("validating") {
        spec["validationActions"] = json!(["Deny"]);
    }
    merge_patch(&mut spec, &binding_fields);
    let binding = json!({"metadata": {"name": format!("{name}-binding")}, "spec": spec});
    for (path, object) in [(policies.replace("policies", "policybindings"), binding), (policies, policy)] {
        api.delete(&format!("{path}/{}", object["metadata"]["name"].as_str().expect("a name"))).await;
        create(api, &path, object).await;
    }
}

fn requires(expression: &str) -> Value {
    json!({"validations": [{"expression": expression}]})
}

fn with(mut fields: Value, more: Value) -> Value {
    merge_patch(&mut fields, &more);
    fields
}

fn applies(expression: &str) -> Value {
    json!({"mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}]})
}

fn patches(expression: &str) -> Value {
    json!({"mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}]})
}

async fn try_config_map(api: &Api) -> (u16, Value) {
    api.post(&format!("{CONFIG_MAPS}?dryRun=All"), &config_map("a")).await
}

#[tokio::test]
async fn a_deployment_is_validated_with_variables_and_messages() {
    let api = api().await;
    let fields = json!({
        "variables": [
            {"name": "replicas", "expression": "object.spec.replicas"},
            {"name": "isOdd", "expression": "variables.replicas % 2 == 1"},
            {"name": "unused", "expression": "object.missing"},
        ],
        "validations": [
            {"expression": "variables.replicas > 1", "messageExpression": "'wants more than ' + string(variables.replicas)"},
            {"expression": "variables.isOdd", "message": "odd", "messageExpression": "string(object.x)", "reason": "Forbidden"},
            {"expression": "namespaceObject.metadata.name == request.namespace"},
            {"expression": "oldObject == null || variables.replicas >= oldObject.spec.replicas"},
        ],
    });
    install(&api, "replicas", "deployments", fields, json!({})).await;
    let (code, status) = api.post(DEPLOYMENTS, &deployment("web", 1)).await;
    let cause =
        "ValidatingAdmissionPolicy 'replicas' with binding 'replicas-binding' denied request: wants more than 1";
    assert_eq!((code, &status["reason"]), (422, &json!("Invalid")));
    assert_eq!(status["message"], format!("deployments.apps \"web\" is forbidden: {cause}"));
    assert_eq!(
        status["details"],
        json!({"name": "web", "group": "apps", "kind": "deployments", "causes": [{"message": cause}]})
    );
    assert_fails(api.post(DEPLOYMENTS, &deployment("web", 2)).await, 403, "denied request: odd");
    create(&api, DEPLOYMENTS, deployment("web", 5)).await;
    let shrink = patch(&api, &format!("{DEPLOYMENTS}/web"), json!({"spec": {"replicas": 3}})).await;
    assert_fails(shrink, 422, "failed expression: oldObject == null");
    create(&api, &DEPLOYMENTS.replace("deployments", "replicasets"), deployment("other", 1)).await;
}

#[tokio::test]
async fn bindings_narrow_a_policy_and_choose_its_actions() {
    let api = api().await;
    let rule = |name: &str| json!([{"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["*"], "resourceNames": [name]}]);
    let namespace = |name: &str| json!({"matchLabels": {"kubernetes.io/metadata.name": name}});
    for (resources, code) in [
        (json!({"resourceRules": rule("a")}), 422),
        (json!({"resourceRules": rule("b")}), 201),
        (json!({"excludeResourceRules": rule("a")}), 201),
        (json!({"namespaceSelector": namespace("default")}), 422),
        (json!({"namespaceSelector": namespace("other")}), 201),
        (json!({"objectSelector": {"matchLabels": {"a": "b"}}}), 201),
    ] {
        install(&api, "never", "configmaps", requires("false"), json!({"matchResources": resources})).await;
        assert_eq!(try_config_map(&api).await.0, code, "{resources}");
    }
    install(&api, "never", "*", requires("false"), json!({"validationActions": ["Warn", "Audit"]})).await;
    let (code, _, warnings) = post_as(&api, Identity::admin(), CONFIG_MAPS, &config_map("warned")).await;
    let warning = "Validation failed for ValidatingAdmissionPolicy 'never' with binding 'never-binding': failed expression: false";
    assert_eq!((code, warnings), (201, vec![format!("299 - \"{warning}\"")]));
    install(&api, "never", "*", requires("false"), json!({})).await;
    assert_eq!(api.delete(&format!("{REGISTRATION}/validatingadmissionpolicybindings")).await.0, 200);
    assert_eq!(try_config_map(&api).await.0, 201, "a policy without a binding has no effect");
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_and_cost_limits_follow_the_failure_policy() {
    let api = api().await;
    let text = "x".repeat(100_000);
    let mut large = config_map("a");
    large["data"]["text"] = text.into();
    // Each search costs about 10,000.
    let searches =
        |count: usize| format!("[{}].all(i, !object.data.text.contains('yyyyyyyyy'))", vec!["0"; count].join(","));
    for (fields, why) in [
        (requires("object.x == 1"), "expression 'object.x == 1' resulted in error: no such key: x"),
        (
            with(requires("true"), json!({"matchConditions": [{"name": "c", "expression": "object.x == 1"}]})),
            "no such key",
        ),
        (json!({"auditAnnotations": [{"key": "k", "valueExpression": "string(object.x)"}]}), "no such key"),
        (requires(&searches(150)), "actual cost limit exceeded"),
        (json!({"validations": vec![json!({"expression": searches(80)}); 15]}), "running out of cost budget"),
        (
            with(requires("true"), json!({"paramKind": {"apiVersion": "x.io/v1", "kind": "No"}})),
            "failed to find resource",
        ),
    ] {
        let path = format!("{CONFIG_MAPS}?dryRun=All");
        install(&api, "broken", "configmaps", fields.clone(), json!({})).await;
        // A policy that was slow runs outside the runtime's workers the second time.
        for _ in 0..2 {
            assert_fails(api.post(&path, &large).await, 422, why);
        }
        install(&api, "broken", "configmaps", with(fields, json!({"failurePolicy": "Ignore"})), json!({})).await;
        assert_eq!(api.post(&path, &large).await.0, 201, "{why}");
    }
}

#[tokio::test]
async fn params_are_found_by_name_or_selector() {
    let api = api().await;
    for (name, max) in [("high", "9"), ("low", "2")] {
        create(&api, CONFIG_MAPS, json!({"metadata": {"name": name, "labels": {"limit": name}}, "data": {"max": max}}))
            .await;
    }
    let fields = json!({
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "validations": [{"expression": "object.spec.replicas <= int(params.data.max)", "messageExpression": "'by ' + params.metadata.name"}],
    });
    let attempt = async |reference: Value| {
        let reference = with(json!({"parameterNotFoundAction": "Deny"}), reference);
        install(&api, "limit", "deployments", fields.clone(), json!({"paramRef": reference})).await;
        api.post(&format!("{DEPLOYMENTS}?dryRun=All"), &deployment("web", 3)).await
    };
    assert_eq!(attempt(json!({"name": "high"})).await.0, 201);
    assert_eq!(attempt(json!({"selector": {"matchLabels": {"limit": "high"}}})).await.0, 201);
    assert_eq!(attempt(json!({"name": "missing", "parameterNotFoundAction": "Allow"})).await.0, 201);
    assert_fails(attempt(json!({"name": "high", "namespace": "kube-system"})).await, 422, "no params found");
    assert_fails(attempt(json!({"selector": {}})).await, 422, "by low");
    patch(&api, &format!("{CONFIG_MAPS}/low"), json!({"data": {"max": "3"}})).await;
    create(&api, DEPLOYMENTS, deployment("web", 3)).await;
}

#[tokio::test]
async fn custom_resources_can_be_params_and_can_be_mutated() {
    let api = api().await;
    let widgets = define_widgets(&api).await;
    create(&api, widgets, widget("params")).await;
    let fields = applies("Object{data: Object.data{first: params.apiVersion}}");
    let fields = with(fields, json!({"paramKind": {"apiVersion": "example.com/v2", "kind": "Widget"}}));
    let binding = json!({"paramRef": {"name": "params", "parameterNotFoundAction": "Deny"}});
    install(&api, "copy", "widgets", fields, binding).await;
    assert_eq!(create(&api, widgets, widget("a")).await["data"], json!({"start": "yes", "first": "example.com/v2"}));
}

#[tokio::test]
async fn expressions_can_ask_the_authorizer() {
    let api = api().await;
    grant(&api, "ann", &["configmaps"]).await;
    // One expression can afford only two checks.
    let validations = [
        "authorizer.group('').resource('secrets').namespace(request.namespace).check('get').allowed()",
        "authorizer.requestResource.check('delete').allowed() && authorizer.path('/healthz').check('get').allowed()",
        "!authorizer.serviceAccount('default', 'default').group('').resource('secrets').check('get').allowed()",
    ];
    let validations = validations.map(|expression| json!({"expression": expression}));
    install(&api, "access", "configmaps", json!({"validations": validations}), json!({})).await;
    let attempt = async || post_as(&api, Identity::new("ann", &[]), CONFIG_MAPS, &config_map("a")).await.0;
    assert_eq!(attempt().await, 422);
    grant(&api, "ann", &["secrets"]).await;
    assert_eq!(attempt().await, 201);
}

#[tokio::test]
async fn authors_must_be_able_to_read_the_params() {
    let api = api().await;
    let kinds =
        ["validating", "mutating"].map(|phase| ["ies", "ybindings"].map(|end| format!("{phase}admissionpolic{end}")));
    grant(&api, "ann", &kinds.iter().flatten().map(String::as_str).collect::<Vec<_>>()).await;
    let post = async |path: &str, object: &Value| {
        let (code, body, _) = post_as(&api, Identity::new("ann", &[]), &format!("{path}?dryRun=All"), object).await;
        (code, body)
    };
    let mut writes = Vec::new();
    for (fields, actions) in [(requires("true"), json!(["Deny"])), (applies("Object{}"), Value::Null)] {
        let fields = with(fields, json!({"paramKind": {"apiVersion": "v1", "kind": "Secret"}}));
        let (policies, existing) = policy("existing", "pods", &fields);
        create(&api, &policies, existing).await;
        let spec = json!({"policyName": "existing", "paramRef": {"name": "key", "parameterNotFoundAction": "Deny"}});
        let binding = json!({"metadata": {"name": "new"}, "spec": with(spec, json!({"validationActions": actions}))});
        writes.push((policies.replace("policies", "policybindings"), binding, "spec.paramRef: Forbidden"));
        writes.push((policies, policy("new", "pods", &fields).1, "spec.paramKind: Forbidden"));
    }
    for (path, object, why) in &writes {
        assert_fails(post(path, object).await, 422, why);
    }
    grant(&api, "ann", &["secrets"]).await;
    for (path, object, _) in &writes {
        assert_eq!(post(path, object).await.0, 201);
    }
    let orphan = with(writes[0].1.clone(), json!({"spec": {"policyName": "missing"}}));
    assert_fails(post(&writes[0].0, &orphan).await, 422, "unable to get policy missing");
}

#[tokio::test]
async fn expressions_are_compiled_on_write() {
    let api = api().await;
    let message = |expression: &str| json!({"validations": [{"expression": "true", "messageExpression": expression}]});
    let variables =
        json!({"variables": [{"name": "a", "expression": "variables.b"}, {"name": "b", "expression": "1"}]});
    let deletes = json!({"operations": ["DELETE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]});
    for (fields, why) in [
        (requires("1 +"), "spec.validations[0].expression: Invalid value: \"1 +\": compilation failed: ERROR"),
        (requires("object.x"), "must evaluate to bool but got dyn"),
        (requires("params.x == 1"), "undeclared reference to 'params'"),
        (requires("request.x == 1"), "undefined field 'x'"),
        (message("1"), "messageExpression: Invalid value: \"1\": must evaluate to string but got int"),
        (message("authorizer.path('/').check('get').reason()"), "undeclared reference to 'authorizer'"),
        (json!({"auditAnnotations": [{"key": "a", "valueExpression": "1"}]}), "one of [string null_type] but got int"),
        (with(requires("true"), variables), "spec.variables[0].expression"),
        (with(requires("true"), json!({"matchConditions": [{"name": "a", "expression": "1"}]})), "matchConditions[0]"),
        (applies("{'a': 1}"), "must evaluate to Object but got map(string, int)"),
        (patches("JSONPatch{op: 'add'}"), "must evaluate to list(JSONPatch) but got JSONPatch"),
        (
            with(applies("Object{}"), json!({"matchConstraints": {"resourceRules": [deletes]}})),
            "Unsupported value: \"DELETE\"",
        ),
    ] {
        let (path, policy) = policy("invalid", "pods", &fields);
        assert_fails(api.post(&path, &policy).await, 422, why);
    }
    let (path, policy) = policy("valid", "pods", &requires("true\n&& true"));
    create(&api, &path, policy).await;
}

#[tokio::test]
async fn the_status_reports_type_errors_for_the_current_generation() {
    let api = api().await;
    define_widgets(&api).await;
    let rule = |group: &str, resource: &str| json!({"operations": ["CREATE"], "apiGroups": [group], "apiVersions": ["v1"], "resources": [resource]});
    let rules =
        json!({"matchConstraints": {"resourceRules": [rule("apps", "deployments"), rule("example.com", "widgets")]}});
    let (policies, policy) = policy("typed", "", &with(requires("object.metadata.labels.a == 'b'"), rules));
    create(&api, &policies, policy).await;
    let path = format!("{policies}/typed");
    let type_checking = async |generation: i64| {
        eventually(async || api.get(&path).await.1["status"]["observedGeneration"] == generation).await;
        api.get(&path).await.1["status"]["typeChecking"].take()
    };
    assert_eq!(type_checking(1).await, json!({}));
    assert_eq!(patch(&api, &path, json!({"spec": requires("object.spec.replicas > '1'")})).await.0, 200);
    let warning = type_checking(2).await["expressionWarnings"][0].take();
    assert_eq!(warning["fieldRef"], "spec.validations[0].expression");
    for part in [
        "apps/v1, Kind=Deployment: ERROR: <input>:1:22: found no matching overload for '_>_' applied to '(int, string)'",
        "example.com/v1, Kind=Widget: ERROR: <input>:1:7: undefined field 'spec'",
    ] {
        assert!(warning["warning"].as_str().is_some_and(|text| text.contains(part)), "{warning}");
    }
}

#[tokio::test]
async fn a_deployment_is_mutated_by_apply_configurations_and_json_patches() {
    let api = api().await;
    let containers = "[Object.spec.template.spec.containers{name: variables.name, image: 'proxy'}]";
    let apply = format!(
        "Object{{spec: Object.spec{{replicas: object.spec.replicas + 100, \
         template: Object.spec.template{{spec: Object.spec.template.spec{{containers: {containers}}}}}}}}}"
    );
    let mutations = [
        applies(&apply),
        applies("Object{metadata: Object.metadata{annotations: {'first': string(object.spec.replicas)}}}"),
        patches("[JSONPatch{op: 'add', path: '/metadata/annotations/' + jsonpatch.escapeKey('a.io/b'), value: 'c'}]"),
        patches("[JSONPatch{op: 'test', path: '/spec/replicas', value: 0}, JSONPatch{op: 'remove', path: '/spec'}]"),
    ];
    let mutations = mutations.map(|mut fields| fields["mutations"][0].take());
    let fields = json!({"mutations": mutations, "variables": [{"name": "name", "expression": "'side' + 'car'"}]});
    install(&api, "mutate", "deployments", fields, json!({})).await;
    let created = create(&api, DEPLOYMENTS, deployment("web", 1)).await;
    assert_eq!(created["metadata"]["annotations"], json!({"first": "101", "a.io/b": "c"}));
    let containers = created["spec"]["template"]["spec"]["containers"].as_array().expect("containers");
    let summary: Value =
        containers.iter().map(|item| json!([item["name"], item["terminationMessagePolicy"]])).collect();
    assert_eq!(summary, json!([["app", "File"], ["sidecar", "File"]]));
}

#[tokio::test]
async fn a_failed_mutation_follows_the_failure_policy() {
    let api = api().await;
    let atomic = "Object{spec: Object.spec{containers: [Object.spec.containers{name: 'app', args: ['x']}]}}";
    for (fields, why) in [
        (applies("Object{spec: Object.spec{hostname: object.x}}"), "no such key: x"),
        (applies("Object{unknown: 1}"), ".unknown: field not declared in schema"),
        (applies(atomic), "may not mutate atomic arrays, maps or structs: .spec.containers[0].args"),
        (patches("[JSONPatch{op: 'add', path: '/x/y', value: 1}]"), "JSON Patch: add operation does not apply"),
    ] {
        let path = format!("{PODS}?dryRun=All");
        install(&api, "broken", "pods", fields.clone(), json!({})).await;
        let response = api.post(&path, &pod("web")).await;
        assert_fails(response.clone(), 403, "policy 'broken' with binding 'broken-binding' denied request");
        assert_fails(response, 403, why);
        install(&api, "broken", "pods", with(fields, json!({"failurePolicy": "Ignore"})), json!({})).await;
        create(&api, &path, pod("web")).await;
    }
}

#[tokio::test]
async fn a_policy_that_asks_is_reinvoked_after_a_later_change() {
    let api = api().await;
    let server = WebhookServer::start(&api, |_, _| add("/data/late", json!("yes"))).await;
    register(&api, "mutating", &[server.webhook("late", &["configmaps"], json!({}))]).await;
    let count = applies("Object{data: {'count': object.data.?count.orValue('') + 'x'}}");
    for (reinvocation, expected) in [("Never", "x"), ("IfNeeded", "xx")] {
        install(
            &api,
            "count",
            "configmaps",
            with(count.clone(), json!({"reinvocationPolicy": reinvocation})),
            json!({}),
        )
        .await;
        assert_eq!(try_config_map(&api).await.1["data"]["count"], expected);
    }
    api.delete(&format!("{REGISTRATION}/mutatingwebhookconfigurations")).await;
    assert_eq!(try_config_map(&api).await.1["data"]["count"], "x", "its own change is no reason");
    let skipped = with(count, json!({"matchConditions": [{"name": "c", "expression": "object.metadata.name != 'a'"}]}));
    install(&api, "count", "configmaps", skipped, json!({})).await;
    assert_eq!(try_config_map(&api).await.1["data"], json!({"start": "yes"}));
}

#[tokio::test]
async fn policies_and_webhooks_annotate_the_audit_event() {
    let api = api().await;
    let server = WebhookServer::start(&api, |path, _| match path {
        "patch" => with(add("/data/a", json!("b")), json!({"auditAnnotations": {"key": "value"}})),
        _ => json!("garbage"),
    })
    .await;
    register(&api, "mutating", &[server.webhook("patch", &["configmaps"], json!({}))]).await;
    register(&api, "validating", &[server.webhook("broken", &["configmaps"], json!({"failurePolicy": "Ignore"}))])
        .await;
    let annotations =
        json!([{"key": "a", "valueExpression": "string(object.data.a)"}, {"key": "none", "valueExpression": "null"}]);
    let fields = with(requires("false"), json!({"auditAnnotations": annotations}));
    install(&api, "audit", "configmaps", fields, json!({"validationActions": ["Audit"]})).await;

    let dir = tempfile::tempdir().expect("a directory");
    let file = AuditFile { path: dir.path().join("log"), max_bytes: 1 << 30, max_backups: None, max_age: None };
    let policy =
        "{apiVersion: audit.k8s.io/v1, kind: Policy, omitStages: [RequestReceived], rules: [{level: Request}]}";
    let policy = AuditPolicy::parse(policy.as_bytes()).expect("a policy");
    api.server.start_audit_log(AuditConfig { policy, file: Some(file) }).expect("a log");
    create(&api, CONFIG_MAPS, config_map("a")).await;
    api.server.flush_audit_log().await;
    let event: Value =
        serde_json::from_slice(&std::fs::read(dir.path().join("log")).expect("a log")).expect("one event");
    let annotations = event["annotations"].as_object().into_iter().flatten();
    let mut lines: Vec<String> = annotations
        .filter(|(key, _)| !key.starts_with("authorization.k8s.io/"))
        .map(|(key, value)| format!("{key} {}\n", value.as_str().expect("text")))
        .collect();
    lines.sort();
    expect![[r#"
        audit/a b
        failed-open.validating.webhook.admission.k8s.io/round_0_index_0 broken.example.com
        mutation.webhook.admission.k8s.io/round_0_index_0 {"configuration":"test","webhook":"patch.example.com","mutated":true}
        patch.example.com/key value
        patch.webhook.admission.k8s.io/round_0_index_0 {"configuration":"test","webhook":"patch.example.com","patch":[{"op":"add","path":"/data/a","value":"b"}],"patchType":"JSONPatch"}
        validation.policy.admission.k8s.io/validation_failure [{"message":"failed expression: false","policy":"audit","binding":"audit-binding","expressionIndex":0,"validationActions":["Audit"]}]
    "#]].assert_eq(&lines.concat());
}

#[tokio::test]
async fn policies_and_bindings_are_discovered_and_support_all_verbs() {
    let api = api().await;
    install(&api, "a", "pods", requires("true"), json!({})).await;
    install(&api, "a", "pods", applies("Object{}"), json!({})).await;
    let status = format!("{REGISTRATION}/validatingadmissionpolicies/a/status");
    eventually(async || api.get(&status).await.1["status"]["observedGeneration"] == 1).await;
    let condition = json!({"type": "Seen", "status": "True", "reason": "Test", "message": "", "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let patched = patch(&api, &status, json!({"status": {"conditions": [condition]}})).await.1;
    assert_eq!(patched["status"]["conditions"][0]["type"], "Seen");
    let discovered = api.get(REGISTRATION).await.1["resources"].take();
    for phase in ["mutating", "validating"] {
        for resource in ["admissionpolicies", "admissionpolicybindings", "webhookconfigurations"] {
            let name = format!("{phase}{resource}");
            assert!(discovered.as_array().is_some_and(|all| all.iter().any(|one| one["name"] == name)), "{name}");
        }
        for (resource, name) in [("admissionpolicies", "a"), ("admissionpolicybindings", "a-binding")] {
            let all = format!("{REGISTRATION}/{phase}{resource}");
            let path = format!("{all}/{name}");
            let version = api.get(&all).await.1["metadata"]["resourceVersion"].take();
            let mut object = patch(&api, &path, json!({"metadata": {"labels": {"a": "b"}}})).await.1;
            object["metadata"]["labels"]["a"] = "c".into();
            assert_eq!(api.send(Method::PUT, &path, "application/json", object.to_string()).await.0, 200);
            assert_eq!(api.delete(&format!("{all}?labelSelector=a%3Dc")).await.0, 200);
            let watch = format!("{all}?watch=true&resourceVersion={}", version.as_str().expect("a version"));
            let expected = ["MODIFIED", "MODIFIED", "DELETED"].map(|event| format!("{event} {name}"));
            assert_eq!(api.watch_events(&watch, 3).await, expected);
        }
    }
}
