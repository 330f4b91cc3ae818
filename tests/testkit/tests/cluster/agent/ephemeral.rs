//! Ephemeral containers.

use anyhow::{Result, ensure};
use corten_api::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use super::helpers::{create, get, journal, one_machine, running, state, wait_for_deletion, wait_for_pod};

async fn debug(cluster: &corten_testkit::Cluster, container: Value) -> Result<()> {
    let change = json!({"spec": {"ephemeralContainers": [container]}});
    let api = cluster.api::<Pod>("default");
    api.patch_subresource("ephemeralcontainers", "web", &PatchParams::default(), &Patch::Strategic(change)).await?;
    Ok(())
}

async fn reach_state(cluster: &corten_testkit::Cluster, name: &str, expected: &str) -> Result<()> {
    cluster
        .eventually(expected, async || {
            let statuses = get(cluster).await?.status.and_then(|status| status.ephemeral_container_statuses);
            let container = statuses.into_iter().flatten().find(|container| container.name == name);
            let shown = state(container.as_ref().and_then(|container| container.state.as_ref()));
            ensure!(shown == expected, "{shown}");
            Ok(())
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn ephemeral_container_joins_its_target_and_is_not_restarted() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, running("serve")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    debug(&cluster, json!({"name": "d", "image": "web:1", "command": ["serve"], "targetContainerName": "c"})).await?;
    reach_state(&cluster, "d", "running").await?;
    assert_eq!(journal(&machine)[2..], ["start web/d 0 beside c"]);
    machine.runtime.exit_container("web", "d", 1)?;
    reach_state(&cluster, "d", "Error(1)").await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    debug(&cluster, json!({"name": "e", "image": "web:1", "command": ["serve"]})).await?;
    reach_state(&cluster, "e", "running").await?;
    cluster.api::<Pod>("default").delete("web", &Default::default()).await?;
    wait_for_deletion(&cluster).await?;
    let mut ends = journal(&machine)[4..6].to_vec();
    ends.sort();
    assert_eq!(ends, ["signal web/c 15", "signal web/e 15"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn unused_volume_is_set_up_once_an_ephemeral_container_mounts_it() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    let mut spec = running("serve");
    spec["volumes"] = json!([{"name": "v", "emptyDir": {}}, {"name": "none", "secret": {"secretName": "none"}}]);
    create(&cluster, spec).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    let mounts = json!([{"name": "v", "mountPath": "/v"}]);
    debug(&cluster, json!({"name": "d", "image": "web:1", "command": ["serve"], "volumeMounts": mounts})).await?;
    reach_state(&cluster, "d", "running").await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    assert_eq!(journal(&machine), ["create web", "start web/c 0", "start web/d 0"]);
    Ok(())
}
