//! Nodes, pods and Services with both IP families.

use anyhow::Result;
use corten_api::api::core::v1::{Node, Pod, Service};
use corten_api::api::discovery::v1::EndpointSlice;
use corten_api::api::networking::v1::ServiceCIDR;
use corten_testkit::Cluster;
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::json;

use super::helpers::{create, get, one_machine, running, seconds, show, wait_for_pod};

#[tokio::test(start_paused = true)]
async fn a_running_pod_gains_ipv6_without_a_restart() -> Result<()> {
    let (cluster, _machine) = one_machine().await?;
    create(&cluster, running("serve")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    let patch = Patch::Merge(json!({"spec": {"podCIDRs": ["10.42.0.0/24", "fd00:42::/64"]}}));
    Api::<Node>::all(cluster.client()).patch("node-1", &PatchParams::default(), &patch).await?;
    cluster.advance(seconds(1)).await;
    let pod = get(&cluster).await?;
    assert_eq!(show(&pod), "Running c=running+/0");
    assert_eq!(json!(pod)["status"]["podIPs"], json!([{"ip": "10.42.0.2"}, {"ip": "fd00:42::2"}]));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn both_families_reach_nodes_pods_and_services() -> Result<()> {
    let cluster = Cluster::dual_stack().await?;
    let ranges = Api::<ServiceCIDR>::all(cluster.client()).get("kubernetes").await?;
    assert_eq!(json!(ranges)["spec"]["cidrs"], json!(["10.43.0.0/16", "fd00:43::/112"]));

    // The node is from before the cluster had IPv6, and a cloud controller has given it an address.
    let nodes = Api::<Node>::all(cluster.client());
    let node = json!({"metadata": {"name": "node-1"}, "spec": {"podCIDR": "10.42.7.0/24"}, "status": {"addresses": [
        {"type": "InternalIP", "address": "192.0.2.1"}, {"type": "ExternalIP", "address": "203.0.113.1"}]}});
    nodes.create(&Default::default(), &serde_json::from_value(node)?).await?;
    let _machine = cluster.add_machine("node-1").await?;
    let pod = json!({"metadata": {"name": "web", "labels": {"app": "web"}}, "spec": running("serve")});
    cluster.create::<Pod>("default", pod).await?;
    let spec = json!({"type": "LoadBalancer", "ipFamilyPolicy": "RequireDualStack", "selector": {"app": "web"},
        "ports": [{"port": 80}]});
    cluster.create::<Service>("default", json!({"metadata": {"name": "web"}, "spec": spec})).await?;
    cluster.advance(seconds(400)).await;

    let mut lines = vec![json!(nodes.get("node-1").await?)["status"]["addresses"].to_string()];
    let pod = json!(cluster.api::<Pod>("default").get("web").await?);
    lines.extend(["podIPs", "hostIPs"].map(|field| format!("{field} {}", pod["status"][field])));
    let mut slices = cluster.list::<EndpointSlice>("default").await?;
    slices.sort_by_key(|slice| (slice.metadata.generate_name.clone(), slice.address_type.clone()));
    lines.extend(
        slices.iter().map(|slice| format!("{} {}", slice.address_type, json!(slice.endpoints)[0]["addresses"])),
    );
    let service = json!(cluster.api::<Service>("default").get("web").await?);
    let ingress = service["status"]["loadBalancer"]["ingress"].as_array().into_iter().flatten();
    lines.extend(ingress.map(|ingress| format!("ingress {}", ingress["ip"])));
    expect_test::expect![[r#"
        [{"address":"172.30.0.1","type":"InternalIP"},{"address":"2001:db8::1","type":"InternalIP"},{"address":"node-1","type":"Hostname"},{"address":"203.0.113.1","type":"ExternalIP"}]
        podIPs [{"ip":"10.42.7.2"},{"ip":"fd00:42::2"}]
        hostIPs [{"ip":"172.30.0.1"},{"ip":"2001:db8::1"}]
        IPv4 ["127.0.0.1"]
        IPv4 ["10.42.7.2"]
        IPv6 ["fd00:42::2"]
        ingress "172.30.0.1"
        ingress "2001:db8::1""#]].assert_eq(&lines.join("\n"));
    Ok(())
}
