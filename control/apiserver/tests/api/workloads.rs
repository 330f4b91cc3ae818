//! Workload kinds, as clients see them.

use http::Method;
use serde_json::{Value, json};

use crate::common::Api;

const V1: &str = "/apis/autoscaling/v1/namespaces/default/horizontalpodautoscalers";
const V2: &str = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";

fn autoscaler(name: &str, spec: Value) -> Value {
    let mut object = json!({"metadata": {"name": name}, "spec": {"maxReplicas": 3,
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}}});
    object["spec"].as_object_mut().expect("a map").extend(spec.as_object().cloned().unwrap_or_default());
    object
}

#[tokio::test]
async fn an_autoscaler_is_one_object_in_two_versions() {
    let api = Api::new().await;
    let (code, response) = api.post(V1, &autoscaler("a", json!({"targetCPUUtilizationPercentage": 60}))).await;
    assert_eq!((code, &response["apiVersion"]), (201, &json!("autoscaling/v1")), "{response}");
    let (_, fetched) = api.get(&format!("{V2}/a")).await;
    assert_eq!(fetched["spec"]["metrics"][0]["resource"]["target"]["averageUtilization"], 60, "{fetched}");

    let metric = json!({"type": "Pods", "pods": {"metric": {"name": "load"},
        "target": {"type": "AverageValue", "averageValue": "5"}}});
    let (code, response) = api.post(V2, &autoscaler("b", json!({"metrics": [metric]}))).await;
    assert_eq!(code, 201, "{response}");
    let path = format!("{V1}/b");
    let (_, mut old) = api.get(&path).await;
    let text = old["metadata"]["annotations"]["autoscaling.alpha.kubernetes.io/metrics"].as_str().unwrap_or_default();
    assert!(text.contains("\"targetAverageValue\":\"5\""), "{old}");
    old["spec"]["maxReplicas"] = 9.into();
    let (code, response) = api.send(Method::PUT, &path, "application/json", old.to_string()).await;
    assert_eq!(code, 200, "{response}");
    let (_, new) = api.get(&format!("{V2}/b")).await;
    assert_eq!((&new["spec"]["maxReplicas"], &new["spec"]["metrics"]), (&json!(9), &json!([metric])));
    assert_eq!(new["metadata"].get("annotations"), None, "v2 needs no conversion annotations");

    let (_, group) = api.get("/apis/autoscaling").await;
    assert_eq!(group["preferredVersion"]["version"], "v2");
}

#[tokio::test]
async fn a_job_is_created_with_its_labels() {
    let api = Api::new().await;
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "c", "image": "web:1"}]});
    let job = json!({"metadata": {"name": "j"}, "spec": {"template": {"spec": pod}}});
    let (code, created) = api.post(JOBS, &job).await;
    assert_eq!(code, 201, "{created}");
    assert_eq!(created["metadata"]["labels"]["batch.kubernetes.io/controller-uid"], created["metadata"]["uid"]);
    assert_eq!(created["metadata"]["labels"]["job-name"], "j");
    let (code, list) = api.get(&format!("{JOBS}?fieldSelector=status.successful%3D0")).await;
    assert_eq!((code, list["items"].as_array().map(Vec::len)), (200, Some(1)), "{list}");
    let patch = json!({"spec": {"template": {"spec": {"nodeName": "n"}}}}).to_string();
    let (code, response) = api.send(Method::PATCH, &format!("{JOBS}/j"), "application/merge-patch+json", patch).await;
    assert_eq!((code, &response["details"]["causes"][0]["field"]), (422, &json!("spec.template")), "{response}");
}

#[tokio::test]
async fn stateful_set_and_replication_controller_support_scale() {
    let api = Api::new().await;
    let labels = json!({"app": "web"});
    let pod = json!({"containers": [{"name": "c", "image": "web:1"}]});
    let template = json!({"metadata": {"labels": labels}, "spec": pod});
    let set = json!({"metadata": {"name": "s"}, "spec": {"selector": {"matchLabels": labels}, "template": template}});
    let controller = json!({"metadata": {"name": "s"}, "spec": {"template": template}});
    for (path, object) in [
        ("/apis/apps/v1/namespaces/default/statefulsets", set),
        ("/api/v1/namespaces/default/replicationcontrollers", controller),
    ] {
        let (code, response) = api.post(path, &object).await;
        assert_eq!(code, 201, "{response}");
        let scale = format!("{path}/s/scale");
        let patch = r#"{"spec":{"replicas":4}}"#;
        let (code, response) = api.send(Method::PATCH, &scale, "application/merge-patch+json", patch).await;
        assert_eq!((code, &response["status"]["selector"]), (200, &json!("app=web")), "{response}");
        let (_, object) = api.get(&format!("{path}/s")).await;
        assert_eq!((&object["spec"]["replicas"], &object["metadata"]["generation"]), (&json!(4), &json!(2)));
    }
}

#[tokio::test]
async fn scale_metadata_must_match_path() {
    let api = Api::new().await;
    let labels = json!({"app": "web"});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "web:1"}]}});
    let set = json!({"metadata": {"name": "s"}, "spec": {"selector": {"matchLabels": labels}, "template": template}});
    let sets = "/apis/apps/v1/namespaces/default/replicasets";
    let (code, set) = api.post(sets, &set).await;
    assert_eq!(code, 201, "{set}");
    let path = format!("{sets}/s/scale");
    for (metadata, code) in [
        (json!({"name": "other"}), 400),
        (json!({}), 400),
        (json!({"name": "s", "namespace": "other"}), 400),
        (json!({"name": "s", "uid": "x"}), 409),
        (json!({"name": "s", "namespace": "default", "uid": set["metadata"]["uid"]}), 200),
    ] {
        let scale = json!({"metadata": metadata, "spec": {"replicas": 3}}).to_string();
        let (got, response) = api.send(Method::PUT, &path, "application/json", scale).await;
        assert_eq!(got, code, "{metadata}: {response}");
    }
    let patch = json!({"metadata": {"uid": "x"}, "spec": {"replicas": 4}}).to_string();
    let (code, response) = api.send(Method::PATCH, &path, "application/merge-patch+json", patch).await;
    assert_eq!(code, 409, "{response}");
}
