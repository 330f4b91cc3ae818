//! LoadBalancer Services.

use std::time::Duration;

use anyhow::{Result, ensure};
use corten_api::api::core::v1::{Node, Service};
use corten_testkit::Cluster;
use kube::ResourceExt;
use kube::api::{DeleteParams, Patch, PatchParams};
use serde_json::{Value, json};

use super::jobs::reasons;

pub(crate) fn service(name: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]}})
}

/// Waits until a service has these addresses.
pub(crate) async fn wait_for_ingress(cluster: &Cluster, name: &str, expected: &[&str]) -> Result<Service> {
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

/// Writes an address to the status, as the controller with this field manager would.
pub(crate) async fn assign(cluster: &Cluster, name: &str, manager: &str, ip: &str) -> Result<()> {
    let params = PatchParams { field_manager: Some(manager.to_owned()), ..PatchParams::default() };
    let patch = Patch::Merge(json!({"status": {"loadBalancer": {"ingress": [{"ip": ip}]}}}));
    cluster.api::<Service>("default").patch_status(name, &params, &patch).await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_private_load_balancer_is_not_opened() -> Result<()> {
    let mut cluster = Cluster::in_process(1).await?;
    let private = json!({"networking.gke.io/load-balancer-type": "Internal"});
    let expect = async |cluster: &Cluster, name: &str, addresses: &[&str], expected: &[&str]| {
        cluster.advance(Duration::from_secs(5)).await;
        let status = wait_for_ingress(cluster, name, addresses).await?.status.unwrap_or_default();
        let conditions = Vec::from_iter(status.conditions.into_iter().flatten().map(|condition| condition.reason));
        ensure!(conditions == expected, "{name}: {conditions:?}");
        Ok(())
    };
    // An earlier release has given the first Service an address.
    cluster.restart_controllers(&["service"]).await;
    for (name, port) in [("old", 80), ("new", 81), ("cloud", 82)] {
        let mut service = service(name);
        service["metadata"]["annotations"] = private.clone();
        service["spec"]["ports"][0]["port"] = json!(port);
        cluster.create::<Service>("default", service).await?;
    }
    assign(&cluster, "old", "kube-controller-manager", "172.30.0.1").await?;
    for _ in 0..2 {
        cluster.restart_controllers(&[]).await;
        expect(&cluster, "old", &["172.30.0.1"], &["UnsupportedAnnotation"]).await?;
        expect(&cluster, "new", &[], &["LoadBalancerRestricted"]).await?;
    }
    ensure!(reasons(&cluster, "old").await?.contains(&"RestrictionNotEnforced".to_owned()));
    ensure!(reasons(&cluster, "new").await?.contains(&"LoadBalancerRestricted".to_owned()));

    assign(&cluster, "cloud", "cloud-controller-manager", "192.0.2.7").await?;
    expect(&cluster, "cloud", &["192.0.2.7"], &[]).await?;

    let ranges = |ranges: Value| json!({"spec": {"loadBalancerSourceRanges": ranges}});
    for name in ["old", "new"] {
        cluster.patch::<Service>("default", name, ranges(json!(["10.0.0.0/8"]))).await?;
        expect(&cluster, name, &["172.30.0.1"], &[]).await?;
        cluster.patch::<Service>("default", name, ranges(Value::Null)).await?;
        expect(&cluster, name, &[], &["LoadBalancerRestricted"]).await?;
    }
    Ok(())
}
