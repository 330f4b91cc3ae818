//! Endpoints and EndpointSlices.

use anyhow::{Result, ensure};
use corten_api::api::core::v1::{Endpoints, Node, Pod, Service};
use corten_api::api::discovery::v1::EndpointSlice;
use corten_testkit::Cluster;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use serde_json::json;

async fn addresses(cluster: &Cluster) -> Result<Vec<String>> {
    let slices = cluster.list::<EndpointSlice>("default").await?;
    let matching =
        slices.iter().filter(|slice| slice.labels().get("kubernetes.io/service-name").is_some_and(|to| to == "db"));
    Ok(matching
        .flat_map(|slice| slice.endpoints.iter().flatten())
        .flat_map(|matching| matching.addresses.clone())
        .collect())
}

#[tokio::test(start_paused = true)]
async fn endpoints_written_by_hand_are_copied_into_slices() -> Result<()> {
    let cluster = Cluster::in_process(0).await?;
    let service = json!({"metadata": {"name": "db"}, "spec": {"ports": [{"port": 5432}]}});
    cluster.create::<Service>("default", service).await?;
    let subsets = |ip: &str| json!([{"addresses": [{"ip": ip}], "ports": [{"port": 5432}]}]);
    let endpoints = json!({"metadata": {"name": "db"}, "subsets": subsets("10.9.8.7")});
    cluster.create::<Endpoints>("default", endpoints).await?;
    let shows = async |expected: &[&str]| {
        let check = async || {
            let shown = addresses(&cluster).await?;
            ensure!(shown == expected, "{shown:?}");
            Ok(())
        };
        cluster.eventually("the slices follow", check).await
    };
    shows(&["10.9.8.7"]).await?;
    cluster.patch::<Endpoints>("default", "db", json!({"subsets": subsets("10.9.8.6")})).await?;
    shows(&["10.9.8.6"]).await?;
    cluster.api::<Endpoints>("default").delete("db", &DeleteParams::default()).await?;
    shows(&[]).await
}

#[tokio::test(start_paused = true)]
async fn endpoints_learn_their_zone_from_a_node_that_comes_late() -> Result<()> {
    let cluster = Cluster::in_process(1).await?;
    let spec = json!({"selector": {"app": "db"}, "ports": [{"port": 5432}]});
    cluster.create::<Service>("default", json!({"metadata": {"name": "db"}, "spec": spec})).await?;
    let spec = json!({"nodeName": "late", "containers": [{"name": "c", "image": "db:1"}]});
    let pod = json!({"metadata": {"name": "db", "labels": {"app": "db"}}, "spec": spec});
    cluster.create::<Pod>("default", pod).await?;
    let address = json!({"phase": "Running", "podIP": "10.42.7.7", "podIPs": [{"ip": "10.42.7.7"}]});
    let patch = Patch::Merge(json!({"status": address}));
    cluster.api::<Pod>("default").patch_status("db", &PatchParams::default(), &patch).await?;
    let zones = async |expected: &[Option<&str>]| {
        let check = async || {
            let slices = cluster.list::<EndpointSlice>("default").await?;
            let endpoints = slices.iter().flat_map(|slice| slice.endpoints.iter().flatten());
            let endpoint = endpoints.filter(|endpoint| endpoint.node_name.as_deref() == Some("late"));
            let shown: Vec<Option<&str>> = endpoint.map(|endpoint| endpoint.zone.as_deref()).collect();
            ensure!(shown == expected, "{shown:?}");
            Ok(())
        };
        cluster.eventually("the zones are known", check).await
    };
    zones(&[None]).await?;
    let node = json!({"metadata": {"name": "late", "labels": {"topology.kubernetes.io/zone": "z"}}});
    Api::<Node>::all(cluster.client()).create(&PostParams::default(), &serde_json::from_value(node)?).await?;
    zones(&[Some("z")]).await
}

#[tokio::test(start_paused = true)]
async fn topology_aware_hints_follow_the_nodes() -> Result<()> {
    let cluster = Cluster::in_process(3).await?;
    let nodes = Api::<Node>::all(cluster.client());
    for number in 1..=3 {
        let (node, zone) = (format!("node-{number}"), json!({"topology.kubernetes.io/zone": number.to_string()}));
        nodes.patch(&node, &PatchParams::default(), &Patch::Merge(json!({"metadata": {"labels": zone}}))).await?;
        let spec = json!({"nodeName": node, "containers": [{"name": "c", "image": "db:1"}]});
        cluster
            .create::<Pod>("default", json!({"metadata": {"name": node, "labels": {"app": "db"}}, "spec": spec}))
            .await?;
    }
    let service = json!({"metadata": {"name": "db", "annotations": {"service.kubernetes.io/topology-mode": "Auto"}},
        "spec": {"selector": {"app": "db"}, "ports": [{"port": 5432}], "trafficDistribution": "PreferSameNode"}});
    cluster.create::<Service>("default", service).await?;
    let expect = async |has_hints: bool, reason: &str| {
        cluster.advance(std::time::Duration::from_secs(5)).await;
        let slices = cluster
            .api::<EndpointSlice>("default")
            .list(&ListParams::default().labels("kubernetes.io/service-name=db"))
            .await?;
        let endpoints = Vec::from_iter(slices.into_iter().flat_map(|slice| slice.endpoints).flatten());
        let expected = |zone| json!(has_hints.then(|| json!({"forZones": [{"name": zone}]})));
        ensure!(
            endpoints.len() == 3 && endpoints.iter().all(|it| json!(it.hints) == expected(it.zone.clone())),
            "{endpoints:?}"
        );
        ensure!(super::jobs::reasons(&cluster, "db").await?.iter().any(|it| it == reason), "no event {reason}");
        Ok(())
    };
    expect(true, "TopologyAwareHintsEnabled").await?;
    cluster.add_node(4).await?;
    expect(false, "TopologyAwareHintsDisabled").await?;
    cluster.kill_node("node-4");
    nodes.delete("node-4", &DeleteParams::default()).await?;
    expect(true, "TopologyAwareHintsEnabled").await
}

#[tokio::test(start_paused = true)]
async fn endpoints_written_by_hand_are_deleted_with_their_service() -> Result<()> {
    let cluster = Cluster::in_process(0).await?;
    cluster.create::<Service>("default", json!({"metadata": {"name": "db"}, "spec": {"clusterIP": "None"}})).await?;
    for name in ["db", "lock"] {
        cluster.create::<Endpoints>("default", json!({"metadata": {"name": name}})).await?;
    }
    let names = async || {
        cluster.advance(std::time::Duration::from_secs(1)).await;
        anyhow::Ok(Vec::from_iter(cluster.list::<Endpoints>("default").await?.iter().map(ResourceExt::name_any)))
    };
    ensure!(names().await? == ["db", "kubernetes", "lock"]);
    cluster.api::<Service>("default").delete("db", &DeleteParams::default()).await?;
    ensure!(names().await? == ["kubernetes", "lock"]);
    cluster.create::<Endpoints>("default", json!({"metadata": {"name": "db"}})).await?;
    ensure!(names().await? == ["db", "kubernetes", "lock"], "Endpoints may precede their Service");
    Ok(())
}
