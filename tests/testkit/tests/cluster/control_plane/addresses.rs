//! Allocation of Service IPs, with IPAddress and ServiceCIDR objects, and of pod CIDRs.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_api::api::core::v1::{Node, Service};
use corten_api::api::networking::v1::{IPAddress, ServiceCIDR};
use corten_apiserver::Identity;
use corten_base::{Clock, Random, Timestamp};
use corten_testkit::{Cluster, ControlPlane};
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

fn service(name: &str, ip: Option<&str>) -> Value {
    json!({"metadata": {"name": name}, "spec": {"clusterIP": ip, "ports": [{"port": 80}]}})
}

/// Lists the IPAddresses, each with its Service.
async fn addresses(cluster: &Cluster) -> Result<Vec<String>> {
    let all = Api::<IPAddress>::all(cluster.client()).list(&Default::default()).await?;
    let shown = |address: IPAddress| {
        let parent = &address.spec.parent_ref;
        format!("{} {}/{}", address.name_any(), parent.namespace.as_deref().unwrap_or_default(), parent.name)
    };
    Ok(all.items.into_iter().map(shown).collect())
}

#[tokio::test(start_paused = true)]
async fn ip_address_follows_its_service_and_is_repaired() -> Result<()> {
    let cluster = Cluster::in_process(0).await?;
    let built_in = ["10.43.0.1 default/kubernetes", "10.43.0.10 kube-system/kube-dns"];
    ensure!(addresses(&cluster).await? == built_in, "{:?}", addresses(&cluster).await?);
    cluster.create::<Service>("default", service("web", Some("10.43.0.7"))).await?;
    let with_web = [built_in[0], built_in[1], "10.43.0.7 default/web"];
    ensure!(addresses(&cluster).await? == with_web, "{:?}", addresses(&cluster).await?);
    let taken = cluster.create::<Service>("default", service("other", Some("10.43.0.7"))).await;
    ensure!(taken.is_err_and(|error| format!("{error:#}").contains("provided IP is already allocated")));

    let api = Api::<IPAddress>::all(cluster.client());
    api.delete("10.43.0.7", &DeleteParams::default()).await?;
    let orphan = json!({
        "metadata": {"name": "10.43.0.8", "labels": {"ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io"}},
        "spec": {"parentRef": {"resource": "services", "namespace": "default", "name": "web"}},
    });
    api.create(&PostParams::default(), &serde_json::from_value(orphan)?).await?;
    let foreign = json!({"metadata": {"name": "255.255.255.255"}, "spec": {"parentRef": {"group": "g", "resource": "r", "name": "n"}}});
    api.create(&PostParams::default(), &serde_json::from_value(foreign)?).await?;
    let restored = async || {
        let all = addresses(&cluster).await?;
        ensure!(all == [&with_web[..], &["255.255.255.255 /n"]].concat(), "{all:?}");
        Ok(())
    };
    cluster.eventually("the address is restored, the orphan deleted and the foreign one kept", restored).await?;

    cluster.api::<Service>("default").delete("web", &DeleteParams::default()).await?;
    ensure!(addresses(&cluster).await?.len() == 3, "{:?}", addresses(&cluster).await?);
    // A repair pass with a stale cache must not recreate it.
    cluster.advance(Duration::from_secs(60)).await;
    ensure!(addresses(&cluster).await?.len() == 3, "{:?}", addresses(&cluster).await?);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn additional_service_cidr_allocates_and_is_protected_while_in_use() -> Result<()> {
    let cluster = Cluster::in_process(0).await?;
    let cidrs = Api::<ServiceCIDR>::all(cluster.client());
    let far = cluster.create::<Service>("default", service("far", Some("203.0.113.10"))).await;
    ensure!(far.is_err_and(|error| format!("{error:#}").contains("is not in the valid range")));
    let range = json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["203.0.113.0/24"]}});
    cidrs.create(&PostParams::default(), &serde_json::from_value(range)?).await?;
    let ready = async |expected: &str| {
        let check = async || {
            let cidr = cidrs.get("more").await?;
            let conditions = cidr.status.and_then(|status| status.conditions).context("no conditions")?;
            ensure!(conditions.len() == 1 && conditions[0].status == expected, "{conditions:?}");
            Ok(())
        };
        cluster.eventually("the Ready condition is updated", check).await
    };
    ready("True").await?;
    cluster.create::<Service>("default", service("far", Some("203.0.113.10"))).await?;
    cidrs.delete("more", &DeleteParams::default()).await?;
    ready("False").await?;
    let next = cluster.create::<Service>("default", service("next", Some("203.0.113.11"))).await;
    ensure!(next.is_err(), "a terminating range must not allocate");
    cluster.api::<Service>("default").delete("far", &DeleteParams::default()).await?;
    let gone = async || {
        ensure!(cidrs.get_opt("more").await?.is_none(), "it is there");
        Ok(())
    };
    cluster.eventually("the range is deleted", gone).await
}

#[tokio::test(start_paused = true)]
async fn a_server_starts_while_its_range_is_being_deleted() -> Result<()> {
    let clock = Clock::virtual_from("2026-01-01T00:00:00Z".parse::<Timestamp>()?);
    let plane = ControlPlane::start(clock, Random::seeded(1)).await?;
    let ranges = Api::<ServiceCIDR>::all(plane.client(Identity::admin()));
    let held = json!({"metadata": {"finalizers": ["networking.k8s.io/service-cidr-finalizer"]}});
    ranges.patch("kubernetes", &PatchParams::default(), &Patch::Merge(held)).await?;
    ranges.delete("kubernetes", &DeleteParams::default()).await?;
    ensure!(ranges.get("kubernetes").await?.metadata.deletion_timestamp.is_some(), "the finalizer blocks deletion");
    plane.restart_server().await
}

#[tokio::test(start_paused = true)]
async fn a_freed_pod_cidr_goes_to_a_waiting_node() -> Result<()> {
    let cluster = Cluster::in_process(0).await?;
    let nodes = Api::<Node>::all(cluster.client());
    for (name, range) in [("everything", Some("10.42.0.0/16")), ("waiting", None)] {
        let node = json!({"metadata": {"name": name}, "spec": {"podCIDR": range}});
        nodes.create(&PostParams::default(), &serde_json::from_value(node)?).await?;
    }
    let range_soon = async || {
        cluster.advance(Duration::from_secs(1)).await;
        anyhow::Ok(nodes.get("waiting").await?.spec.and_then(|spec| spec.pod_cidr))
    };
    assert_eq!(range_soon().await?, None);
    nodes.delete("everything", &DeleteParams::default()).await?;
    assert_eq!(range_soon().await?.as_deref(), Some("10.42.0.0/24"));
    Ok(())
}
