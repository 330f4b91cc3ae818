//! Mutating and validating admission webhooks.

use std::sync::Arc;

use corten_apiserver::Identity;
use expect_test::expect;
use http::{Method, Request};
use http_body_util::Full;
use serde_json::{Value, json};
use tokio::sync::{Barrier, Semaphore};

use crate::common::{Api, NoNodes};
use crate::webhook_server::{
    CONFIG_MAPS, DEFINITIONS, DEPLOYMENTS, PODS, REGISTRATION, WebhookServer, add, allow, api, assert_fails,
    config_map, create, define_widgets, deny, deployment, eventually, grant, patch, pod, post_as, register, widget,
    widget_definition, with_patch,
};

const PHASES: [&str; 2] = ["mutating", "validating"];

/// Adds the key that the path names to `data`; `second` only after `first`.
fn add_data(path: &str, request: &Value) -> Value {
    let is_ready = path != "second" || request["object"]["data"]["first"] == "yes";
    if is_ready && request["object"].is_object() { add(&format!("/data/{path}"), json!("yes")) } else { allow() }
}

#[tokio::test]
async fn configuration_applies_to_the_next_request_on_every_server() {
    let api = api().await;
    let other = Api::with(Some((api.store.clone(), Arc::clone(&api.pki))), NoNodes).await;
    let server = WebhookServer::start(&api, |_, _| deny("no")).await;
    let attempt = async || other.post(&format!("{CONFIG_MAPS}?dryRun=All"), &config_map("a")).await;
    for phase in PHASES {
        let all = format!("{REGISTRATION}/{phase}webhookconfigurations");
        let webhook = |operation: &str| {
            let mut webhook = server.webhook("deny", &["configmaps"], json!({}));
            webhook["rules"][0]["operations"] = json!([operation]);
            webhook
        };
        assert_eq!(attempt().await.0, 201);
        register(&api, phase, &[webhook("CREATE")]).await;
        assert_fails(attempt().await, 400, "admission webhook \"deny.example.com\" denied the request: no");
        for (operation, code) in [("UPDATE", 201), ("CREATE", 400)] {
            assert_eq!(patch(&api, &format!("{all}/test"), json!({"webhooks": [webhook(operation)]})).await.0, 200);
            assert_eq!(attempt().await.0, code);
        }
        assert_eq!(api.delete(&all).await.0, 200);
        assert_eq!(attempt().await.0, 201);
    }
}

#[tokio::test]
async fn reviews_show_what_the_server_has_set_by_each_phase() {
    let api = api().await;
    let server = WebhookServer::start(&api, |_, _| allow()).await;
    for phase in PHASES {
        register(&api, phase, &[server.webhook(phase, &["configmaps"], json!({}))]).await;
    }
    let path = format!("{CONFIG_MAPS}?dryRun=All&fieldManager=test");
    let created = create(&api, &path, json!({"metadata": {"generateName": "web-"}, "data": {"a": "1"}})).await;
    let reviews = server.reviews();
    let (mut mutating, validating) = (reviews[0]["request"].clone(), &reviews[1]["request"]);
    assert_ne!(mutating["uid"].take(), validating["uid"]);
    let kind = json!({"group": "", "version": "v1", "kind": "ConfigMap"});
    let resource = json!({"group": "", "version": "v1", "resource": "configmaps"});
    let metadata =
        json!({"generateName": "web-", "namespace": "default", "managedFields": created["metadata"]["managedFields"]});
    let expected = json!({
        "uid": null, "kind": kind, "requestKind": kind, "resource": resource, "requestResource": resource,
        "namespace": "default", "operation": "CREATE", "dryRun": true, "oldObject": null,
        "userInfo": {"username": "kubernetes-admin", "groups": ["system:masters", "system:authenticated"]},
        "object": {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"a": "1"}},
        "options": {"apiVersion": "meta.k8s.io/v1", "kind": "CreateOptions", "dryRun": ["All"], "fieldManager": "test"},
    });
    assert_eq!(mutating, expected);
    assert_eq!(validating["name"], created["metadata"]["name"]);
    assert_eq!(validating["object"]["metadata"]["uid"], created["metadata"]["uid"]);
}

