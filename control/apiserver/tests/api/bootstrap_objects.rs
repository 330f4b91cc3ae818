//! Bootstrap objects that the API server creates at startup, and kind-specific subresources.

use http::Method;
use serde_json::{Value, json};

use crate::common::Api;

const JSON: &str = "application/json";

fn names(list: &Value) -> Vec<&str> {
    let items = list["items"].as_array().map_or(&[][..], Vec::as_slice);
    items.iter().filter_map(|item| item["metadata"]["name"].as_str()).collect()
}

#[tokio::test]
async fn bootstrap_objects_are_created_at_startup() {
    let api = Api::new().await;
    let (_, services) = api.get("/apis/apiregistration.k8s.io/v1/apiservices").await;
    let found = names(&services);
    for name in ["v1.", "v1.apps", "v1.networking.k8s.io", "v1.flowcontrol.apiserver.k8s.io"] {
        assert!(found.contains(&name), "{name} in {found:?}");
    }
    assert_eq!(services["items"][0]["status"]["conditions"][0]["status"], "True");
    let (_, schemas) = api.get("/apis/flowcontrol.apiserver.k8s.io/v1/flowschemas").await;
    let (_, levels) = api.get("/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations").await;
    assert_eq!((names(&schemas).len(), names(&levels).len()), (13, 8));
    let levels = names(&levels);
    for schema in schemas["items"].as_array().expect("items") {
        let level = schema["spec"]["priorityLevelConfiguration"]["name"].as_str().expect("a name");
        assert!(levels.contains(&level), "{level}");
    }
    let (code, range) = api.get("/apis/networking.k8s.io/v1/servicecidrs/kubernetes").await;
    assert_eq!((code, &range["status"]["conditions"][0]["type"]), (200, &json!("Ready")), "{range}");
}

#[tokio::test]
async fn pod_resize_and_ephemeral_containers_use_subresources() {
    let api = Api::new().await;
    let account = json!({"metadata": {"name": "default"}});
    let (code, response) = api.post("/api/v1/namespaces/default/serviceaccounts", &account).await;
    assert!(code == 201 || code == 409, "{response}");
    let resources = json!({"requests": {"cpu": "1"}});
    let pod = json!({"metadata": {"name": "a"}, "spec": {"containers": [{"name": "c", "image": "i", "resources": resources}]}});
    let (code, response) = api.post("/api/v1/namespaces/default/pods", &pod).await;
    assert_eq!(code, 201, "{response}");
    let path = "/api/v1/namespaces/default/pods/a";
    let patch = r#"{"spec":{"containers":[{"name":"c","resources":{"requests":{"cpu":"2"}}}]}}"#;
    let content_type = "application/strategic-merge-patch+json";
    let (code, response) = api.send(Method::PATCH, path, content_type, patch).await;
    assert_eq!(code, 422, "{response}");
    let (code, response) = api.send(Method::PATCH, &format!("{path}/resize"), content_type, patch).await;
    assert_eq!(
        (code, &response["spec"]["containers"][0]["resources"]["requests"]["cpu"]),
        (200, &json!("2")),
        "{response}"
    );
    let patch = r#"{"spec":{"ephemeralContainers":[{"name":"debug","image":"sh"}]}}"#;
    let (code, response) = api.send(Method::PATCH, &format!("{path}/ephemeralcontainers"), content_type, patch).await;
    assert_eq!((code, &response["spec"]["ephemeralContainers"][0]["name"]), (200, &json!("debug")), "{response}");
}

#[tokio::test]
async fn csr_is_approved_only_through_approval_subresource() {
    let api = Api::new().await;
    let path = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
    let pem = include_bytes!("../../../kinds/src/tests/request.pem");
    let request = json!(base64_value(pem));
    let csr = json!({"metadata": {"name": "a"}, "spec": {"request": request, "signerName": "example.com/s", "usages": ["client auth"]}});
    let (code, created) = api.post(path, &csr).await;
    assert_eq!((code, &created["spec"]["username"]), (201, &json!("kubernetes-admin")), "{created}");
    let mut approved = created.clone();
    approved["status"] = json!({"conditions": [{"type": "Approved", "status": "True", "reason": "r", "message": "m"}]});
    let (code, response) = api.send(Method::PUT, &format!("{path}/a/status"), JSON, approved.to_string()).await;
    assert_eq!(code, 422, "{response}");
    let (code, response) = api.send(Method::PUT, &format!("{path}/a/approval"), JSON, approved.to_string()).await;
    assert_eq!((code, &response["status"]["conditions"][0]["type"]), (200, &json!("Approved")), "{response}");
    let patch = r#"{"metadata":{"annotations":{"by":"ann"},"finalizers":["example.com/x"]}}"#;
    let content_type = "application/merge-patch+json";
    let (code, response) = api.send(Method::PATCH, &format!("{path}/a/approval"), content_type, patch).await;
    assert_eq!((code, &response["metadata"]["annotations"]), (200, &json!({"by": "ann"})), "{response}");
    assert_eq!(response["metadata"].get("finalizers"), None, "an approval cannot add finalizers");
}

/// Encodes bytes as a base64 JSON string.
fn base64_value(bytes: &[u8]) -> Value {
    use base64::Engine;
    base64::engine::general_purpose::STANDARD.encode(bytes).into()
}
