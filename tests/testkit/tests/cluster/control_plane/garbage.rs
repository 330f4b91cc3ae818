//! Garbage collection through owner references.

use anyhow::{Result, bail, ensure};
use corten_api::api::apps::v1::{Deployment, ReplicaSet};
use corten_api::api::core::v1::{ConfigMap, Event, Pod, Secret, ServiceAccount};
use corten_testkit::Cluster;
use kube::api::{DeleteParams, PropagationPolicy};
use serde_json::{Value, json};

use super::helpers::{complete, deployment};

async fn counts(cluster: &Cluster) -> Result<(usize, usize, usize)> {
    let deployments = cluster.list::<Deployment>("default").await?.len();
    let sets = cluster.list::<ReplicaSet>("default").await?.len();
    Ok((deployments, sets, cluster.list::<Pod>("default").await?.len()))
}

async fn deleted(policy: PropagationPolicy, expected: (usize, usize, usize)) -> Result<()> {
    let cluster = Cluster::in_process(1).await?;
    cluster.create::<Deployment>("default", deployment("web", 2, "web:1")).await?;
    complete(&cluster, "default", "web").await?;
    let parameters = DeleteParams { propagation_policy: Some(policy), ..DeleteParams::default() };
    cluster.api::<Deployment>("default").delete("web", &parameters).await?;
    cluster
        .eventually("the rest is gone", async || match counts(&cluster).await? {
            now if now == expected => Ok(()),
            now => bail!("{now:?}"),
        })
        .await?;
    cluster.advance(std::time::Duration::from_secs(60)).await;
    ensure!(counts(&cluster).await? == expected);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn background_deletion_removes_dependents() -> Result<()> {
    deleted(PropagationPolicy::Background, (0, 0, 0)).await
}

#[tokio::test(start_paused = true)]
async fn foreground_deletion_removes_dependents() -> Result<()> {
    deleted(PropagationPolicy::Foreground, (0, 0, 0)).await
}

#[tokio::test(start_paused = true)]
async fn orphan_deletion_keeps_dependents() -> Result<()> {
    deleted(PropagationPolicy::Orphan, (0, 1, 2)).await
}

fn owned(name: &str, owner: Option<&ConfigMap>) -> Value {
    let owners: Vec<Value> = owner.into_iter().map(reference).collect();
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "ownerReferences": owners}})
}

fn reference(owner: &ConfigMap) -> Value {
    json!({
        "apiVersion": "v1", "kind": "ConfigMap", "name": owner.metadata.name, "uid": owner.metadata.uid,
        "controller": true, "blockOwnerDeletion": true,
    })
}

async fn wait_until_collected(cluster: &Cluster) -> Result<()> {
    let check = async || {
        let maps = cluster.list::<ConfigMap>("default").await?;
        let left: Vec<_> = maps.iter().filter_map(|map| map.metadata.name.clone()).collect();
        ensure!(left == ["kube-root-ca.crt"], "{} left, such as {:?}", left.len(), left.first());
        Ok(())
    };
    cluster.eventually("all are gone", check).await
}

#[tokio::test(start_paused = true)]
async fn ownership_cycle_is_collected() -> Result<()> {
    let cluster = Cluster::in_process(0).await?;
    let first: ConfigMap = cluster.create("default", owned("a", None)).await?;
    let second: ConfigMap = cluster.create("default", owned("b", Some(&first))).await?;
    let third: ConfigMap = cluster.create("default", owned("c", Some(&second))).await?;
    let circle = json!({"metadata": {"ownerReferences": [reference(&third)]}});
    cluster.patch::<ConfigMap>("default", "a", circle).await?;
    cluster.advance(std::time::Duration::from_secs(5)).await;
    cluster.api::<ConfigMap>("default").delete("a", &DeleteParams::foreground()).await?;
    wait_until_collected(&cluster).await
}

#[tokio::test(start_paused = true)]
async fn many_dependents_are_collected_with_their_owner() -> Result<()> {
    let cluster = Cluster::in_process(0).await?;
    let owner: ConfigMap = cluster.create("default", owned("owner", None)).await?;
    for number in 0..300 {
        cluster.create::<ConfigMap>("default", owned(&format!("dependent-{number}"), Some(&owner))).await?;
    }
    cluster.api::<ConfigMap>("default").delete("owner", &DeleteParams::background()).await?;
    wait_until_collected(&cluster).await
}

