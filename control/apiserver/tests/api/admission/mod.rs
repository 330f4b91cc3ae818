//! Built-in mutating and validating admission plugins.

mod claims;
mod quotas;

use corten_store::{Txn, cluster_version};
use expect_test::{Expect, expect};
use http::Method;
use serde_json::{Value, json};

use crate::common::Api;

const PODS: &str = "/api/v1/namespaces/default/pods";
const QUOTAS: &str = "/api/v1/namespaces/default/resourcequotas";
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";

/// Creates an API server with the default ServiceAccount.
async fn cluster() -> Api {
    let api = Api::new().await;
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"},
        "automountServiceAccountToken": false});
    create(&api, "/api/v1/namespaces/default/serviceaccounts", &account).await;
    api
}

async fn create(api: &Api, path: &str, object: &Value) -> Value {
    let (code, response) = api.post(path, object).await;
    assert_eq!(code, 201, "{response}");
    response
}

async fn assert_rejected(api: &Api, path: &str, object: &Value, expected: &Expect) {
    let (code, response) = api.post(path, object).await;
    expected.assert_eq(&format!("{code} {}", response["message"].as_str().unwrap_or_default()));
}

fn pod(name: &str, spec: Value) -> Value {
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "web:1"}]}});
    for (field, value) in spec.as_object().into_iter().flatten() {
        pod["spec"][field] = value.clone();
    }
    pod
}

fn pod_with_resources(name: &str, resources: Value) -> Value {
    pod(name, json!({"containers": [{"name": "c", "image": "web:1", "resources": resources}]}))
}

fn quota(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": name}, "spec": spec})
}

async fn quota_usage(api: &Api, name: &str) -> String {
    let (_, quota) = api.get(&format!("{QUOTAS}/{name}")).await;
    quota["status"]["used"].to_string()
}

fn claim(name: &str, size: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": {
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}},
    }})
}

#[tokio::test]
async fn a_pod_waits_briefly_for_the_default_service_account() {
    let (api, first) = (Api::new().await, pod("first", json!({})));
    let expected = expect![[
        r#"403 pods "first" is forbidden: error looking up service account default/default: serviceaccount "default" not found"#
    ]];
    assert_rejected(&api, PODS, &first, &expected).await;

    let controller = async {
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        // The first one only shares the prefix of the key.
        for name in ["default-2", "default"] {
            let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}});
            create(&api, "/api/v1/namespaces/default/serviceaccounts", &account).await;
        }
    };
    let (created, ()) = tokio::join!(create(&api, PODS, &first), controller);
    assert_eq!(created["spec"]["serviceAccountName"], "default");
}

