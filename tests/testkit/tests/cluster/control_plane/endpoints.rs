//! Endpoints and EndpointSlices.

use anyhow::{Result, ensure};
use corten_api::api::core::v1::{Endpoints, Node, Pod, Service};
use corten_api::api::discovery::v1::EndpointSlice;
use corten_testkit::Cluster;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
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