#[tokio::test(start_paused = true)]
async fn cross_namespace_owner_is_treated_as_absent() -> Result<()> {
    let cluster = Cluster::in_process(0).await?;
    let owner: ConfigMap = cluster.create("kube-system", owned("owner", None)).await?;
    cluster.create::<ConfigMap>("default", owned("foreign", Some(&owner))).await?;
    wait_until_collected(&cluster).await?;
    let check = async || {
        let events = cluster.list::<Event>("default").await?;
        let mut reasons = events.iter().filter_map(|event| event.reason.as_deref());
        ensure!(reasons.any(|reason| reason == "OwnerRefInvalidNamespace"), "no OwnerRefInvalidNamespace event");
        Ok(())
    };
    cluster.eventually("an event is recorded", check).await
}

#[tokio::test(start_paused = true)]
async fn many_orphans_survive_their_owner() -> Result<()> {
    let cluster = Cluster::in_process(0).await?;
    let owner: Secret = cluster.create("default", json!({"metadata": {"name": "owner"}})).await?;
    let reference = json!({"apiVersion": "v1", "kind": "Secret", "name": "owner", "uid": owner.metadata.uid});
    for number in 0..200 {
        let meta = json!({"name": format!("orphan-{number}"), "ownerReferences": [reference]});
        cluster.create::<ConfigMap>("default", json!({"metadata": meta})).await?;
    }
    let policy = Some(PropagationPolicy::Orphan);
    let parameters = DeleteParams { propagation_policy: policy, ..DeleteParams::default() };
    cluster.api::<Secret>("default").delete("owner", &parameters).await?;
    let check = async || {
        ensure!(cluster.api::<Secret>("default").get_opt("owner").await?.is_none(), "the owner is still there");
        Ok(())
    };
    cluster.eventually("the owner is gone", check).await?;
    cluster.advance(std::time::Duration::from_secs(10)).await;
    let left = cluster.list::<ConfigMap>("default").await?.len();
    ensure!(left == 201, "{left} of 200 orphans and the root CA ConfigMap are left");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn foreground_deletion_releases_dependents_with_another_owner() -> Result<()> {
    let cluster = Cluster::in_process(0).await?;
    let going: ConfigMap = cluster.create("default", owned("going", None)).await?;
    let staying: ConfigMap = cluster.create("default", owned("staying", None)).await?;
    let mut other_owner = reference(&staying);
    other_owner["controller"] = false.into();
    let meta = json!({"name": "shared", "ownerReferences": [reference(&going), other_owner]});
    cluster.create::<ConfigMap>("default", json!({"metadata": meta})).await?;
    cluster.advance(std::time::Duration::from_secs(2)).await;
    cluster.api::<ConfigMap>("default").delete("going", &DeleteParams::foreground()).await?;
    let check = async || {
        ensure!(cluster.api::<ConfigMap>("default").get_opt("going").await?.is_none(), "it still waits");
        Ok(())
    };
    cluster.eventually("the deleted owner is gone", check).await?;
    let shared = cluster.api::<ConfigMap>("default").get("shared").await?;
    let owners = shared.metadata.owner_references.unwrap_or_default();
    ensure!(owners.iter().map(|owner| owner.name.as_str()).eq(["staying"]), "{owners:?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn invalid_owner_reference_does_not_affect_valid_ones() -> Result<()> {
    let cluster = Cluster::in_process(0).await?;
    let owner: ConfigMap = cluster.create("default", owned("owner", None)).await?;
    cluster.create::<ConfigMap>("kube-system", owned("foreign", Some(&owner))).await?;
    let check = async || {
        ensure!(cluster.api::<ConfigMap>("kube-system").get_opt("foreign").await?.is_none(), "it is still there");
        Ok(())
    };
    cluster.eventually("the cross-namespace dependent is gone", check).await?;
    cluster.create::<ConfigMap>("default", owned("dependent", Some(&owner))).await?;
    cluster.advance(std::time::Duration::from_secs(5)).await;
    ensure!(cluster.api::<ConfigMap>("default").get_opt("dependent").await?.is_some(), "its owner is there");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_account_loses_its_reference_to_a_deleted_token() -> Result<()> {
    let cluster = Cluster::in_process(0).await?;
    let account = json!({"metadata": {"name": "ci"}, "secrets": [{"name": "token"}, {"name": "other"}]});
    cluster.create::<ServiceAccount>("default", account).await?;
    let metadata = json!({"name": "token", "annotations": {"kubernetes.io/service-account.name": "ci"}});
    cluster
        .create::<Secret>("default", json!({"metadata": metadata, "type": "kubernetes.io/service-account-token"}))
        .await?;
    cluster.api::<Secret>("default").delete("token", &Default::default()).await?;
    cluster
        .eventually("the reference is gone", async || {
            let secrets = json!(cluster.api::<ServiceAccount>("default").get("ci").await?.secrets);
            ensure!(secrets == json!([{"name": "other"}]), "{secrets}");
            Ok(())
        })
        .await
}
