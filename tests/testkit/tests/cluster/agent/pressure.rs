//! Node pressure conditions and eviction.

use anyhow::{Context, Result, ensure};
use corten_api::api::core::v1::{Node, Pod};
use corten_testkit::Cluster;
use kube::Api;
use serde_json::json;

use super::helpers::{
    condition, container, create, create_named, events, get, one_machine, running, seconds, wait_for_pod,
};

/// Returns the status of a pressure condition and the node's taints.
async fn node(cluster: &Cluster, kind: &str) -> Result<(String, Vec<String>)> {
    let node = Api::<Node>::all(cluster.client()).get("node-1").await?;
    let conditions = node.status.and_then(|status| status.conditions).unwrap_or_default();
    let found = conditions.into_iter().find(|found| found.type_ == kind).context("no such condition")?;
    let taints = node.spec.and_then(|spec| spec.taints).unwrap_or_default();
    Ok((found.status, taints.into_iter().map(|taint| taint.key).collect()))
}

#[tokio::test(start_paused = true)]
async fn pod_exceeding_its_memory_request_is_evicted_and_the_node_recovers() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let mut modest = container("serve");
    modest["resources"] = json!({"requests": {"memory": "6Gi"}});
    create_named(&cluster, "modest", json!({"containers": [modest]})).await?;
    create(&cluster, running("stubborn")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    machine.runtime.set_memory("modest", 5 << 30);
    machine.runtime.set_memory("web", 3 << 30);
    let evicted = cluster
        .eventually("the greedy pod is evicted", async || {
            let pod = get(&cluster).await?;
            let status = pod.status.clone().unwrap_or_default();
            ensure!(status.phase.as_deref() == Some("Failed"), "{:?}", status.phase);
            ensure!(status.container_statuses.iter().flatten().all(|container| !container.ready), "it still runs");
            Ok(pod)
        })
        .await?;
    let status = evicted.status.clone().unwrap_or_default();
    assert_eq!(status.reason.as_deref(), Some("Evicted"));
    assert!(status.message.unwrap_or_default().starts_with("The node was low on resource: memory. "));
    assert_eq!(condition(&evicted, "DisruptionTarget"), "True");
    assert_eq!(events(&cluster, "Evicted").await?, 1);
    let modest = cluster.api::<Pod>("default").get("modest").await?;
    assert_eq!(modest.status.and_then(|status| status.phase).as_deref(), Some("Running"));
    cluster
        .eventually("the node has the condition and the taint", async || {
            let (status, taints) = node(&cluster, "MemoryPressure").await?;
            ensure!(status == "True" && taints == ["node.kubernetes.io/memory-pressure"], "{status} {taints:?}");
            Ok(())
        })
        .await?;
    cluster.advance(seconds(310)).await;
    cluster
        .eventually("the pressure is cleared", async || {
            let (status, taints) = node(&cluster, "MemoryPressure").await?;
            ensure!(status == "False" && taints.is_empty(), "{status} {taints:?}");
            Ok(())
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn disk_pressure_is_reported_without_pods_to_evict() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    assert_eq!(node(&cluster, "DiskPressure").await?.0, "False");
    machine.runtime.set_free_disk(1 << 30);
    cluster
        .eventually("the node has the condition and the taint", async || {
            let (status, taints) = node(&cluster, "DiskPressure").await?;
            ensure!(status == "True" && taints == ["node.kubernetes.io/disk-pressure"], "{status} {taints:?}");
            Ok(())
        })
        .await
}
