//! LoadBalancer Services.

use std::time::Duration;

use anyhow::{Result, ensure};
use corten_api::api::core::v1::{Node, Service};
use corten_testkit::Cluster;
use kube::ResourceExt;
use kube::api::DeleteParams;
use serde_json::{Value, json};

use super::jobs::reasons;

fn service(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]}})
}

/// Waits until a service has these addresses.
async fn wait_for_ingress(cluster: &Cluster, name: &str, expected: &[&str]) -> Result<Service> {
    let check = async || {
        let service = cluster.api::<Service>("default").get(name).await?;
        let balancer = service.status.iter().filter_map(|status| status.load_balancer.as_ref());
        let ingress = balancer.flat_map(|balancer| balancer.ingress.iter().flatten());
        let actual: Vec<&str> = ingress.filter_map(|ingress| ingress.ip.as_deref()).collect();
        ensure!(actual == expected, "{actual:?}");
        Ok(service)
    };
    cluster.eventually(&format!("{name} is at {expected:?}"), check).await
}

#[tokio::test(start_paused = true)]
async fn a_service_gets_the_addresses_of_nodes_and_loses_them() -> Result<()> {
    let cluster = Cluster::in_process(2).await?;
    let nodes = ["172.30.0.1", "172.30.0.2"];
    cluster.create::<Service>("default", service("first")).await?;
    let first = wait_for_ingress(&cluster, "first", &nodes).await?;
    ensure!(first.finalizers() == ["service.kubernetes.io/load-balancer-cleanup"], "{:?}", first.finalizers());

    // The port conflict is reported once, and nothing is written until the port is free.
    cluster.create::<Service>("default", service("second")).await?;
    cluster
        .eventually("the port conflict is reported", async || {
            let events = reasons(&cluster, "second").await?;
            ensure!(events == ["EnsuringLoadBalancer", "SyncLoadBalancerFailed"], "{events:?}");
            Ok(())
        })
        .await?;
    let before = wait_for_ingress(&cluster, "second", &[]).await?;
    cluster.advance(Duration::from_secs(600)).await;
    ensure!(wait_for_ingress(&cluster, "second", &[]).await?.resource_version() == before.resource_version());

    cluster.patch::<Service>("default", "first", json!({"spec": {"type": "ClusterIP"}})).await?;
    wait_for_ingress(&cluster, "second", &nodes).await?;
    cluster
        .eventually("the first loses its finalizer", async || {
            let first = cluster.api::<Service>("default").get("first").await?;
            ensure!(first.finalizers().is_empty(), "{:?}", first.finalizers());
            let events = reasons(&cluster, "first").await?;
            let expected =
                ["EnsuringLoadBalancer", "EnsuredLoadBalancer", "DeletingLoadBalancer", "DeletedLoadBalancer"];
            ensure!(expected.iter().all(|reason| events.iter().any(|event| event == reason)), "{events:?}");
            Ok(())
        })
        .await?;
    wait_for_ingress(&cluster, "first", &[]).await?;

    cluster.kill_node("node-1");
    wait_for_ingress(&cluster, "second", &nodes[1..]).await?;
    cluster.add_node(3).await?;
    wait_for_ingress(&cluster, "second", &[nodes[1], "172.30.0.3"]).await?;
    cluster.kill_node("node-3");
    kube::Api::<Node>::all(cluster.client()).delete("node-3", &DeleteParams::default()).await?;
    wait_for_ingress(&cluster, "second", &nodes[1..]).await?;
    cluster.api::<Service>("default").delete("second", &DeleteParams::default()).await?;
    cluster
        .eventually("the second is gone", async || {
            ensure!(cluster.api::<Service>("default").get_opt("second").await?.is_none());
            Ok(())
        })
        .await
}
