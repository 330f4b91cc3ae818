//! In-place pod resize.

use anyhow::{Result, ensure};
use corten_api::api::core::v1::Pod;
use corten_testkit::Cluster;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use crate::objects::{condition, create, create_named, events, get, journal, one_machine, reach, running};

fn asking(cpu: &str) -> Value {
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
async fn runs_with(cluster: &Cluster, cpu: &str) -> Result<Pod> {
    cluster
        .eventually("the resize is done", async || {
            let pod = get(cluster).await?;
            let statuses = pod.status.clone().and_then(|status| status.container_statuses).unwrap_or_default();
            let requests = statuses[0].resources.clone().and_then(|own| own.requests).unwrap_or_default();
            ensure!(requests.get("cpu").is_some_and(|own| own.0 == cpu), "{requests:?}");
            let left = ["PodResizePending", "PodResizeInProgress"].map(|kind| condition(&pod, kind));
            ensure!(left.iter().all(String::is_empty), "{left:?}");
            Ok(pod)
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn a_container_gets_more_while_it_runs_or_starts_anew() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, asking("100m")).await?;
    reach(&cluster, "Running c=running+/0").await?;
    resize(&cluster, json!({"cpu": "200m"})).await?;
    runs_with(&cluster, "200m").await?;
    assert_eq!(journal(&machine)[2..], ["resize web 204", "resize web/c 204", "resize web 204"]);
    resize(&cluster, json!({"cpu": "100m", "memory": "128Mi"})).await?;
    reach(&cluster, "Running c=running+/1").await?;
    runs_with(&cluster, "100m").await?;
    assert!(events(&cluster, "ResizeCompleted").await? >= 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn what_the_node_lacks_is_waited_for_or_refused() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let node: corten_api::api::core::v1::Node = kube::Api::all(cluster.client()).get("node-1").await?;
    let cpus =
        node.status.and_then(|status| status.allocatable?.get("cpu").map(|cpu| cpu.0.clone())).unwrap_or_default();
    let all: u32 = cpus.parse()?;
    create(&cluster, asking("100m")).await?;
    create_named(&cluster, "other", asking(&format!("{}m", all * 1000 - 200))).await?;
    reach(&cluster, "Running c=running+/0").await?;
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
                let own = conditions.into_iter().find(|own| own.type_ == "PodResizePending");
                ensure!(own.as_ref().and_then(|own| own.reason.as_deref()) == Some(reason), "{own:?}");
                Ok(())
            })
            .await
    };
    resize(&cluster, json!({"cpu": format!("{}", all + 1)})).await?;
    pending("Infeasible").await?;
    resize(&cluster, json!({"cpu": "500m"})).await?;
    pending("Deferred").await?;
    // A restarted agent remembers the allocated resources.
    machine.stop_agent().await;
    machine.start_agent().await;
    pending("Deferred").await?;
    cluster.api::<Pod>("default").delete("other", &Default::default()).await?;
    runs_with(&cluster, "500m").await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn what_could_not_be_done_is_told_and_tried_again() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, asking("100m")).await?;
    reach(&cluster, "Running c=running+/0").await?;
    machine.runtime.stiffen(Some("too little memory"));
    resize(&cluster, json!({"cpu": "200m"})).await?;
    cluster
        .eventually("the failure is reported", async || {
            ensure!(condition(&get(&cluster).await?, "PodResizeInProgress") == "True");
            Ok(())
        })
        .await?;
    machine.runtime.stiffen(None);
    runs_with(&cluster, "200m").await?;
    Ok(())
}
