//! Early replacement of the stateless pods of a node that is down.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use corten_api::api::apps::v1::{Deployment, StatefulSet};
use corten_api::api::core::v1::{Event, Node, Pod};
use corten_testkit::Cluster;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::helpers::{deployment, is_ready};

/// Returns a Deployment that asks for early replacement, with changes to its spec.
fn fast(name: &str, replicas: u32, changes: &Value) -> Value {
    let mut object = deployment(name, replicas, "web:1");
    object["spec"]["template"]["metadata"]["annotations"] = json!({"corten.dev/replace-after": "10s"});
    corten_api::patch::merge_patch(&mut object["spec"], changes);
    object
}

fn pod_spec(spec: Value) -> Value {
    json!({"template": {"spec": spec}})
}

/// Returns the workloads that have a pod which is being deleted.
async fn evicted(cluster: &Cluster) -> Result<Vec<String>> {
    let pods = cluster.list::<Pod>("default").await?;
    let deleted = pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_some());
    Ok(Vec::from_iter(deleted.map(|pod| pod.labels()["app"].clone()).collect::<BTreeSet<_>>()))
}

async fn advance(cluster: &Cluster, seconds: u64) {
    cluster.advance(Duration::from_secs(seconds)).await;
}

#[tokio::test(start_paused = true)]
async fn only_pods_that_can_run_twice_are_replaced_early() -> Result<()> {
    let cluster = Cluster::in_process(1).await?;
    for (name, changes) in [
        ("stateless", pod_spec(json!({"volumes": [{"name": "v", "emptyDir": {}}]}))),
        ("plain", json!({"template": {"metadata": {"annotations": null}}})),
        ("recreate", json!({"strategy": {"type": "Recreate"}})),
        ("host-path", pod_spec(json!({"volumes": [{"name": "v", "hostPath": {"path": "/tmp"}}]}))),
        ("bound", pod_spec(json!({"nodeName": "node-1"}))),
        ("selected", pod_spec(json!({"nodeSelector": {"kubernetes.io/hostname": "node-1"}}))),
        ("tolerant", pod_spec(json!({"tolerations": [{"operator": "Exists"}]}))),
    ] {
        cluster.create::<Deployment>("default", fast(name, 1, &changes)).await?;
    }
    let mut stateful = fast("stateful", 1, &json!({}));
    stateful["kind"] = json!("StatefulSet");
    cluster.create::<StatefulSet>("default", stateful).await?;
    advance(&cluster, 5).await;
    cluster.add_node(2).await?;

    cluster.kill_node("node-1");
    cluster.set_silent_nodes(&["node-1"]);
    advance(&cluster, 9).await;
    assert_eq!(evicted(&cluster).await?, [""; 0]);
    advance(&cluster, 8).await;
    assert_eq!(evicted(&cluster).await?, ["stateless"]);
    let pods = cluster.list::<Pod>("default").await?;
    let moved: Vec<&Pod> = pods.iter().filter(|pod| json!(pod.spec)["nodeName"] == "node-2").collect();
    assert!(pods.len() == 9 && moved.len() == 1 && is_ready(moved[0]), "{pods:?}");
    let events = cluster.list::<Event>("default").await?;
    let refusals = events.into_iter().filter(|event| event.reason.as_deref() == Some("NotReplaced"));
    let reasons: BTreeSet<String> =
        refusals.filter_map(|it| Some(it.message?.split_once("because ")?.1.into())).collect();
    expect_test::expect![[r#"
        it does not belong to a Deployment or a ReplicaSet
        its Deployment has the strategy Recreate
        its replacement could be placed on the same node
        its volume v may hold state"#]]
    .assert_eq(&Vec::from_iter(reasons).join("\n"));

    // All others keep upstream's timing.
    advance(&cluster, 320).await;
    assert_eq!(evicted(&cluster).await?, ["stateless"]);
    advance(&cluster, 20).await;
    assert!(evicted(&cluster).await?.contains(&"plain".to_owned()));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn one_sign_of_life_keeps_the_pods_until_the_node_is_not_ready() -> Result<()> {
    let cluster = Cluster::in_process(2).await?;
    cluster.create::<Deployment>("default", fast("web", 2, &json!({}))).await?;
    cluster.set_silent_nodes(&["node-1"]);
    advance(&cluster, 600).await;
    assert_eq!(evicted(&cluster).await?, [""; 0], "the node still sends heartbeats");
    assert_eq!(json!(Api::<Node>::all(cluster.client()).get("node-1").await?.spec)["taints"], Value::Null);

    cluster.set_silent_nodes(&[]);
    cluster.kill_node("node-1");
    advance(&cluster, 39).await;
    assert_eq!(evicted(&cluster).await?, [""; 0], "the machine still responds");
    advance(&cluster, 13).await;
    assert_eq!(evicted(&cluster).await?, ["web"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn nothing_is_replaced_while_most_nodes_are_down() -> Result<()> {
    let cluster = Cluster::in_process(5).await?;
    cluster.create::<Deployment>("default", fast("web", 5, &json!({}))).await?;
    advance(&cluster, 5).await;
    let lost = ["node-1", "node-2", "node-3"];
    for name in lost {
        cluster.kill_node(name);
    }
    cluster.set_silent_nodes(&lost);
    advance(&cluster, 200).await;
    assert_eq!(evicted(&cluster).await?, [""; 0]);

    cluster.add_node(6).await?;
    let deleted = async || {
        let pods = cluster.list::<Pod>("default").await?;
        anyhow::Ok(pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_some()).count())
    };
    advance(&cluster, 5).await;
    assert_eq!(deleted().await?, 1, "one node at a time");
    advance(&cluster, 20).await;
    assert_eq!(deleted().await?, 3);
    Ok(())
}
