//! Rules that keep the users of a namespace from affecting the host or other namespaces.

use corten_apiserver::{Identity, OptionalPlugin};
use http::{Method, Request};
use serde_json::{Value, json};

use crate::common::Api;

const NAMESPACE: &str = "/api/v1/namespaces/default";

async fn create(api: &Api, plural: &str, name: &str, spec: Value) -> u16 {
    api.post(&format!("{NAMESPACE}/{plural}"), &json!({"metadata": {"name": name}, "spec": spec})).await.0
}

async fn patch(api: &Api, path: &str, patch: &Value) -> u16 {
    let content_type = "application/strategic-merge-patch+json";
    api.send(Method::PATCH, &format!("{NAMESPACE}{path}"), content_type, patch.to_string()).await.0
}

#[tokio::test]
async fn external_ips_can_only_be_removed_once_they_are_denied() {
    let api = Api::new().await;
    let spec = |ips: &[&str]| json!({"ports": [{"port": 80}], "externalIPs": ips});
    assert_eq!(create(&api, "services", "old", spec(&["192.0.2.1", "192.0.2.2"])).await, 201);
    api.server.set_admission_plugins(&[OptionalPlugin::DenyServiceExternalIps]);
    assert_eq!(create(&api, "services", "new", spec(&["192.0.2.1"])).await, 403);
    assert_eq!(create(&api, "services", "new", spec(&[])).await, 201);
    for (ips, expected) in [(&["192.0.2.2"][..], 200), (&["192.0.2.1"], 403), (&[], 200)] {
        assert_eq!(patch(&api, "/services/old", &json!({"spec": spec(ips)})).await, expected, "{ips:?}");
    }
}

#[tokio::test]
async fn pod_security_applies_to_updates_and_warns_about_templates() {
    let api = Api::new().await;
    api.post(&format!("{NAMESPACE}/serviceaccounts"), &json!({"metadata": {"name": "default"}})).await;
    let containers = |name: &str, image: &str| json!([{"name": name, "image": image}]);
    let spec = |host_pid: bool| json!({"hostPID": host_pid, "containers": containers("c", "old"), "initContainers": containers("i", "old")});
    assert_eq!(create(&api, "pods", "host", spec(true)).await, 201);
    assert_eq!(create(&api, "pods", "plain", spec(false)).await, 201);
    let labels = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "baseline"}}});
    assert_eq!(patch(&api, "", &labels).await, 200);
    let profile =
        json!({"metadata": {"annotations": {"container.apparmor.security.beta.kubernetes.io/c": "unconfined"}}});
    for (path, change, expected) in [
        ("/pods/host", json!({"spec": {"containers": containers("c", "new")}}), 403),
        ("/pods/host", json!({"spec": {"initContainers": containers("i", "new")}}), 403),
        ("/pods/host/ephemeralcontainers", json!({"spec": {"ephemeralContainers": containers("e", "old")}}), 403),
        ("/pods/host", json!({"metadata": {"labels": {"a": "b"}}}), 200),
        ("/pods/plain", json!({"spec": {"containers": containers("c", "new")}}), 200),
        ("/pods/plain", profile.clone(), 422),
        ("/pods/plain/status", profile, 422),
    ] {
        assert_eq!(patch(&api, path, &change).await, expected, "{path} {change}");
    }

    let template = json!({"metadata": {"name": "t"}, "template": {"spec": spec(true)}});
    let request = Request::post(format!("{NAMESPACE}/podtemplates")).header("content-type", "application/json");
    let response = api.raw(Identity::admin(), request.body(template.to_string().into()).expect("a request")).await;
    let warning = response.headers()["warning"].to_str().expect("text");
    assert!(response.status() == 201 && warning.contains("baseline:latest"), "{warning}");
}

#[tokio::test]
async fn service_ports_are_unique_and_their_external_rules_bounded() {
    let api = Api::new().await;
    let headless = json!({"clusterIP": "None", "ports": [{"name": "a", "port": 80}, {"name": "b", "port": 80}]});
    assert_eq!(create(&api, "services", "headless", headless).await, 422);
    let ports = Value::from_iter((1..=128).map(|port| json!({"name": format!("p{port}"), "port": port})));
    for (count, expected) in [(129, 422), (128, 201)] {
        let ips = Value::from_iter((1..=count).map(|host| format!("192.0.2.{host}")));
        assert_eq!(create(&api, "services", "wide", json!({"ports": ports, "externalIPs": ips})).await, expected);
    }
}

#[tokio::test]
async fn unread_streams_of_one_namespace_do_not_block_others() {
    let api = crate::proxies::seeded_api().await;
    let open =
        async |path: &str| api.raw(Identity::admin(), Request::get(path).body("".into()).expect("a request")).await;
    // A redirect, which needs no backend connection.
    let path = format!("{NAMESPACE}/pods/p/proxy");
    let mut unread = Vec::new();
    for _ in 0..corten_base::memory_limit() / (4 << 20) {
        unread.push(open(&path).await);
    }
    assert!(unread.iter().all(|response| response.status() == 301));
    for subresource in ["proxy/", "log", "exec", "attach", "portforward"] {
        assert_eq!(open(&format!("{NAMESPACE}/pods/p/{subresource}")).await.status(), 429, "{subresource}");
    }
    assert_eq!(open("/api/v1/namespaces/kube-system/pods/p/proxy").await.status(), 301);
    unread.pop();
    assert_eq!(open(&format!("{path}/")).await.status(), 200);
}
