//! Pod deletion and graceful termination.

use anyhow::Result;
use corten_api::api::core::v1::Pod;
use corten_testkit::Cluster;
use kube::api::DeleteParams;
use serde_json::json;

use super::helpers::{
    create, gaps, get, journal, one_machine, running, seconds, show, wait_for_deletion, wait_for_pod,
};

async fn delete(cluster: &Cluster, grace: Option<u32>) -> Result<()> {
    let options = DeleteParams { grace_period_seconds: grace, ..DeleteParams::default() };
    cluster.api::<Pod>("default").delete("web", &options).await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn deleted_pod_terminates_gracefully_and_is_removed() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let uid = create(&cluster, running("slow 3")).await?.metadata.uid.unwrap_or_default();
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    delete(&cluster, None).await?;
    cluster.advance(seconds(2)).await;
    assert_eq!(show(&get(&cluster).await?), "Running c=running+/0", "it is still terminating");
    wait_for_deletion(&cluster).await?;
    assert_eq!(journal(&machine), ["create web", "start web/c 0", "signal web/c 15", "remove web"]);
    assert!(machine.network.links().is_empty() && !machine.has_pod_dir(&uid));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn container_is_killed_after_the_grace_period() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, running("stubborn")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    machine.images.set_find_delay(std::time::Duration::from_millis(3));
    delete(&cluster, None).await?;
    cluster.advance(seconds(29)).await;
    assert_eq!(show(&get(&cluster).await?), "Running c=running+/0");
    wait_for_deletion(&cluster).await?;
    assert_eq!(journal(&machine)[2..], ["signal web/c 15", "kill web/c", "remove web"]);
    assert_eq!(gaps(&machine, |line| line.starts_with("signal") || line.starts_with("kill")), [30]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn second_deletion_can_shorten_the_grace_period() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, running("stubborn")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    delete(&cluster, Some(600)).await?;
    cluster.advance(seconds(10)).await;
    delete(&cluster, Some(5)).await?;
    wait_for_deletion(&cluster).await?;
    // The new period has passed already, so only the minimum of 2 s remains.
    assert_eq!(gaps(&machine, |line| line.starts_with("signal") || line.starts_with("kill")), [12]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_forced_deletion_leaves_nothing_behind() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let mut spec = running("stubborn");
    spec["terminationGracePeriodSeconds"] = json!(20);
    let uid = create(&cluster, spec).await?.metadata.uid.unwrap_or_default();
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    delete(&cluster, Some(0)).await?;
    wait_for_deletion(&cluster).await?;
    cluster.advance(seconds(3)).await;
    assert_eq!(journal(&machine)[2..], ["signal web/c 15", "kill web/c", "remove web"]);
    assert!(machine.network.links().is_empty() && !machine.has_pod_dir(&uid));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_forced_deletion_ends_an_earlier_grace_period() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, running("stubborn")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    for grace in [None, Some(0)] {
        delete(&cluster, grace).await?;
        cluster.advance(seconds(3)).await;
    }
    assert_eq!(journal(&machine)[2..], ["signal web/c 15", "kill web/c", "remove web"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn sidecars_share_the_pod_grace_period() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let mut side = json!({"name": "side", "image": "web:1", "command": ["stubborn"], "restartPolicy": "Always"});
    side["terminationMessagePath"] = json!("/dev/termination-log");
    let mut spec = running("stubborn");
    spec["initContainers"] = json!([side]);
    create(&cluster, spec).await?;
    wait_for_pod(&cluster, "Running side=running+/0 c=running+/0").await?;
    delete(&cluster, Some(10)).await?;
    wait_for_deletion(&cluster).await?;
    let ends = ["signal web/c 15", "kill web/c", "signal web/side 15", "kill web/side"];
    assert_eq!(journal(&machine)[3..7], ends);
    assert_eq!(gaps(&machine, |line| ends.contains(&line)), [10, 0, 2]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn pod_with_a_finalizer_reaches_a_terminal_phase_and_remains() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, running("serve")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    let hold = json!({"metadata": {"finalizers": ["example.com/hold"]}});
    cluster.patch::<Pod>("default", "web", hold).await?;
    delete(&cluster, None).await?;
    wait_for_pod(&cluster, "Succeeded c=Completed(0)/0").await?;
    cluster.patch::<Pod>("default", "web", json!({"metadata": {"labels": {"more": "yes"}}})).await?;
    cluster.advance(seconds(60)).await;
    assert_eq!(show(&get(&cluster).await?), "Succeeded c=Completed(0)/0");
    assert_eq!(journal(&machine).len(), 4, "nothing was started again");
    cluster.patch::<Pod>("default", "web", json!({"metadata": {"finalizers": null}})).await?;
    wait_for_deletion(&cluster).await
}

#[tokio::test(start_paused = true)]
async fn failed_sandbox_removal_is_retried() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, running("serve")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    machine.runtime.set_remove_error(Some("device or resource busy"));
    delete(&cluster, None).await?;
    cluster.advance(seconds(600)).await;
    get(&cluster).await?;
    let count = super::helpers::events(&cluster, "FailedKillPod").await?;
    assert!((2..60).contains(&count), "{count} events");
    machine.runtime.set_remove_error(None);
    wait_for_deletion(&cluster).await
}

#[tokio::test(start_paused = true)]
async fn deletion_does_not_wait_for_an_image_pull() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    machine.images.evict("web:1");
    machine.images.set_delay(seconds(500));
    create(&cluster, running("serve")).await?;
    wait_for_pod(&cluster, "Pending c=ContainerCreating/0").await?;
    delete(&cluster, None).await?;
    cluster.advance(seconds(1)).await;
    wait_for_deletion(&cluster).await
}
