//! API Priority and Fairness, as clients see it.

use std::time::Duration;

use corten_apiserver::Identity;
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};

use crate::common::{Api, NoNodes};

const GROUP: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";

async fn get_as(api: &Api, user: Identity, path: &str) -> Response<corten_apiserver::Body> {
    api.raw(user, Request::get(path).body(Full::default()).expect("a request")).await
}

async fn uid(api: &Api, path: &str) -> Value {
    api.get(&format!("{GROUP}/{path}")).await.1["metadata"]["uid"].clone()
}

/// Polls until `condition` returns true.
async fn eventually(mut condition: impl AsyncFnMut() -> bool) {
    for _ in 0..500 {
        if condition().await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("timed out waiting for the condition");
}

#[tokio::test]
async fn response_names_flow_schema_and_priority_level_and_changes_take_effect() {
    let api = Api::new().await;
    let ann = || Identity::new("ann", &[]);
    let header = |response: &Response<corten_apiserver::Body>, name: &str| {
        json!(response.headers()[name].to_str().expect("text"))
    };
    let response = get_as(&api, ann(), "/api/v1/pods").await;
    assert_eq!(response.status(), 403);
    assert_eq!(header(&response, "x-kubernetes-pf-flowschema-uid"), uid(&api, "flowschemas/global-default").await);
    let level = uid(&api, "prioritylevelconfigurations/global-default").await;
    assert_eq!(header(&response, "x-kubernetes-pf-prioritylevel-uid"), level);

    // A priority level that rejects every request, for the user `ann`.
    let limited = json!({"nominalConcurrencyShares": 0, "limitResponse": {"type": "Reject"}});
    let level = json!({"metadata": {"name": "closed"}, "spec": {"type": "Limited", "limited": limited}});
    let (code, response) = api.post(&format!("{GROUP}/prioritylevelconfigurations"), &level).await;
    assert_eq!(code, 201, "{response}");
    let rules = json!([{
        "subjects": [{"kind": "User", "user": {"name": "ann"}}],
        "resourceRules": [{"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "clusterScope": true, "namespaces": ["*"]}],
    }]);
    let spec = json!({"priorityLevelConfiguration": {"name": "closed"}, "matchingPrecedence": 10, "rules": rules});
    let (code, response) =
        api.post(&format!("{GROUP}/flowschemas"), &json!({"metadata": {"name": "ann"}, "spec": spec})).await;
    assert_eq!(code, 201, "{response}");
    eventually(async || get_as(&api, ann(), "/api/v1/pods").await.status() == 429).await;
    let response = get_as(&api, ann(), "/api/v1/pods").await;
    assert_eq!(response.headers()["retry-after"], "1");
    assert_eq!(header(&response, "x-kubernetes-pf-flowschema-uid"), uid(&api, "flowschemas/ann").await);
    assert_eq!(
        get_as(&api, Identity::new("bob", &[]), "/api/v1/pods").await.status(),
        403,
        "other users are not throttled"
    );
    assert_eq!(get_as(&api, ann(), "/healthz").await.status(), 200, "probes are exempt");
    let metrics = get_as(&api, Identity::admin(), "/metrics").await.into_body().collect().await.expect("a body");
    let metrics = String::from_utf8_lossy(&metrics.to_bytes()).into_owned();
    let line = r#"apiserver_flowcontrol_rejected_requests_total{flow_schema="ann",priority_level="closed",reason="concurrency-limit"}"#;
    assert!(metrics.contains(line), "{metrics}");
    let line = r#"apiserver_request_terminations_total{code="429",component="apiserver",group="",resource="pods","#;
    assert!(metrics.contains(line) && !metrics.contains(r#"terminations_total{code="403""#), "{metrics}");
}

#[tokio::test]
async fn default_flow_schemas_are_restored_unless_autoupdate_is_off() {
    let api = Api::new().await;
    let merge = "application/merge-patch+json";
    let precedence = async |name: &str| {
        api.get(&format!("{GROUP}/flowschemas/{name}")).await.1["spec"]["matchingPrecedence"].clone()
    };
    let change = async |name: &str, patch: Value| {
        let (code, response) =
            api.send(Method::PATCH, &format!("{GROUP}/flowschemas/{name}"), merge, patch.to_string()).await;
        assert_eq!(code, 200, "{response}");
    };
    api.delete(&format!("{GROUP}/flowschemas/global-default")).await;
    change("service-accounts", json!({"spec": {"matchingPrecedence": 8000}})).await;
    let opt_out = json!({"metadata": {"annotations": {"apf.kubernetes.io/autoupdate-spec": "false"}}, "spec": {"matchingPrecedence": 700}});
    change("kube-scheduler", opt_out).await;
    eventually(async || precedence("global-default").await == 9900 && precedence("service-accounts").await == 9000)
        .await;
    assert_eq!(precedence("kube-scheduler").await, 700);
    let restarted = Api::with(Some((api.store.clone(), api.pki.clone())), NoNodes).await;
    assert_eq!(
        restarted.get(&format!("{GROUP}/flowschemas/kube-scheduler")).await.1["spec"]["matchingPrecedence"],
        700
    );
}
