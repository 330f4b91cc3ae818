//! Namespaces.

use anyhow::{Result, bail, ensure};
use corten_api::api::apps::v1::Deployment;
use corten_api::api::core::v1::{ConfigMap, Namespace, Pod, ServiceAccount};
use corten_testkit::Cluster;
use kube::Api;
use serde_json::json;

use super::helpers::{complete, deployment};

#[tokio::test(start_paused = true)]
async fn namespace_gets_default_objects_and_is_deleted_with_its_contents() -> Result<()> {
    let cluster = Cluster::in_process(1).await?;
    let namespaces: Api<Namespace> = Api::all(cluster.client());
    let object = serde_json::from_value(json!({"metadata": {"name": "demo"}}))?;
    namespaces.create(&Default::default(), &object).await?;
    cluster
        .eventually("the default service account and the CA", async || {
            cluster.api::<ServiceAccount>("demo").get("default").await?;
            cluster.api::<ConfigMap>("demo").get("kube-root-ca.crt").await?;
            Ok(())
        })
        .await?;
    cluster.create::<Deployment>("demo", deployment("web", 2, "web:1")).await?;
    cluster.create::<ConfigMap>("demo", json!({"metadata": {"name": "settings"}})).await?;
    complete(&cluster, "demo", "web").await?;

    namespaces.delete("demo", &Default::default()).await?;
    let refused = cluster.create::<ConfigMap>("demo", json!({"metadata": {"name": "late"}})).await;
    let refused = refused.map(drop).map_err(|error| format!("{error:#}")).expect_err("it is terminating");
    assert!(refused.contains("because it is being terminated"), "{refused}");
    cluster
        .eventually("the namespace is gone", async || match namespaces.get_opt("demo").await? {
            None => Ok(()),
            Some(namespace) => bail!("{:?}", namespace.status),
        })
        .await?;
    ensure!(cluster.list::<Pod>("demo").await?.is_empty());
    ensure!(cluster.list::<ConfigMap>("demo").await?.is_empty());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn objects_of_a_manifest_can_be_deleted_after_their_namespace() -> Result<()> {
    let cluster = Cluster::in_process(0).await?;
    let namespaces: Api<Namespace> = Api::all(cluster.client());
    let object = serde_json::from_value(json!({"metadata": {"name": "demo"}}))?;
    namespaces.create(&Default::default(), &object).await?;
    cluster.create::<ConfigMap>("demo", json!({"metadata": {"name": "settings"}})).await?;

    namespaces.delete("demo", &Default::default()).await?;
    cluster.advance(std::time::Duration::from_secs(3)).await;
    cluster.api::<ConfigMap>("demo").delete("settings", &Default::default()).await?;
    cluster.advance(std::time::Duration::from_secs(3)).await;
    ensure!(namespaces.get_opt("demo").await?.is_none());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn pods_are_deleted_before_other_namespace_contents() -> Result<()> {
    let cluster = Cluster::in_process(0).await?;
    let namespaces: Api<Namespace> = Api::all(cluster.client());
    let object = serde_json::from_value(json!({"metadata": {"name": "demo"}}))?;
    namespaces.create(&Default::default(), &object).await?;
    let pod = json!({"metadata": {"name": "p", "finalizers": ["example.com/wait"]}, "spec": {
        "containers": [{"name": "c", "image": "web:1"}],
    }});
    cluster.eventually("the pod is admitted", async || cluster.create::<Pod>("demo", pod.clone()).await).await?;
    cluster.create::<ConfigMap>("demo", json!({"metadata": {"name": "settings"}})).await?;

    namespaces.delete("demo", &Default::default()).await?;
    cluster
        .eventually("the namespace reports remaining finalizers", async || {
            let conditions =
                namespaces.get("demo").await?.status.and_then(|status| status.conditions).unwrap_or_default();
            let held = conditions.iter().find(|condition| condition.type_ == "NamespaceFinalizersRemaining");
            ensure!(held.is_some_and(|condition| condition.status == "True"), "{conditions:?}");
            Ok(())
        })
        .await?;
    cluster.advance(std::time::Duration::from_secs(30)).await;
    ensure!(cluster.api::<Pod>("demo").get("p").await?.metadata.deletion_timestamp.is_some());
    cluster.api::<ConfigMap>("demo").get("settings").await?;

    cluster.patch::<Pod>("demo", "p", json!({"metadata": {"finalizers": null}})).await?;
    cluster
        .eventually("the namespace is gone", async || match namespaces.get_opt("demo").await? {
            None => Ok(()),
            Some(namespace) => bail!("{:?}", namespace.status),
        })
        .await
}
