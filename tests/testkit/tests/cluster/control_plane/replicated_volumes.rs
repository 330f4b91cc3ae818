//! The control plane's part of the class `replicated`. The test writes the record, as nodes with DRBD would.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_api::api::apps::v1::StatefulSet;
use corten_api::api::core::v1::{Event, Node, PersistentVolume, PersistentVolumeClaim, Pod};
use corten_api::replication::{ANNOTATION, Endpoint, Replica, Replication, SUPPORT_ANNOTATION};
use corten_api::well_known::{LOCAL_PATH_STATE_ANNOTATION, SERVER_LABEL, VOLUME_NODE_LABEL};
use corten_testkit::Cluster;
use kube::api::Patch;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

async fn patch_node(cluster: &Cluster, name: &str, patch: Value) -> Result<()> {
    Api::<Node>::all(cluster.client()).patch(name, &Default::default(), &Patch::Merge(patch)).await?;
    Ok(())
}

async fn expect_event(cluster: &Cluster, text: &str) -> Result<()> {
    cluster
        .eventually(&format!("an event says {text:?}"), async || {
            let messages =
                Vec::from_iter(cluster.list::<Event>("default").await?.into_iter().filter_map(|it| it.message));
            ensure!(messages.iter().any(|message| message.contains(text)), "{messages:#?}");
            Ok(())
        })
        .await
}

async fn expect_condition(cluster: &Cluster, expected: &str) -> Result<()> {
    cluster
        .eventually(&format!("the claim says {expected:?}"), async || {
            let claim = cluster.api::<PersistentVolumeClaim>("default").get("data-db-0").await?;
            let condition = claim.status.and_then(|status| status.conditions?.pop()).context("no condition")?;
            let found = [condition.reason, condition.message].map(Option::unwrap_or_default).join(": ");
            ensure!(found.starts_with(expected), "{found}");
            Ok(())
        })
        .await
}

async fn expect_pod_on(cluster: &Cluster, node: &str) -> Result<()> {
    cluster
        .eventually(&format!("the pod and the volume are on {node}"), async || {
            let pod = cluster.api::<Pod>("default").get("db-0").await?;
            ensure!(pod.spec.and_then(|spec| spec.node_name).as_deref() == Some(node));
            ensure!(volume(cluster).await?.labels()[VOLUME_NODE_LABEL] == node);
            Ok(())
        })
        .await
}

async fn volume(cluster: &Cluster) -> Result<PersistentVolume> {
    Api::all(cluster.client()).list(&Default::default()).await?.items.pop().context("no volume")
}

async fn change_record(cluster: &Cluster, change: impl FnOnce(&mut Replication)) -> Result<()> {
    let volume = volume(cluster).await?;
    let mut record = Replication::of(&volume).unwrap_or_default();
    change(&mut record);
    let annotations = json!({ANNOTATION: record.next(), LOCAL_PATH_STATE_ANNOTATION: "created"});
    let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));
    Api::<PersistentVolume>::all(cluster.client()).patch(&volume.name_any(), &Default::default(), &patch).await?;
    Ok(())
}

fn connect(record: &mut Replication) {
    record.holder = None;
    for replica in record.replicas.iter_mut().flatten() {
        let endpoint = Endpoint { address: std::net::SocketAddrV4::new(0.into(), 1), certificate: String::new() };
        (replica.endpoint, replica.current) = (Some(endpoint), true);
    }
}

#[tokio::test(start_paused = true)]
async fn the_pod_follows_the_current_copy_and_a_lost_copy_is_rebuilt() -> Result<()> {
    let cluster = Cluster::in_process(3).await?;
    cluster.finalize_upgrade().await?;
    let room = json!({"available": 1_u64 << 40}).to_string();
    for node in NODES {
        let annotations = json!({"corten.dev/local-volume": room, SUPPORT_ANNOTATION: "install drbd-utils"});
        patch_node(&cluster, node, json!({"metadata": {"annotations": annotations}})).await?;
    }
    let claim = json!({"metadata": {"name": "data"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "storageClassName": "replicated", "resources": {"requests": {"storage": "1Gi"}}}});
    let (labels, containers) = (json!({"app": "db"}), json!([{"name": "c", "image": "web:1"}]));
    let set = json!({"metadata": {"name": "db"}, "spec": {"selector": {"matchLabels": labels}, "volumeClaimTemplates": [claim],
        "template": {"metadata": {"labels": labels}, "spec": {"containers": containers}}}});
    cluster.create::<StatefulSet>("default", set).await?;

    let supported = json!({"metadata": {"annotations": {SUPPORT_ANNOTATION: "available"}}});
    expect_event(&cluster, "cannot create the volume (install drbd-utils)").await?;
    patch_node(&cluster, "node-1", supported.clone()).await?;
    expect_event(&cluster, "a replicated volume needs 3 servers").await?;
    for node in NODES {
        patch_node(&cluster, node, json!({"metadata": {"labels": {SERVER_LABEL: ""}}})).await?;
    }
    expect_event(&cluster, "no node can take the second copy: on node-2, install drbd-utils").await?;
    patch_node(&cluster, "node-2", supported.clone()).await?;
    cluster.eventually("the volume exists", async || volume(&cluster).await).await?;

    change_record(&cluster, |record| {
        record.replicas[0] = Some(Replica::new("node-1", 1));
        record.accept(0);
    })
    .await?;
    expect_condition(&cluster, "Degraded: only the copy on node-1 is current; that on node-2 is absent").await?;
    change_record(&cluster, connect).await?;
    expect_condition(&cluster, "Replicated").await?;
    expect_pod_on(&cluster, "node-1").await?;

    patch_node(&cluster, "node-1", json!({"spec": {"unschedulable": true}})).await?;
    cluster.api::<Pod>("default").delete("db-0", &Default::default()).await?;
    expect_pod_on(&cluster, "node-2").await?;
    patch_node(&cluster, "node-1", json!({"spec": {"unschedulable": null}})).await?;
    patch_node(&cluster, "node-3", supported).await?;

    cluster.kill_node("node-2");
    change_record(&cluster, |record| record.accept(0)).await?;
    expect_pod_on(&cluster, "node-1").await?;
    cluster.advance(Duration::from_mins(9)).await;
    expect_condition(&cluster, "Degraded: only the copy on node-1 is current; that on node-2 is absent").await?;
    cluster.advance(Duration::from_mins(1)).await;
    expect_condition(&cluster, "Degraded: only the copy on node-1 is current; that on node-3 is absent").await?;
    ensure!(volume(&cluster).await?.labels().keys().filter(|key| key.starts_with("replica.")).count() == 3);

    cluster.kill_node("node-1");
    cluster.advance(Duration::from_mins(20)).await;
    expect_condition(&cluster, "Unavailable: waiting for node-1").await?;
    ensure!(Replication::of(&volume(&cluster).await?).context("no record")?.position("node-1") == Some(0));
    Ok(())
}
