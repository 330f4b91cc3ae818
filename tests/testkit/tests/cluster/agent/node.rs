//! Node registration, status and lease.

use anyhow::{Result, ensure};
use corten_api::api::coordination::v1::Lease;
use corten_api::api::core::v1::{Node, Pod};
use corten_testkit::Cluster;
use kube::{Api, ResourceExt};

use super::helpers::{condition, create, get, journal, one_machine, running, seconds, show, wait_for_pod};

async fn node(cluster: &Cluster) -> Result<Node> {
    Ok(Api::<Node>::all(cluster.client()).get("node-1").await?)
}

fn ready(node: &Node) -> String {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
    let ready = conditions.into_iter().flatten().find(|ready| ready.type_ == "Ready");
    ready.map(|ready| ready.status.clone()).unwrap_or_default()
}

fn taints(node: &Node) -> usize {
    node.spec.as_ref().and_then(|spec| spec.taints.as_ref()).map_or(0, Vec::len)
}

#[tokio::test(start_paused = true)]
async fn unreachable_node_recovers_within_seconds() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, running("serve")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    machine.link.cut();
    cluster.advance(seconds(70)).await;
    let away = node(&cluster).await?;
    // If all nodes are unreachable, the network is assumed to be at fault: scheduling stops, but nothing is evicted.
    assert_eq!((ready(&away).as_str(), taints(&away)), ("Unknown", 1));
    assert_eq!(condition(&get(&cluster).await?, "Ready"), "False");
    machine.link.restore();
    cluster.advance(seconds(10)).await;
    let back = node(&cluster).await?;
    assert_eq!((ready(&back).as_str(), taints(&back)), ("True", 0));
    // A broken watch is retried within a minute.
    cluster
        .eventually("the pod is ready again", async || {
            ensure!(condition(&get(&cluster).await?, "Ready") == "True");
            Ok(())
        })
        .await?;
    assert_eq!(show(&get(&cluster).await?), "Running c=running+/0");
    assert_eq!(journal(&machine).len(), 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_node_deleted_by_hand_registers_again() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, running("serve")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    Api::<Node>::all(cluster.client()).delete("node-1", &Default::default()).await?;
    let back = cluster
        .eventually("the node is back", async || {
            let node = node(&cluster).await?;
            ensure!(ready(&node) == "True" && taints(&node) == 0, "{} {}", ready(&node), taints(&node));
            Ok(node)
        })
        .await?;
    cluster.advance(seconds(60)).await;
    let lease = Api::<Lease>::namespaced(cluster.client(), "kube-node-lease").get("node-1").await?;
    let owner = lease.owner_references().first().map(|owner| owner.uid.clone());
    assert_eq!(owner, back.uid(), "the lease is the new node's");
    assert_eq!(ready(&node(&cluster).await?), "True");
    // Its pods belonged to the deleted node; new pods run.
    super::helpers::create_named(&cluster, "next", running("serve")).await?;
    cluster
        .eventually("a new pod", async || {
            let pod = cluster.api::<Pod>("default").get("next").await?;
            ensure!(condition(&pod, "Ready") == "True", "{}", show(&pod));
            Ok(())
        })
        .await?;
    ensure!(machine.runtime.container("next", "c")?.exit.is_none());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn pods_follow_their_node_to_another_pod_cidr() -> Result<()> {
    for (policy, expected) in [("Always", "Running c=running+/1"), ("Never", "Running c=running+/0")] {
        let (cluster, machine) = one_machine().await?;
        let mut spec = running("serve");
        spec["restartPolicy"] = policy.into();
        create(&cluster, spec).await?;
        wait_for_pod(&cluster, "Running c=running+/0").await?;
        machine.stop_agent().await;
        let nodes = Api::<Node>::all(cluster.client());
        nodes.delete("node-1", &Default::default()).await?;
        let node = serde_json::json!({"metadata": {"name": "node-1"}, "spec": {"podCIDR": "10.42.7.0/24"}});
        nodes.create(&Default::default(), &serde_json::from_value(node)?).await?;
        machine.start_agent().await;
        cluster.advance(seconds(60)).await;
        let pod = super::helpers::get(&cluster).await?;
        assert_eq!(show(&pod), expected);
        assert_eq!(pod.status.and_then(|status| status.pod_ip).as_deref(), Some("10.42.7.2"));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_idle_agent_writes_nothing_but_its_lease() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, running("serve")).await?;
    wait_for_pod(&cluster, "Running c=running+/0").await?;
    cluster.advance(seconds(30)).await;
    drop(machine.link.take_writes());
    cluster.advance(seconds(3600)).await;
    let mut writes = machine.link.take_writes();
    let leases = writes.iter().filter(|line| line.contains("/leases/")).count();
    assert!((355..=362).contains(&leases), "{leases}");
    writes.retain(|line| !line.contains("/leases/"));
    // As upstream: an unchanged node status every five minutes, and a token refresh within the hour.
    let status = writes.iter().filter(|line| *line == "PATCH /api/v1/nodes/node-1/status").count();
    assert!(status <= 12, "{status}");
    writes.retain(|line| {
        line != "PATCH /api/v1/nodes/node-1/status" && !line.ends_with("/serviceaccounts/default/token")
    });
    assert!(writes.is_empty(), "{writes:?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn allocatable_follows_extended_resource_capacity() -> Result<()> {
    let (cluster, _machine) = one_machine().await?;
    let api: Api<Node> = Api::all(cluster.client());
    for amount in [Some("5"), Some("6"), None] {
        let patch = serde_json::json!({"status": {"capacity": {"example.com/device": amount}}});
        api.patch_status("node-1", &kube::api::PatchParams::default(), &kube::api::Patch::Merge(patch)).await?;
        cluster
            .eventually("allocatable is updated", async || {
                let status = node(&cluster).await?.status.unwrap_or_default();
                let allocatable =
                    status.allocatable.unwrap_or_default().get("example.com/device").map(|quantity| quantity.0.clone());
                ensure!(allocatable.as_deref() == amount, "{allocatable:?}");
                Ok(())
            })
            .await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn overwritten_node_status_is_restored() -> Result<()> {
    let (cluster, _machine) = one_machine().await?;
    let agent_fields = |node: Node| node.status.map(|status| (status.node_info, status.daemon_endpoints));
    let before = agent_fields(node(&cluster).await?);
    // Go clients do this when they send a whole node to change one quantity.
    let patch = serde_json::json!({"status": {
        "daemonEndpoints": {"kubeletEndpoint": {"Port": 0}},
        "nodeInfo": {"kubeletVersion": "", "osImage": ""},
    }});
    let api: Api<Node> = Api::all(cluster.client());
    let patch = kube::api::Patch::Merge(patch);
    let patched = api.patch_status("node-1", &kube::api::PatchParams::default(), &patch).await?;
    ensure!(agent_fields(patched) != before);
    cluster
        .eventually("it is as before", async || {
            let now = agent_fields(node(&cluster).await?);
            ensure!(now == before, "{now:?}");
            Ok(())
        })
        .await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn clock_jumps_do_not_affect_node_health() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    for second in 0..60 {
        cluster.clock().jump(3600);
        cluster.advance(seconds(1)).await;
        assert_eq!(ready(&node(&cluster).await?), "True", "after {second} s");
    }
    cluster.advance(seconds(10)).await;
    machine.link.cut();
    cluster.clock().jump(-7200);
    cluster.advance(seconds(70)).await;
    assert_eq!(ready(&node(&cluster).await?), "Unknown");
    Ok(())
}
