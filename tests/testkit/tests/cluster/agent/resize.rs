//! In-place pod resize.

use anyhow::{Result, ensure};
use corten_api::api::core::v1::Pod;
use corten_testkit::Cluster;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use super::helpers::{condition, create, create_named, events, get, journal, one_machine, running, wait_for_pod};

fn requesting(cpu: &str) -> Value {
    let mut spec = running("serve");
    spec["containers"][0]["resources"] = json!({"requests": {"cpu": cpu, "memory": "64Mi"}});
    spec["containers"][0]["resizePolicy"] = json!([{"resourceName": "cpu", "restartPolicy": "NotRequired"},
        {"resourceName": "memory", "restartPolicy": "RestartContainer"}]);
    spec
}

async fn resize(cluster: &Cluster, requests: Value) -> Result<()> {
    let change = json!({"spec": {"containers": [{"name": "c", "resources": {"requests": requests}}]}});
    let api = cluster.api::<Pod>("default");
    api.patch_subresource("resize", "web", &PatchParams::default(), &Patch::Strategic(change)).await?;
    Ok(())
}

/// Waits until the status shows this CPU request and no resize is pending or in progress.
async fn wait_for_cpu_request(cluster: &Cluster, cpu: &str) -> Result<Pod> {
    cluster
        .eventually("the resize is done", async || {
            let pod = get(cluster).await?;
            let statuses = pod.status.clone().and_then(|status| status.container_statuses).unwrap_or_default();
            let requests = statuses[0].resources.clone().and_then(|resources| resources.requests).unwrap_or_default();
            ensure!(requests.get("cpu").is_some_and(|quantity| quantity.0 == cpu), "{requests:?}");
            let left = ["PodResizePending", "PodResizeInProgress"].map(|kind| condition(&pod, kind));
            ensure!(left.iter().all(String::is_empty), "{left:?}");
            Ok(pod)
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn resize_is_in_place_or_restarts_according_to_policy() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, requesting("100m")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    resize(&cluster, json!({"cpu": "200m"})).await?;
    wait_for_cpu_request(&cluster, "200m").await?;
    assert_eq!(journal(&machine)[2..], ["resize web 204", "resize web/c 204", "resize web 204"]);
    resize(&cluster, json!({"cpu": "100m", "memory": "128Mi"})).await?;
    wait_for_pod(&cluster, "Running c=running+/1").await?;
    wait_for_cpu_request(&cluster, "100m").await?;
    assert!(events(&cluster, "ResizeCompleted").await? >= 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn resize_beyond_free_resources_is_deferred_or_forbidden() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let node: corten_api::api::core::v1::Node = kube::Api::all(cluster.client()).get("node-1").await?;
    let cpus =
        node.status.and_then(|status| status.allocatable?.get("cpu").map(|cpu| cpu.0.clone())).unwrap_or_default();
    let all: u32 = cpus.parse()?;
    create(&cluster, requesting("100m")).await?;
    create_named(&cluster, "other", requesting(&format!("{}m", all * 1000 - 200))).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    cluster
        .eventually("the other one runs", async || {
            ensure!(machine.runtime.container("other", "c").is_ok());
            Ok(())
        })
        .await?;
    let pending = async |reason: &str| {
        cluster
            .eventually(reason, async || {
                let conditions = get(&cluster).await?.status.and_then(|status| status.conditions).unwrap_or_default();
                let found = conditions.into_iter().find(|found| found.type_ == "PodResizePending");
                ensure!(found.as_ref().and_then(|found| found.reason.as_deref()) == Some(reason), "{found:?}");
                Ok(())
            })
            .await
    };
    let refusal = resize(&cluster, json!({"cpu": format!("{}", all + 1)})).await.expect_err("it can never fit");
    ensure!(format!("{refusal:#}").contains("didn't have enough allocatable resources"), "{refusal:#}");
    resize(&cluster, json!({"cpu": "500m"})).await?;
    pending("Deferred").await?;
    // A restarted agent remembers the allocated resources.
    machine.stop_agent().await;
    machine.start_agent().await;
    pending("Deferred").await?;
    cluster.api::<Pod>("default").delete("other", &Default::default()).await?;
    wait_for_cpu_request(&cluster, "500m").await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn failed_resize_is_reported_and_retried() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, requesting("100m")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    machine.runtime.set_resize_error(Some("too little memory"));
    resize(&cluster, json!({"cpu": "200m"})).await?;
    cluster
        .eventually("the failure is reported", async || {
            ensure!(condition(&get(&cluster).await?, "PodResizeInProgress") == "True");
            Ok(())
        })
        .await?;
    machine.runtime.set_resize_error(None);
    wait_for_cpu_request(&cluster, "200m").await?;
    Ok(())
}