#[tokio::test]
async fn subresources_connections_and_deletions_have_their_own_kinds_and_options() {
    let api = api().await;
    let server = WebhookServer::start(&api, |_, _| allow()).await;
    create(&api, DEPLOYMENTS, deployment("web", 1)).await;
    for name in ["a", "b", "c", "d"] {
        create(&api, PODS, pod(name)).await;
    }
    register(&api, "validating", &[server.webhook("all", &["*/*"], json!({}))]).await;
    assert_eq!(patch(&api, &format!("{DEPLOYMENTS}/web/scale"), json!({"spec": {"replicas": 3}})).await.0, 200);
    for path in [
        "exec?command=a&command=b&stdout=true",
        "attach?container=app&input=1",
        "portforward?ports=80&port=81",
        "proxy/x",
    ] {
        api.get(&format!("{PODS}/a/{path}")).await;
    }
    let binding = |name: &str| json!({"metadata": {"name": name}, "target": {"name": "node"}});
    create(&api, &format!("{PODS}/a/binding"), binding("a")).await;
    create(&api, "/api/v1/namespaces/default/bindings", binding("b")).await;
    create(&api, &format!("{PODS}/c/eviction"), json!({"metadata": {"name": "c"}})).await;
    create(&api, "/api/v1/namespaces/default/serviceaccounts/default/token", json!({"spec": {}})).await;
    assert_eq!(api.delete(&format!("{PODS}?gracePeriodSeconds=0")).await.0, 200);
    let summary = |review: &Value| {
        let request = &review["request"];
        let detail = match request["operation"].as_str() {
            Some("CONNECT") => request["object"].to_string(),
            Some("UPDATE") => format!("{} {}", request["oldObject"]["spec"], request["object"]["spec"]),
            _ => format!("{} {}", request["oldObject"]["kind"], request["options"]),
        };
        let (operation, name, kind) = (&request["operation"], &request["name"], &request["kind"]);
        let (resource, subresource) = (&request["resource"]["resource"], &request["subResource"]);
        format!("{operation} {resource}/{subresource} {name} {}/{} {detail}\n", kind["group"], kind["kind"])
            .replace('"', "")
    };
    expect![[r#"
        UPDATE deployments/scale web autoscaling/Scale {replicas:1} {replicas:3}
        CONNECT pods/exec a /PodExecOptions {kind:PodExecOptions,apiVersion:v1,command:[a,b],stdout:true}
        CONNECT pods/attach a /PodAttachOptions {kind:PodAttachOptions,apiVersion:v1,stdin:true,container:app}
        CONNECT pods/portforward a /PodPortForwardOptions {kind:PodPortForwardOptions,apiVersion:v1,ports:[80,81]}
        CONNECT pods/proxy a /PodProxyOptions {kind:PodProxyOptions,apiVersion:v1,path:/x}
        CREATE pods/binding a /Binding null {kind:CreateOptions,apiVersion:meta.k8s.io/v1}
        CREATE bindings/null b /Binding null {kind:CreateOptions,apiVersion:meta.k8s.io/v1}
        CREATE pods/eviction c policy/Eviction null {kind:CreateOptions,apiVersion:meta.k8s.io/v1}
        CREATE serviceaccounts/token default authentication.k8s.io/TokenRequest null {kind:CreateOptions,apiVersion:meta.k8s.io/v1}
        DELETE pods/null a /Pod Pod {gracePeriodSeconds:0,kind:DeleteOptions,apiVersion:meta.k8s.io/v1}
        DELETE pods/null b /Pod Pod {gracePeriodSeconds:0,kind:DeleteOptions,apiVersion:meta.k8s.io/v1}
        DELETE pods/null d /Pod Pod {gracePeriodSeconds:0,kind:DeleteOptions,apiVersion:meta.k8s.io/v1}
    "#]].assert_eq(&server.reviews().iter().map(summary).collect::<String>());
}

#[tokio::test]
async fn a_denial_carries_the_status_and_the_warnings_of_the_webhook() {
    let api = api().await;
    let status = json!({"code": 403, "reason": "Forbidden", "message": "no", "details": {"name": "x"}});
    let server = WebhookServer::start(&api, move |_, request| match request["name"].as_str() {
        Some("full") => json!({"allowed": false, "status": status, "warnings": ["careful"]}),
        Some("reason") => json!({"allowed": false, "status": {"code": 200, "reason": "not today"}}),
        _ => json!({"allowed": false}),
    })
    .await;
    register(&api, "validating", &[server.webhook("deny", &["configmaps"], json!({"failurePolicy": "Ignore"}))]).await;
    let (code, status, warnings) = post_as(&api, Identity::admin(), CONFIG_MAPS, &config_map("full")).await;
    assert_eq!((code, &status["reason"], &status["details"]), (403, &json!("Forbidden"), &json!({"name": "x"})));
    assert_eq!(warnings, ["299 - \"careful\""]);
    assert_fails(api.post(CONFIG_MAPS, &config_map("reason")).await, 400, "denied the request: not today");
    assert_fails(api.post(CONFIG_MAPS, &config_map("bare")).await, 400, "denied the request without explanation");
}

#[tokio::test]
async fn rules_selectors_and_conditions_choose_the_webhooks() {
    let api = api().await;
    let server = WebhookServer::start(&api, |_, _| allow()).await;
    let scoped = |path: &str, scope: &str| {
        let mut webhook = server.webhook(path, &["*"], json!({}));
        webhook["rules"][0]["scope"] = scope.into();
        webhook
    };
    let (team, condition) = (json!({"matchLabels": {"team": "a"}}), "object.metadata.name != 'skip-me'");
    let webhooks = [
        scoped("cluster", "Cluster"),
        scoped("namespaced", "Namespaced"),
        server.webhook("namespace", &["*"], json!({"namespaceSelector": team})),
        server.webhook("object", &["*"], json!({"objectSelector": team})),
        server.webhook(
            "condition",
            &["configmaps"],
            json!({"matchConditions": [{"name": "c", "expression": condition}]}),
        ),
        server.webhook("status", &["*/status"], json!({})),
    ];
    register(&api, "mutating", &webhooks).await;
    let labelled = |name: &str| json!({"metadata": {"name": name, "labels": {"team": "a"}}});
    let class = json!({"metadata": {"name": "high"}, "value": 1});
    for (path, object, expected) in [
        ("/api/v1/namespaces", labelled("a"), "cluster namespace object"),
        ("/api/v1/namespaces", json!({"metadata": {"name": "b"}}), "cluster"),
        ("/apis/scheduling.k8s.io/v1/priorityclasses", class, "cluster namespace"),
        ("/api/v1/namespaces/a/configmaps", config_map("skip-me"), "namespaced namespace"),
        (CONFIG_MAPS, labelled("a"), "namespaced object condition"),
    ] {
        create(&api, path, object).await;
        assert_eq!(server.paths().join(" "), expected, "{path}");
    }
    patch(&api, &format!("{CONFIG_MAPS}/a"), json!({"metadata": {"labels": null}})).await;
    assert_eq!(server.paths().join(" "), "namespaced object condition", "the old object matches");
    patch(&api, "/api/v1/namespaces/b/status", json!({})).await;
    assert_eq!(server.paths(), ["status"]);
}

#[tokio::test]
async fn match_conditions_are_compiled_and_their_errors_follow_the_failure_policy() {
    let api = api().await;
    let server = WebhookServer::start(&api, |_, _| deny("called")).await;
    let webhook = |policy: &str, expressions: &[&str]| {
        let named =
            expressions.iter().enumerate().map(|(at, text)| json!({"name": format!("c{at}"), "expression": text}));
        server.webhook(
            "hook",
            &["configmaps"],
            json!({"failurePolicy": policy, "matchConditions": named.collect::<Value>()}),
        )
    };
    for phase in PHASES {
        let all = format!("{REGISTRATION}/{phase}webhookconfigurations");
        for (expression, why) in
            [("... [] bad", "compilation failed"), ("1", "must evaluate to bool"), ("params.x", "undeclared")]
        {
            let invalid = json!({"metadata": {"name": "bad"}, "webhooks": [webhook("Fail", &[expression])]});
            assert_fails(api.post(&all, &invalid).await, 422, why);
        }
        let attempt = async |policy, expressions| {
            register(&api, phase, &[webhook(policy, expressions)]).await;
            api.post(&format!("{CONFIG_MAPS}?dryRun=All"), &config_map("a")).await
        };
        assert_fails(attempt("Fail", &["object.x == 1"]).await, 403, "no such key: x");
        assert_eq!(attempt("Fail", &["object.x == 1", "false"]).await.0, 201);
        assert_eq!(attempt("Ignore", &["object.x == 1"]).await.0, 201);
        assert_fails(attempt("Fail", &["authorizer.requestResource.check('get').allowed()"]).await, 400, "called");
        api.delete(&all).await;
    }
}

#[tokio::test]
async fn mutations_are_ordered_and_owned_by_no_manager() {
    let api = api().await;
    let server = WebhookServer::start(&api, add_data).await;
    create(&api, CONFIG_MAPS, config_map("old")).await;
    register(&api, "mutating", &["first", "second"].map(|path| server.webhook(path, &["configmaps"], json!({})))).await;
    let created = create(&api, CONFIG_MAPS, config_map("new")).await;
    let updated = patch(&api, &format!("{CONFIG_MAPS}/old"), json!({"metadata": {"labels": {"a": "b"}}})).await.1;
    for object in [&created, &updated] {
        assert_eq!(object["data"], json!({"start": "yes", "first": "yes", "second": "yes"}));
        assert_eq!(object["metadata"]["managedFields"][0]["fieldsV1"]["f:data"], json!({".": {}, "f:start": {}}));
    }
    let path = format!("{CONFIG_MAPS}/new");
    let restored = api.send(Method::PUT, &path, "application/json", config_map("new").to_string()).await.1;
    assert_eq!(restored, created, "an update that the webhooks undo is not written");
}

#[tokio::test]
async fn a_mutated_pod_is_defaulted_and_seen_again_by_plugins_and_webhooks_that_ask() {
    let api = api().await;
    let server = WebhookServer::start(&api, |path, request| match path {
        "inject" => add("/spec/initContainers", json!([{"name": "init", "image": "init", "unknown": 1}])),
        _ => {
            let init = &request["object"]["spec"]["initContainers"][0];
            json!({"warnings": [format!("{path} {}", init["terminationMessagePolicy"].as_str().unwrap_or("none"))]})
        }
    })
    .await;
    let again = json!({"reinvocationPolicy": "IfNeeded"});
    let webhooks = [("once", json!({})), ("twice", again), ("inject", json!({}))];
    register(&api, "mutating", &webhooks.map(|(path, fields)| server.webhook(path, &["pods"], fields))).await;
    let (_, pod, warnings) = post_as(&api, Identity::admin(), PODS, &pod("web")).await;
    assert_eq!(server.paths(), ["once", "twice", "inject", "twice"]);
    assert_eq!(warnings, ["299 - \"once none\"", "299 - \"twice none\"", "299 - \"twice File\""]);
    let (init, volumes) = (&pod["spec"]["initContainers"][0], &pod["spec"]["volumes"]);
    assert_eq!((&init["terminationMessagePolicy"], &init["unknown"]), (&json!("File"), &Value::Null));
    assert_eq!((&init["volumeMounts"][0]["name"], &volumes[1]), (&volumes[0]["name"], &Value::Null));
}

#[tokio::test]
async fn a_patch_must_keep_the_schema_and_the_identity() {
    let api = api().await;
    let server = WebhookServer::start(&api, |_, request| {
        let data = if request["object"].is_null() { &request["oldObject"]["data"] } else { &request["object"]["data"] };
        let value = data["value"].as_str().expect("a value");
        add(data["path"].as_str().expect("a path"), serde_json::from_str(value).expect("JSON"))
    })
    .await;
    let existing = json!({"metadata": {"name": "old"}, "data": {"path": "/data", "value": "{}"}});
    create(&api, CONFIG_MAPS, existing).await;
    register(&api, "mutating", &[server.webhook("patch", &["configmaps"], json!({"failurePolicy": "Ignore"}))]).await;
    let data = |path: &str, value: Value| json!({"path": path, "value": value.to_string()});
    let post = async |path, value| {
        api.post(CONFIG_MAPS, &json!({"metadata": {"generateName": "a-"}, "data": data(path, value)})).await
    };
    let update =
        async |path, value| patch(&api, &format!("{CONFIG_MAPS}/old"), json!({"data": data(path, value)})).await;
    let culprit = "admission webhook \"patch.example.com\"";
    for (path, value, code) in [
        ("/missing/key", json!(1), 500),
        ("/data/number", json!(1), 500),
        ("/kind", json!("Secret"), 500),
        ("", json!([]), 500),
        ("/metadata/namespace", json!("kube-system"), 400),
    ] {
        assert_fails(post(path, value.clone()).await, code, culprit);
        assert_fails(update(path, value).await, code, culprit);
    }
    for path in ["/metadata/name", "/metadata/uid"] {
        assert_fails(update(path, json!("other")).await, 422, culprit);
    }
    assert_fails(api.delete(&format!("{CONFIG_MAPS}/old")).await, 500, "attempted to modify the object");
    assert_fails(post("/metadata/name", json!("../x")).await, 422, "metadata.name");
    assert_ne!(post("/metadata/uid", json!("mine")).await.1["metadata"]["uid"], "mine");
    let name = post("/metadata/generateName", json!("b-")).await.1["metadata"]["name"].take();
    assert!(name.as_str().is_some_and(|name| name.starts_with("b-")), "{name}");
    assert_eq!(post("/metadata/name", json!("chosen")).await.0, 201);
    assert_eq!(api.get(&format!("{CONFIG_MAPS}/chosen")).await.1["metadata"]["name"], "chosen");
    let mut applied = config_map("applied");
    applied["data"] = data("/metadata/name", json!("other"));
    let path = format!("{CONFIG_MAPS}/applied?fieldManager=test");
    let response = api.send(Method::PATCH, &path, "application/apply-patch+yaml", applied.to_string()).await;
    assert_fails(response, 400, "does not match the name on the URL");
}

#[tokio::test]
async fn a_patch_that_nests_without_limit_is_rejected() {
    let api = api().await;
    let double = |power: u32| json!({"op": "copy", "from": "/x", "path": format!("/x{}", "/0".repeat(1 << power))});
    let start = json!({"op": "add", "path": "/x", "value": []});
    let operations: Value = std::iter::once(start).chain((0..17).map(double)).collect();
    create(&api, CONFIG_MAPS, config_map("a")).await;
    let path = format!("{CONFIG_MAPS}/a");
    assert_eq!(api.send(Method::PATCH, &path, "application/json-patch+json", operations.to_string()).await.0, 422);
    let server = WebhookServer::start(&api, move |_, _| with_patch(&operations)).await;
    register(&api, "mutating", &[server.webhook("deep", &["configmaps"], json!({}))]).await;
    assert_fails(api.post(CONFIG_MAPS, &config_map("b")).await, 500, "deeper than 256 levels");
}

#[tokio::test]
async fn scales_bindings_and_connection_options_can_be_mutated() {
    let api = api().await;
    let server = WebhookServer::start(&api, |_, request| match request["subResource"].as_str() {
        Some("scale") => add("/spec/replicas", json!(2)),
        Some("binding") => add("/target/name", json!("chosen")),
        _ => add("/container", json!("side car")),
    })
    .await;
    register(&api, "mutating", &[server.webhook("hook", &["*/scale", "pods/binding", "pods/exec"], json!({}))]).await;
    create(&api, DEPLOYMENTS, deployment("web", 1)).await;
    patch(&api, &format!("{DEPLOYMENTS}/web/scale"), json!({"spec": {"replicas": 9}})).await;
    assert_eq!(api.get(&format!("{DEPLOYMENTS}/web")).await.1["spec"]["replicas"], 2);
    create(&api, PODS, pod("web")).await;
    create(&api, &format!("{PODS}/web/binding"), json!({"target": {"name": "node"}})).await;
    assert_eq!(api.get(&format!("{PODS}/web")).await.1["spec"]["nodeName"], "chosen");
    assert_fails(api.get(&format!("{PODS}/web/exec?command=sh")).await, 400, "container side car is not valid");
}

#[tokio::test]
async fn an_equivalent_version_is_converted_both_ways() {
    let api = api().await;
    let server = WebhookServer::start(&api, |_, _| add("/spec/targetCPUUtilizationPercentage", json!(42))).await;
    let webhook = |policy: &str| {
        let mut webhook =
            server.webhook(&policy.to_lowercase(), &["horizontalpodautoscalers"], json!({"matchPolicy": policy}));
        webhook["rules"][0]["apiVersions"] = json!(["v1"]);
        webhook
    };
    register(&api, "mutating", &[webhook("Exact"), webhook("Equivalent")]).await;
    let spec =
        json!({"maxReplicas": 3, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}});
    let path = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
    let created = create(&api, path, json!({"metadata": {"name": "web"}, "spec": spec})).await;
    assert_eq!(created["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"], 42);
    let reviews = server.reviews();
    let request = &reviews[0]["request"];
    let versions = json!([
        reviews.len(),
        request["kind"]["version"],
        request["requestKind"]["version"],
        request["object"]["apiVersion"]
    ]);
    assert_eq!(versions, json!([1, "v1", "v2", "autoscaling/v1"]));
}

#[tokio::test]
async fn the_timeout_of_a_request_ends_its_wait_for_a_webhook() {
    let api = api().await;
    let server = WebhookServer::start_async(&api, async |_: String, _| std::future::pending().await).await;
    register(&api, "validating", &[server.webhook("hang", &["configmaps"], json!({"timeoutSeconds": 30}))]).await;
    let response = api.post(&format!("{CONFIG_MAPS}?timeout=200ms"), &config_map("late")).await;
    assert_fails(response, 504, "request did not complete within requested timeout");
    assert_eq!(api.get(&format!("{CONFIG_MAPS}/late")).await.0, 404);
}

#[tokio::test]
async fn failed_calls_follow_the_failure_policy_and_name_the_webhook() {
    let api = api().await;
    let server = WebhookServer::start_async(&api, async |path: String, _| match path.as_str() {
        "hang" => std::future::pending().await,
        "garbage" => json!("<html>"),
        "huge" => json!(" ".repeat(40 << 20)),
        "deep" => json!(format!("{{\"response\":{{\"status\":{{\"details\":{{\"x\":{}", "[".repeat(100_000))),
        "absent" => json!("{}"),
        "uid" => json!({"uid": "other"}),
        "untyped" => json!({"patch": "W10="}),
        "undecodable" => json!({"patch": "e30=", "patchType": "JSONPatch"}),
        _ => add("/data/a", json!("b")),
    })
    .await;
    let timeout = json!({"timeoutSeconds": 1});
    for (phase, path, fields, why) in [
        ("validating", "hang", timeout, "/hang?timeout=1s\": context deadline exceeded"),
        ("validating", "untrusted", json!({"clientConfig": {"caBundle": null}}), "certificate"),
        ("validating", "garbage", json!({}), "not an AdmissionReview"),
        ("validating", "huge", json!({}), "bytes"),
        ("validating", "deep", json!({}), "recursion limit"),
        ("validating", "absent", json!({}), "webhook response was absent"),
        ("validating", "patch", json!({}), "validating webhook may not return response.patch"),
        ("mutating", "uid", json!({}), "expected response.uid="),
        ("mutating", "untyped", json!({}), "returned response.patch but not response.patchType"),
        ("mutating", "undecodable", json!({}), "received undecodable patch"),
    ] {
        let mut webhook = server.webhook(path, &["configmaps"], fields);
        register(&api, phase, std::slice::from_ref(&webhook)).await;
        let response = api.post(CONFIG_MAPS, &config_map(path)).await;
        assert_fails(response.clone(), 500, &format!("failed calling webhook \"{path}.example.com\""));
        assert_fails(response, 500, why);
        webhook["failurePolicy"] = "Ignore".into();
        register(&api, phase, &[webhook]).await;
        create(&api, CONFIG_MAPS, config_map(path)).await;
    }
    let metrics = api.get("/metrics").await.1;
    let sample = "apiserver_admission_webhook_fail_open_count{name=\"hang.example.com\",type=\"validating\"} 1";
    assert!(metrics.as_str().is_some_and(|metrics| metrics.contains(sample)));
}

#[tokio::test]
async fn the_beta_protocol_needs_no_uid_or_patch_type() {
    let api = api().await;
    let patch = add("/data/beta", json!("yes"))["patch"].take();
    let server = WebhookServer::start(&api, move |_, _| json!({"uid": null, "patch": patch})).await;
    let versions = json!({"admissionReviewVersions": ["v9", "v1beta1", "v1"]});
    register(&api, "mutating", &[server.webhook("beta", &["configmaps"], versions)]).await;
    assert_eq!(create(&api, CONFIG_MAPS, config_map("a")).await["data"]["beta"], "yes");
    assert_eq!(server.reviews()[0]["apiVersion"], "admission.k8s.io/v1beta1");
}

#[tokio::test]
async fn validating_webhooks_are_called_in_parallel() {
    let (api, barrier) = (api().await, Arc::new(Barrier::new(3)));
    let server = WebhookServer::start_async(&api, move |_, _| {
        let barrier = Arc::clone(&barrier);
        async move {
            barrier.wait().await;
            allow()
        }
    })
    .await;
    register(&api, "validating", &["a", "b", "c"].map(|path| server.webhook(path, &["configmaps"], json!({})))).await;
    create(&api, CONFIG_MAPS, config_map("a")).await;
}

#[tokio::test]
async fn a_webhook_that_denies_everything_cannot_lock_the_cluster() {
    let api = api().await;
    let server = WebhookServer::start(&api, |_, _| deny("no")).await;
    for phase in PHASES {
        register(&api, phase, &[server.webhook("deny", &["*/*"], json!({}))]).await;
    }
    let lease = async |user: Identity, namespace: &str, name: &str| {
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
        post_as(&api, user, &path, &json!({"metadata": {"name": name}})).await.0
    };
    assert_eq!(lease(Identity::controller_manager(), "kube-system", "kube-controller-manager").await, 201);
    assert_eq!(lease(Identity::node("a"), "kube-node-lease", "a").await, 201);
    // A server that starts restores the bootstrap objects.
    let endpoints = "/registry/services/endpoints/default/kubernetes";
    let removal =
        corten_store::Txn { compare: Vec::new(), then: vec![corten_store::Op::Delete { key: endpoints.into() }] };
    assert!(api.store.snapshot().get(endpoints.as_bytes()).is_some());
    api.store.transact(removal).await.expect("removed");
    let restarted = Api::with(Some((api.store.clone(), Arc::clone(&api.pki))), NoNodes).await;
    assert_eq!(restarted.get("/api/v1/namespaces/default/endpoints/kubernetes").await.0, 200);
    assert!(server.paths().is_empty());
    assert_eq!(lease(Identity::admin(), "kube-system", "other").await, 400);
    for phase in PHASES {
        assert_eq!(api.delete(&format!("{REGISTRATION}/{phase}webhookconfigurations/test")).await.0, 200);
    }
    assert_eq!(lease(Identity::admin(), "kube-system", "other").await, 201);
}

#[tokio::test]
async fn requests_that_wait_for_a_webhook_do_not_fill_their_priority_level() {
    // More than the level `global-default` has seats.
    const WRITES: usize = 70;
    let (api, gate) = (api().await, Arc::new(Semaphore::new(0)));
    let waiting = Arc::clone(&gate);
    let server = WebhookServer::start_async(&api, move |_, _| {
        let gate = Arc::clone(&waiting);
        async move { gate.acquire().await.map_or_else(|_| allow(), |_| deny("the gate has no permits")) }
    })
    .await;
    grant(&api, "ann", &["configmaps"]).await;
    register(&api, "validating", &[server.webhook("slow", &["configmaps"], json!({"timeoutSeconds": 30}))]).await;
    let ann = || Identity::new("ann", &[]);
    let write = async |index| post_as(&api, ann(), CONFIG_MAPS, &config_map(&format!("map-{index}"))).await.0;
    let read = async {
        let mut calls = 0;
        eventually(async || {
            calls += server.paths().len();
            calls == WRITES
        })
        .await;
        let response = api.raw(ann(), Request::get(CONFIG_MAPS).body(Full::default()).expect("a request")).await;
        gate.close();
        response.status()
    };
    let (writes, read) = tokio::join!(futures::future::join_all((0..WRITES).map(write)), read);
    assert_eq!((writes, read.as_u16()), (vec![201; WRITES], 200));
}

#[tokio::test]
async fn custom_resources_are_mutated_and_pruned_in_any_storage_version() {
    let api = api().await;
    let (widgets, server) = (define_widgets(&api).await, WebhookServer::start(&api, add_data).await);
    let mut webhooks = ["first", "second"].map(|path| server.webhook(path, &["widgets"], json!({})));
    webhooks[0]["rules"][0]["apiVersions"] = json!(["v2"]);
    register(&api, "mutating", &webhooks).await;
    let created = create(&api, widgets, widget("a")).await;
    assert_eq!(
        (&created["apiVersion"], &created["data"]),
        (&json!("example.com/v1"), &json!({"start": "yes", "first": "yes"}))
    );
    let versions =
        server.reviews().iter().map(|review| review["request"]["object"]["apiVersion"].clone()).collect::<Value>();
    assert_eq!(versions, json!(["example.com/v2", "example.com/v1"]));
    assert_eq!(patch(&api, &format!("{DEFINITIONS}/widgets.example.com"), widget_definition("v2")).await.0, 200);
    let path = "/apis/example.com/v2/namespaces/default/widgets/a";
    let updated = patch(&api, path, json!({"data": {"start": "again", "first": null}})).await.1;
    assert_eq!(updated["data"], json!({"start": "again", "first": "yes"}));
}

#[tokio::test]
async fn custom_resources_and_their_definitions_can_be_denied() {
    let api = api().await;
    let (widgets, server) = (define_widgets(&api).await, WebhookServer::start(&api, |_, _| deny("no")).await);
    create(&api, widgets, widget("a")).await;
    register(&api, "validating", &[server.webhook("deny", &["widgets", "customresourcedefinitions"], json!({}))]).await;
    let mut definition = widget_definition("v1");
    (definition["metadata"]["name"], definition["spec"]["group"]) =
        ("widgets.example.org".into(), "example.org".into());
    for response in [
        api.post(widgets, &widget("b")).await,
        patch(&api, &format!("{widgets}/a"), json!({"data": {"first": "x"}})).await,
        api.delete(&format!("{widgets}/a")).await,
        api.post(DEFINITIONS, &definition).await,
    ] {
        assert_fails(response, 400, "denied the request: no");
    }
}
