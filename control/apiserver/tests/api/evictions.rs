//! Evictions and PodDisruptionBudgets.

use http::Method;
use serde_json::{Value, json};

use crate::common::Api;

const NAMESPACE: &str = "/api/v1/namespaces/default";
const BUDGETS: &str = "/apis/policy/v1/namespaces/default/poddisruptionbudgets";

/// Creates a server with a scheduled pod `p` whose Ready condition has the status `ready`.
async fn with_pod(ready: &str) -> Api {
    let api = Api::new().await;
    api.post(&format!("{NAMESPACE}/serviceaccounts"), &json!({"metadata": {"name": "default"}})).await;
    let pod = json!({"metadata": {"name": "p", "labels": {"app": "web"}},
        "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "web:1"}]}});
    assert_eq!(api.post(&format!("{NAMESPACE}/pods"), &pod).await.0, 201);
    let status = json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]}});
    patch(&api, &format!("{NAMESPACE}/pods/p/status"), status).await;
    api
}

async fn patch(api: &Api, path: &str, patch: Value) {
    let (code, response) = api.send(Method::PATCH, path, "application/merge-patch+json", patch.to_string()).await;
    assert_eq!(code, 200, "{response}");
}

/// Creates a PodDisruptionBudget with a reconciled status.
async fn create_budget(api: &Api, name: &str, allowed: i64, extra_spec: Value) {
    let mut spec = json!({"minAvailable": 1, "selector": {"matchLabels": {"app": "web"}}});
    spec.as_object_mut().expect("a map").extend(extra_spec.as_object().cloned().unwrap_or_default());
    let (code, response) = api.post(BUDGETS, &json!({"metadata": {"name": name}, "spec": spec})).await;
    assert_eq!(code, 201, "{response}");
    let status = json!({"status": {"observedGeneration": 1, "disruptionsAllowed": allowed, "currentHealthy": 1,
        "desiredHealthy": 1, "expectedPods": 1}});
    patch(api, &format!("{BUDGETS}/{name}/status"), status).await;
}

async fn evict(api: &Api, overrides: Value) -> (u16, Value) {
    let mut eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "p"}});
    eviction.as_object_mut().expect("a map").extend(overrides.as_object().cloned().unwrap_or_default());
    api.post(&format!("{NAMESPACE}/pods/p/eviction"), &eviction).await
}

#[tokio::test]
async fn pod_without_budget_is_evicted() {
    let api = with_pod("True").await;
    let (code, response) = evict(&api, json!({"metadata": {"name": "other"}})).await;
    assert_eq!((code, &response["message"]), (400, &json!("name in URL does not match name in Eviction object")));
    let (code, response) = evict(&api, json!({"apiVersion": "policy/v1beta1"})).await;
    assert_eq!((code, &response["status"]), (201, &json!("Success")), "{response}");
    let (_, pod) = api.get(&format!("{NAMESPACE}/pods/p")).await;
    assert!(pod["metadata"]["deletionTimestamp"].is_string(), "{pod}");
    let conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
    assert!(conditions.into_iter().any(|c| c["type"] == "DisruptionTarget" && c["reason"] == "EvictionByEvictionAPI"));
}

