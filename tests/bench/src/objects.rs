//! The objects that several benchmarks create.

use anyhow::Result;
use http::Method;
use serde_json::{Value, json};

use super::clients::{Call, Clients, fill};
use super::load::{JSON, Target};

const ZONES: usize = 10;

pub(super) fn config_map(number: usize) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("object-{number}")},
        "data": {"key": "x".repeat(1000)}})
}

/// Returns a pod that is never scheduled. Its stored size is about 3 KiB, including `managedFields`.
pub(super) fn gated_pod(number: usize) -> Value {
    let variable = |index| json!({"name": format!("SETTING_{index}"), "value": "a value of some length"});
    json!({"apiVersion": "v1", "kind": "Pod",
    "metadata": {"name": format!("object-{number}"), "labels": {"app": format!("app-{}", number % 100)}},
    "spec": {"schedulingGates": [{"name": "bench.corten.dev/never"}], "containers": [{
        "name": "main", "image": "registry.local/team/service:1.2.3",
        "env": ([0, 1, 2].map(variable)),
        "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"memory": "256Mi"}},
        "readinessProbe": {"httpGet": {"path": "/ready", "port": 8080}},
    }]}})
}

/// Returns the labels and the spec of a small pod.
pub(super) fn pod_template(app: &str) -> Value {
    json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": [{
        "name": "main", "image": "registry.local/web:1", "resources": {"requests": {"cpu": "100m", "memory": "200Mi"}}}]}})
}

pub(super) fn deployment(name: &str, replicas: usize) -> Value {
    json!({"metadata": {"name": name},
        "spec": {"replicas": replicas, "selector": {"matchLabels": {"app": name}}, "template": pod_template(name)}})
}

/// Keeps pods off the nodes that exist now, so that Corten starts no containers on its own.
pub(super) async fn cordon_nodes(target: &Target) -> Result<()> {
    let mut connection = target.connect().await?;
    let nodes = connection.json(Method::GET, "/api/v1/nodes", &Value::Null).await?;
    for name in nodes["items"].as_array().into_iter().flatten().filter_map(|node| node["metadata"]["name"].as_str()) {
        let patch = json!({"spec": {"unschedulable": true}});
        connection.json(Method::PATCH, &format!("/api/v1/nodes/{name}"), &patch).await?;
    }
    Ok(())
}

/// Creates Ready nodes that are API objects only, and cordons all others.
pub(super) async fn create_nodes(target: &Target, count: usize) -> Result<()> {
    cordon_nodes(target).await?;
    let node = |number: usize| {
        let (name, zone) = (format!("fake-{number}"), format!("zone-{}", number % ZONES));
        let resources = json!({"cpu": "32", "memory": "256Gi", "pods": "110", "ephemeral-storage": "100Gi"});
        json!({"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone}},
            "status": {"capacity": resources, "allocatable": resources, "conditions": [{"type": "Ready", "status": "True"}]}})
    };
    fill(target, "/api/v1/nodes", count, node).await?;
    // The controller that removes the not-ready taint is disabled.
    let patch = json!({"spec": {"taints": null}});
    let untaint =
        |number| Call { method: Method::PATCH, ..Call::post(&format!("/api/v1/nodes/fake-{number}"), &patch) };
    Clients::connect(target).await?.send(JSON, &(0..count).map(untaint).collect()).await.map(drop)
}