#[tokio::test]
async fn priority_class_name_resolves_to_priority() {
    let api = cluster().await;
    let classes = "/apis/scheduling.k8s.io/v1/priorityclasses";
    let (_, list) = api.get(classes).await;
    let names: Vec<&str> =
        list["items"].as_array().into_iter().flatten().filter_map(|class| class["metadata"]["name"].as_str()).collect();
    assert_eq!(names, ["system-cluster-critical", "system-node-critical"]);
    let plain = create(&api, PODS, &pod("plain", json!({}))).await;
    assert_eq!((&plain["spec"]["priority"], plain["spec"].get("priorityClassName")), (&json!(0), None));
    let class = |name: &str, value: i64, default: bool| {
        json!({"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name},
            "value": value, "globalDefault": default, "preemptionPolicy": "Never"})
    };
    create(&api, classes, &class("low", 5, true)).await;
    assert_rejected(&api, classes, &class("other", 6, true), &expect![[r#"403 priorityclasses.scheduling.k8s.io "other" is forbidden: PriorityClass low is already marked as default. Only one default can exist"#]]).await;
    let defaulted = create(&api, PODS, &pod("given", json!({}))).await;
    let spec = &defaulted["spec"];
    assert_eq!(
        [&spec["priorityClassName"], &spec["priority"], &spec["preemptionPolicy"]],
        [&json!("low"), &json!(5), &json!("Never")]
    );
    let critical = create(&api, PODS, &pod("critical", json!({"priorityClassName": "system-node-critical"}))).await;
    assert_eq!(critical["spec"]["priority"], 2_000_001_000);
    assert_rejected(
        &api,
        PODS,
        &pod("a", json!({"priorityClassName": "none"})),
        &expect![[r#"403 pods "a" is forbidden: no PriorityClass with name none was found"#]],
    )
    .await;
    assert_rejected(&api, PODS, &pod("a", json!({"priority": 7})), &expect![[r#"403 pods "a" is forbidden: the integer value of priority (7) must not be provided in pod spec; priority admission controller computed 5 from the given PriorityClass name"#]]).await;
}

#[tokio::test]
async fn a_confined_namespace_cannot_use_the_system_priority_classes() {
    let api = cluster().await;
    let label = json!({"metadata": {"labels": {"corten.dev/confined": "true"}}}).to_string();
    api.send(Method::PATCH, "/api/v1/namespaces/default", "application/merge-patch+json", label).await;
    create(&api, PODS, &pod("plain", json!({}))).await;
    assert_rejected(&api, PODS, &pod("a", json!({"priorityClassName": "system-node-critical"})), &expect![[r#"403 pods "a" is forbidden: the namespace has the label corten.dev/confined, so it cannot use the PriorityClass system-node-critical"#]]).await;
}

#[tokio::test]
async fn replacing_tolerations_keeps_default_tolerations() {
    let api = cluster().await;
    let mut changed = create(&api, PODS, &pod("a", json!({}))).await;
    changed["spec"]["tolerations"] = json!([{"key": "k", "operator": "Equal", "value": "v", "effect": "NoSchedule"}]);
    let path = format!("{PODS}/a");
    let (code, response) = api.send(Method::PUT, &path, "application/json", changed.to_string()).await;
    assert_eq!(code, 200, "{response}");
    let keys: Vec<_> =
        response["spec"]["tolerations"].as_array().into_iter().flatten().map(|toleration| &toleration["key"]).collect();
    assert_eq!(keys, ["k", "node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"]);
    assert_eq!(response["metadata"]["generation"], 2);
}

#[tokio::test]
async fn runtime_class_sets_overhead_and_scheduling() {
    let api = cluster().await;
    let class = json!({"apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": {"name": "vm"}, "handler": "vm",
        "overhead": {"podFixed": {"memory": "100Mi"}},
        "scheduling": {"nodeSelector": {"vm": "yes"}, "tolerations": [{"key": "vm", "operator": "Exists"}]}});
    create(&api, "/apis/node.k8s.io/v1/runtimeclasses", &class).await;
    let created = create(&api, PODS, &pod("a", json!({"runtimeClassName": "vm"}))).await;
    let spec = &created["spec"];
    assert_eq!([&spec["overhead"], &spec["nodeSelector"]], [&json!({"memory": "100Mi"}), &json!({"vm": "yes"})]);
    assert!(
        spec["tolerations"]
            .as_array()
            .is_some_and(|tolerations| tolerations.iter().any(|toleration| toleration["key"] == "vm"))
    );
    for (spec, expected) in [
        (
            json!({"runtimeClassName": "none"}),
            expect![[r#"403 pods "b" is forbidden: pod rejected: RuntimeClass "none" not found"#]],
        ),
        (
            json!({"runtimeClassName": "vm", "nodeSelector": {"vm": "no"}}),
            expect![[
                r#"403 pods "b" is forbidden: conflict: runtimeClass.scheduling.nodeSelector[vm] = yes; pod.spec.nodeSelector[vm] = no"#
            ]],
        ),
        (
            json!({"runtimeClassName": "vm", "overhead": {"cpu": "1"}}),
            expect![[
                r#"403 pods "b" is forbidden: pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead"#
            ]],
        ),
        (
            json!({"overhead": {"cpu": "1"}}),
            expect![[
                r#"403 pods "b" is forbidden: pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead"#
            ]],
        ),
    ] {
        assert_rejected(&api, PODS, &pod("b", spec), &expected).await;
    }
}

#[tokio::test]
async fn pod_security_enforces_namespace_level() {
    let api = cluster().await;
    let label = async |labels: Value| {
        let patch = json!({"metadata": {"labels": labels}}).to_string();
        let request = http::Request::patch("/api/v1/namespaces/default")
            .header(http::header::CONTENT_TYPE, "application/merge-patch+json")
            .body(http_body_util::Full::new(patch.into()))
            .expect("a request");
        let response = api.raw(corten_apiserver::Identity::admin(), request).await;
        let warnings = response.headers().get_all(http::header::WARNING).iter();
        let warnings = warnings.filter_map(|warning| warning.to_str().ok().map(str::to_owned)).collect::<Vec<_>>();
        format!("{} {}", response.status().as_u16(), warnings.join("\n"))
    };
    create(&api, PODS, &pod("plain", json!({"hostNetwork": true}))).await;
    create(&api, PODS, &pod("other", json!({"hostNetwork": true}))).await;
    expect!["422 "].assert_eq(&label(json!({"pod-security.kubernetes.io/enforce": "strict"})).await);
    expect![[r#"
        200 299 - "existing pods in namespace \"default\" violate the new PodSecurity enforce level \"baseline:latest\""
        299 - "other (and 1 other pod): host namespaces""#]]
    .assert_eq(&label(json!({"pod-security.kubernetes.io/enforce": "baseline"})).await);
    create(&api, PODS, &pod("fine", json!({}))).await;
    let containers = json!([{"name": "c", "image": "x", "ports": [{"containerPort": 80, "hostPort": 80}], "securityContext": {
        "privileged": true, "capabilities": {"add": ["NET_ADMIN", "CHOWN"]},
        "seLinuxOptions": {"type": "spc_t", "user": "u"}, "seccompProfile": {"type": "Unconfined"},
        "appArmorProfile": {"type": "Unconfined"},
    }, "livenessProbe": {"tcpSocket": {"host": "example.com", "port": 80}}}]);
    let bad = json!({"hostPID": true, "containers": containers, "volumes": [{"name": "v", "hostPath": {"path": "/"}}],
        "securityContext": {"sysctls": [{"name": "kernel.msgmax", "value": "1"}]}});
    assert_rejected(&api, PODS, &pod("a", bad), &expect![[r#"403 pods "a" is forbidden: violates PodSecurity "baseline:latest": forbidden AppArmor profile (container "c" must not set AppArmor profile type to "Unconfined"), non-default capabilities (container "c" must not include "NET_ADMIN" in securityContext.capabilities.add), host namespaces (hostPID=true), hostPath volumes (volume "v"), hostPort (container "c" uses hostPort 80), probe or lifecycle host (container "c" uses probe or lifecycle host "example.com"), privileged (container "c" must not set securityContext.privileged=true), seLinuxOptions (container "c" set forbidden securityContext.seLinuxOptions: type "spc_t"; user may not be set), seccompProfile (container "c" must not set securityContext.seccompProfile.type to "Unconfined"), forbidden sysctls (kernel.msgmax)"#]]).await;
    expect![[r#"
        200 299 - "existing pods in namespace \"default\" violate the new PodSecurity enforce level \"restricted:latest\""
        299 - "fine: allowPrivilegeEscalation != false, unrestricted capabilities, runAsNonRoot != true, seccompProfile"
        299 - "other (and 1 other pod): allowPrivilegeEscalation != false, unrestricted capabilities, host namespaces, runAsNonRoot != true, seccompProfile""#]].assert_eq(&label(json!({"pod-security.kubernetes.io/enforce": "restricted"})).await);
    assert_rejected(&api, PODS, &pod("a", json!({})), &expect![[r#"403 pods "a" is forbidden: violates PodSecurity "restricted:latest": allowPrivilegeEscalation != false (container "c" must set securityContext.allowPrivilegeEscalation=false), unrestricted capabilities (container "c" must set securityContext.capabilities.drop=["ALL"]), runAsNonRoot != true (pod or container "c" must set securityContext.runAsNonRoot=true), seccompProfile (pod or container "c" must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost")"#]]).await;
    let root = json!({"securityContext": {"runAsUser": 0, "runAsNonRoot": false}, "volumes": [{"name": "v", "nfs": {"server": "s", "path": "/"}}]});
    assert_rejected(&api, PODS, &pod("a", root), &expect![[r#"403 pods "a" is forbidden: violates PodSecurity "restricted:latest": allowPrivilegeEscalation != false (container "c" must set securityContext.allowPrivilegeEscalation=false), unrestricted capabilities (container "c" must set securityContext.capabilities.drop=["ALL"]), restricted volume types (volume "v" uses restricted volume type "nfs"), runAsNonRoot != true (pod must not set securityContext.runAsNonRoot=false), runAsUser=0 (pod must not set runAsUser=0), seccompProfile (pod or container "c" must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost")"#]]).await;
    let hardened = json!({
        "securityContext": {"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [{"name": "c", "image": "x", "securityContext": {
            "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE"]},
        }}],
    });
    create(&api, PODS, &pod("hardened", hardened)).await;
    let warn = json!({"pod-security.kubernetes.io/enforce": null, "pod-security.kubernetes.io/warn": "baseline",
        "pod-security.kubernetes.io/warn-version": "v1.30"});
    assert_eq!(label(warn).await, "200 ");
    let spec = json!({"hostIPC": true, "containers": [{"name": "c", "image": "x"}]});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"}, "spec": {
        "selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}}, "spec": spec}}});
    let request = http::Request::post("/apis/apps/v1/namespaces/default/deployments")
        .header(http::header::CONTENT_TYPE, "application/json")
        .body(http_body_util::Full::new(deployment.to_string().into()))
        .expect("a request");
    let response = api.raw(corten_apiserver::Identity::admin(), request).await;
    let warning = response.headers().get(http::header::WARNING).and_then(|warning| warning.to_str().ok());
    let expected = r#"299 - "would violate PodSecurity \"baseline:v1.30\": host namespaces (hostIPC=true)""#;
    assert_eq!((response.status().as_u16(), warning), (201, Some(expected)));
}

async fn strategic_patch(api: &Api, path: &str, patch: Value) -> String {
    let (code, response) =
        api.send(Method::PATCH, path, "application/strategic-merge-patch+json", patch.to_string()).await;
    format!("{code} {}", response["message"].as_str().unwrap_or_default())
}

#[tokio::test]
async fn pod_security_applies_to_ephemeral_containers() {
    let api = cluster().await;
    create(&api, PODS, &pod("p", json!({}))).await;
    let labels = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "baseline"}}});
    expect!["200 "].assert_eq(&strategic_patch(&api, "/api/v1/namespaces/default", labels).await);
    let path = format!("{PODS}/p/ephemeralcontainers");
    let debug = |name: &str, privileged: bool| {
        let container = json!({"name": name, "image": "x", "securityContext": {"privileged": privileged}});
        json!({"metadata": {"labels": {"sneaked": "in"}}, "spec": {"ephemeralContainers": [container]}})
    };
    expect![[r#"403 pods "p" is forbidden: violates PodSecurity "baseline:latest": privileged (container "bad" must not set securityContext.privileged=true)"#]]
        .assert_eq(&strategic_patch(&api, &path, debug("bad", true)).await);
    expect!["200 "].assert_eq(&strategic_patch(&api, &path, debug("good", false)).await);
    let (_, pod) = api.get(&format!("{PODS}/p")).await;
    assert_eq!(pod["spec"]["ephemeralContainers"][0]["name"], "good", "{pod}");
    assert_eq!(pod["metadata"].get("labels"), None, "only the containers change: {pod}");
    // The request cannot reach a node, but the container name is validated first.
    for (container, known) in [("good", true), ("bad", false)] {
        let (_, response) = api.get(&format!("{PODS}/p/log?container={container}")).await;
        let message = response["message"].as_str().unwrap_or_default();
        assert_eq!(!message.contains("is not valid for pod"), known, "{message}");
    }
}

#[tokio::test]
async fn pods_inherit_node_topology_labels() {
    let api = cluster().await;
    let labels = json!({"topology.kubernetes.io/zone": "a", "topology.kubernetes.io/region": "r", "disk": "ssd"});
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n", "labels": labels}});
    create(&api, "/api/v1/nodes", &node).await;
    let mut preassigned = pod("given", json!({"nodeName": "n"}));
    preassigned["metadata"]["labels"] = json!({"topology.kubernetes.io/zone": "mine"});
    let preassigned = create(&api, PODS, &preassigned).await;
    let expected = json!({"topology.kubernetes.io/zone": "a", "topology.kubernetes.io/region": "r"});
    assert_eq!(preassigned["metadata"]["labels"], expected, "the node's labels take precedence");

    let pending = create(&api, PODS, &pod("bound", json!({}))).await;
    assert_eq!(pending["metadata"].get("labels"), None, "{pending}");
    let nominated = json!({"status": {"nominatedNodeName": "n"}});
    expect!["200 "].assert_eq(&strategic_patch(&api, &format!("{PODS}/bound/status"), nominated).await);
    let binding = json!({"apiVersion": "v1", "kind": "Binding", "target": {"kind": "Node", "name": "n"},
        "metadata": {"name": "bound", "labels": {"topology.kubernetes.io/region": "warned", "by": "me"}}});
    create(&api, &format!("{PODS}/bound/binding"), &binding).await;
    let (_, bound) = api.get(&format!("{PODS}/bound")).await;
    let expected = json!({"topology.kubernetes.io/zone": "a", "topology.kubernetes.io/region": "r", "by": "me"});
    assert_eq!(bound["metadata"]["labels"], expected, "the node's labels take precedence");
    assert_eq!(bound["status"].get("nominatedNodeName"), None, "{bound}");
}

#[tokio::test]
async fn status_update_preserves_finalizers_and_owner_references() {
    let api = cluster().await;
    let mut with_finalizer = pod("p", json!({}));
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "o", "uid": "u"});
    with_finalizer["metadata"]["finalizers"] = json!(["example.com/wait"]);
    with_finalizer["metadata"]["ownerReferences"] = json!([owner]);
    create(&api, PODS, &with_finalizer).await;
    api.delete(&format!("{PODS}/p?gracePeriodSeconds=0")).await;
    let merge = async |metadata: Value| {
        let body = json!({"metadata": metadata, "status": {"phase": "Failed"}}).to_string();
        api.send(Method::PATCH, &format!("{PODS}/p/status"), "application/merge-patch+json", body).await
    };
    let other = json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": "x", "uid": "y"}]);
    let (code, pod) = merge(json!({"finalizers": [], "ownerReferences": other, "labels": {"a": "b"}})).await;
    assert_eq!((code, &pod["status"]["phase"]), (200, &json!("Failed")), "{pod}");
    assert_eq!(pod["metadata"]["finalizers"], json!(["example.com/wait"]));
    assert_eq!(pod["metadata"]["ownerReferences"], json!([owner]));
    assert_eq!(api.get(&format!("{PODS}/p")).await.0, 200, "the finalizer still blocks deletion");
}

#[tokio::test]
async fn a_resize_beyond_the_node_is_forbidden() {
    let api = cluster().await;
    let mut pod = pod_with_resources("p", json!({"requests": {"cpu": "1", "memory": "1Mi"}}));
    pod["spec"]["nodeName"] = "n".into();
    create(&api, PODS, &pod).await;
    let resize = async |requests: Value| {
        let patch = json!({"spec": {"containers": [{"name": "c", "resources": {"requests": requests}}]}});
        let content_type = "application/strategic-merge-patch+json";
        let (code, status) =
            api.send(Method::PATCH, &format!("{PODS}/p/resize"), content_type, patch.to_string()).await;
        format!("{code} {} {}", status["details"]["causes"], status["message"].as_str().unwrap_or_default())
    };
    expect![[r#"403 null pods "p" is forbidden: node "n" not found"#]].assert_eq(&resize(json!({"cpu": "2"})).await);

    let node = json!({"metadata": {"name": "n"}, "status": {"allocatable": {"cpu": "2", "memory": "2Mi"}}});
    create(&api, "/api/v1/nodes", &node).await;
    expect![[
        r#"403 [{"reason":"NodeCapacity"}] pods "p" is forbidden: node didn't have enough allocatable resources: cpu, requested: 2001, allocatable: 2000; memory, requested: 3145728, allocatable: 2097152"#
    ]]
    .assert_eq(&resize(json!({"cpu": "2001m", "memory": "3Mi"})).await);
    expect!["200 null "].assert_eq(&resize(json!({"cpu": "2", "memory": "2Mi"})).await);

    strategic_patch(&api, "/api/v1/nodes/n", json!({"metadata": {"labels": {"kubernetes.io/os": "windows"}}})).await;
    assert!(resize(json!({"cpu": "1"})).await.starts_with(r#"403 [{"reason":"UnsupportedPlatform"}]"#));
}

#[tokio::test]
async fn an_account_can_limit_its_pods_to_the_secrets_that_it_lists() {
    let api = cluster().await;
    let metadata = json!({"name": "strict", "annotations": {"kubernetes.io/enforce-mountable-secrets": "true"}});
    let account =
        json!({"metadata": metadata, "secrets": [{"name": "listed"}], "imagePullSecrets": [{"name": "listed"}]});
    create(&api, "/api/v1/namespaces/default/serviceaccounts", &account).await;
    let in_source = |secret: &str| json!([{"name": "d", "image": "i", "envFrom": [{"secretRef": {"name": secret}}]}]);
    let uses = |secret: &str| {
        let variable = json!({"name": "A", "valueFrom": {"secretKeyRef": {"name": secret, "key": "k"}}});
        [
            json!({"volumes": [{"name": "v", "secret": {"secretName": secret}}]}),
            json!({"containers": [{"name": "c", "image": "i", "env": [variable]}]}),
            json!({"initContainers": in_source(secret)}),
            json!({"imagePullSecrets": [{"name": secret}]}),
        ]
    };
    let mut outcomes = Vec::new();
    for (account, secret) in [("strict", "other"), ("strict", "listed"), ("default", "other")] {
        for mut spec in uses(secret) {
            spec["serviceAccountName"] = account.into();
            let (code, status) = api.post(&format!("{PODS}?dryRun=All"), &pod("p", spec)).await;
            assert_eq!(code, if (account, secret) == ("strict", "other") { 403 } else { 201 }, "{status}");
            outcomes.extend(status["message"].as_str().map(str::to_owned));
        }
    }
    create(&api, PODS, &pod("p", json!({"serviceAccountName": "strict"}))).await;
    let patch = json!({"spec": {"ephemeralContainers": in_source("other")}});
    outcomes.push(strategic_patch(&api, &format!("{PODS}/p/ephemeralcontainers"), patch).await);
    expect![[r#"
        pods "p" is forbidden: volume with secret.secretName="other" is not allowed because service account strict does not reference that secret
        pods "p" is forbidden: container c with envVar A referencing secret.secretName="other" is not allowed because service account strict does not reference that secret
        pods "p" is forbidden: init container d with envFrom referencing secret.secretName="other" is not allowed because service account strict does not reference that secret
        pods "p" is forbidden: imagePullSecrets[0].name="other" is not allowed because service account strict does not reference that imagePullSecret
        403 pods "p" is forbidden: ephemeral container d with envFrom referencing secret.secretName="other" is not allowed because service account strict does not reference that secret"#]]
    .assert_eq(&outcomes.join("\n"));
}

#[tokio::test]
async fn the_copy_of_a_pod_keeps_its_token_volume() {
    let api = cluster().await;
    let original = create(&api, PODS, &pod("original", json!({"automountServiceAccountToken": true}))).await;
    let mut spec = original["spec"].clone();
    spec["initContainers"] = json!([{"name": "added", "image": "i"}]);
    let copy = create(&api, PODS, &pod("copy", spec)).await;
    assert_eq!(copy["spec"]["volumes"], original["spec"]["volumes"]);
    assert_eq!(copy["spec"]["initContainers"][0]["volumeMounts"], original["spec"]["containers"][0]["volumeMounts"]);
}

#[tokio::test]
async fn an_error_of_a_mutating_plugin_has_no_generated_name() {
    let mut pod = pod("", json!({"priorityClassName": "none"}));
    pod["metadata"] = json!({"generateName": "web-"});
    let expected = expect![[r#"403 pods "web-" is forbidden: no PriorityClass with name none was found"#]];
    assert_rejected(&cluster().await, PODS, &pod, &expected).await;
}

#[tokio::test]
async fn a_runtime_class_leaves_no_redundant_toleration() {
    let api = cluster().await;
    let (any_a, one_b) =
        (json!({"key": "a", "operator": "Exists"}), json!({"key": "b", "operator": "Equal", "value": "1"}));
    let class = json!({"metadata": {"name": "r"}, "handler": "r", "scheduling": {"tolerations": [any_a, one_b]}});
    create(&api, "/apis/node.k8s.io/v1/runtimeclasses", &class).await;
    let tolerations = json!([{"key": "a", "operator": "Equal", "value": "1"}, {"key": "b", "operator": "Exists"}]);
    let created = create(&api, PODS, &pod("p", json!({"runtimeClassName": "r", "tolerations": tolerations}))).await;
    let merged = &created["spec"]["tolerations"];
    assert_eq!((&merged[0], &merged[3], &merged[4]), (&tolerations[1], &any_a, &Value::Null), "{merged}");
}