#[tokio::test]
async fn eviction_consumes_allowed_disruptions() {
    let api = with_pod("True").await;
    create_budget(&api, "b", 1, json!({})).await;
    let (code, _) = evict(&api, json!({"deleteOptions": {"dryRun": ["All"]}})).await;
    let path = format!("{BUDGETS}/b");
    assert_eq!(
        (code, &api.get(&path).await.1["status"]["disruptionsAllowed"]),
        (201, &json!(1)),
        "a dry run does not consume the budget"
    );
    assert_eq!(evict(&api, json!({})).await.0, 201);
    let status = api.get(&path).await.1["status"].clone();
    assert_eq!(status["disruptionsAllowed"], 0);
    assert!(status["disruptedPods"]["p"].is_string());
    assert_eq!(status["conditions"][0]["reason"], "InsufficientPods");
    assert_eq!(evict(&api, json!({})).await.0, 201, "a terminating pod can be evicted again");

    let api = with_pod("True").await;
    create_budget(&api, "b", 0, json!({})).await;
    let (code, response) = evict(&api, json!({})).await;
    assert_eq!((code, &response["reason"]), (429, &json!("TooManyRequests")));
    assert_eq!(response["message"], "Cannot evict pod as it would violate the pod's disruption budget.");
    let cause = json!({"reason": "DisruptionBudget",
        "message": "The disruption budget b needs 1 healthy pods and has 1 currently"});
    assert_eq!(response["details"]["causes"][0], cause);
    patch(&api, &path, json!({"spec": {"minAvailable": 2}})).await;
    let (code, response) = evict(&api, json!({})).await;
    assert_eq!((code, &response["details"]["retryAfterSeconds"]), (429, &json!(10)), "{response}");
    assert!(api.get(&format!("{NAMESPACE}/pods/p")).await.1["metadata"]["deletionTimestamp"].is_null());
}

#[tokio::test]
async fn unready_pods_follow_unhealthy_pod_eviction_policy() {
    let api = with_pod("False").await;
    create_budget(&api, "b", 0, json!({})).await;
    assert_eq!(evict(&api, json!({})).await.0, 201, "enough other pods are healthy");
    for (policy, code) in [("IfHealthyBudget", 429), ("AlwaysAllow", 201)] {
        let api = with_pod("False").await;
        create_budget(&api, "b", 0, json!({"unhealthyPodEvictionPolicy": policy})).await;
        patch(&api, &format!("{BUDGETS}/b/status"), json!({"status": {"currentHealthy": 0}})).await;
        assert_eq!(evict(&api, json!({})).await.0, code, "{policy}");
    }
    let api = with_pod("False").await;
    create_budget(&api, "b", 0, json!({})).await;
    patch(&api, &format!("{BUDGETS}/b/status"), json!({"status": {"currentHealthy": 0}})).await;
    patch(&api, &format!("{NAMESPACE}/pods/p/status"), json!({"status": {"phase": "Pending"}})).await;
    assert_eq!(evict(&api, json!({})).await.0, 201, "a pending pod ignores the budget");
}

#[tokio::test]
async fn eviction_fails_with_multiple_budgets() {
    let api = with_pod("True").await;
    create_budget(&api, "a", 1, json!({})).await;
    create_budget(&api, "b", 1, json!({})).await;
    let (code, response) = evict(&api, json!({})).await;
    let message = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
    assert_eq!((code, &response["message"], response.get("reason")), (500, &json!(message), None));
}

#[tokio::test]
async fn eviction_handles_delete_options_like_delete() {
    let api = with_pod("True").await;
    let (code, response) = evict(&api, json!({"deleteOptions": {"propagationPolicy": "Sideways"}})).await;
    assert_eq!((code, &response["details"]["causes"][0]["field"]), (422, &json!("propagationPolicy")), "{response}");
    let (code, response) = evict(&api, json!({"deleteOptions": {"gracePeriodSeconds": -1}})).await;
    assert_eq!(code, 201, "{response}");
    let (code, pod) = api.get(&format!("{NAMESPACE}/pods/p")).await;
    let grace = &pod["metadata"]["deletionGracePeriodSeconds"];
    assert_eq!((code, grace), (200, &json!(1)), "a negative grace period means one second, not force deletion: {pod}");
}

#[tokio::test]
async fn empty_selector_protects_every_pod_and_an_absent_one_none() {
    for (selector, expected) in [(json!({}), 429), (json!({"matchLabels": {}}), 429), (Value::Null, 201)] {
        let api = with_pod("True").await;
        patch(&api, &format!("{NAMESPACE}/pods/p"), json!({"metadata": {"labels": null}})).await;
        create_budget(&api, "b", 0, json!({"selector": selector})).await;
        assert_eq!(evict(&api, json!({})).await.0, expected, "{selector}");
    }
}
