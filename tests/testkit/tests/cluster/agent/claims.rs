//! Local persistent volumes with the real agent: data outlives the pod and is deleted with the claim.

use anyhow::{Result, bail, ensure};
use corten_api::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use corten_testkit::Cluster;
use kube::Api;
use serde_json::json;

use super::helpers::{
    container, create, create_named, events, journal, one_machine, seconds, wait_for_deletion, wait_for_pod,
};

fn with_claim() -> serde_json::Value {
    let mut container = container("serve");
    container["volumeMounts"] = json!([{"name": "v", "mountPath": "/data"}]);
    let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "data"}});
    json!({"nodeName": "node-1", "containers": [container], "volumes": [volume]})
}

async fn claim(cluster: &Cluster) -> Result<()> {
    let claim = json!({"metadata": {"name": "data"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    cluster.create::<PersistentVolumeClaim>("default", claim).await?;
    Ok(())
}

/// Returns the directory of the only volume.
async fn volume_dir(cluster: &Cluster) -> Result<std::path::PathBuf> {
    let volumes: Api<PersistentVolume> = Api::all(cluster.client());
    let all = volumes.list(&Default::default()).await?.items;
    let [volume] = &all[..] else { bail!("{all:?}") };
    let spec = volume.spec.clone().unwrap_or_default();
    Ok(spec.local.unwrap_or_default().path.into())
}

async fn release(cluster: &Cluster) -> Result<()> {
    cluster.api::<Pod>("default").delete("web", &Default::default()).await?;
    wait_for_deletion(cluster).await?;
    cluster.api::<PersistentVolumeClaim>("default").delete("data", &Default::default()).await?;
    Ok(())
}

async fn no_volumes(cluster: &Cluster) -> Result<()> {
    let volumes: Api<PersistentVolume> = Api::all(cluster.client());
    cluster
        .eventually("the volume is gone", async || {
            let left = volumes.list(&Default::default()).await?.items;
            ensure!(left.is_empty(), "{left:?}");
            Ok(())
        })
        .await
}

async fn running(cluster: &Cluster) -> Result<()> {
    create(cluster, with_claim()).await?;
    wait_for_pod(cluster, "Running c=running+/0").await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn data_outlives_its_pod_and_is_deleted_with_its_claim() -> Result<()> {
    let (cluster, _machine) = one_machine().await?;
    // A pod created before its claim waits for it.
    create(&cluster, with_claim()).await?;
    wait_for_pod(&cluster, "Pending c=ContainerCreating/0").await?;
    claim(&cluster).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    let volume_dir = volume_dir(&cluster).await?;
    std::fs::write(volume_dir.join("kept"), "x")?;
    cluster.api::<Pod>("default").delete("web", &Default::default()).await?;
    wait_for_deletion(&cluster).await?;
    running(&cluster).await?;
    ensure!(volume_dir.join("kept").exists(), "the next pod finds it");
    release(&cluster).await?;
    no_volumes(&cluster).await?;
    ensure!(!volume_dir.exists(), "the data is gone");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn volume_is_deleted_when_the_agent_returns() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    claim(&cluster).await?;
    running(&cluster).await?;
    let volume_dir = volume_dir(&cluster).await?;
    std::fs::write(volume_dir.join("kept"), "x")?;
    cluster.api::<Pod>("default").delete("web", &Default::default()).await?;
    wait_for_deletion(&cluster).await?;
    machine.stop_agent().await;
    cluster.api::<PersistentVolumeClaim>("default").delete("data", &Default::default()).await?;
    cluster.advance(seconds(120)).await;
    ensure!(volume_dir.join("kept").exists(), "only the agent removes the data");
    machine.start_agent().await;
    no_volumes(&cluster).await?;
    ensure!(!volume_dir.exists(), "the data is gone");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_second_pod_gets_a_read_write_once_pod_claim_only_after_the_first() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let spec = json!({"accessModes": ["ReadWriteOncePod"], "resources": {"requests": {"storage": "1Gi"}}});
    cluster.create::<PersistentVolumeClaim>("default", json!({"metadata": {"name": "data"}, "spec": spec})).await?;
    running(&cluster).await?;
    create_named(&cluster, "second", with_claim()).await?;
    cluster.advance(seconds(60)).await;
    assert!(events(&cluster, "FailedMount").await? > 0);
    let forced = kube::api::DeleteParams { grace_period_seconds: Some(0), ..Default::default() };
    cluster.api::<Pod>("default").delete("web", &forced).await?;
    cluster.advance(seconds(5)).await;
    let steps =
        Vec::from_iter(journal(&machine).into_iter().filter(|line| line.starts_with("start") || line == "remove web"));
    assert_eq!(steps, ["start web/c 0", "remove web", "start second/c 0"]);
    Ok(())
}
