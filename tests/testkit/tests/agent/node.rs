//! Node registration, status and lease.

use anyhow::{Result, ensure};
use corten_api::api::coordination::v1::Lease;
use corten_api::api::core::v1::{Node, Pod};
use corten_testkit::Cluster;
use kube::{Api, ResourceExt};

use crate::objects::{condition, create, get, journal, one_machine, reach, running, seconds, show};

async fn node(cluster: &Cluster) -> Result<Node> {
    Ok(Api::<Node>::all(cluster.client()).get("node-1").await?)
}

fn ready(node: &Node) -> String {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
    let own = conditions.into_iter().flatten().find(|own| own.type_ == "Ready");
    own.map(|own| own.status.clone()).unwrap_or_default()
}

fn taints(node: &Node) -> usize {
    node.spec.as_ref().and_then(|spec| spec.taints.as_ref()).map_or(0, Vec::len)
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_out_of_reach_is_back_in_seconds() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, running("serve")).await?;
    reach(&cluster, "Running c=running+/0").await?;
    machine.wire.cut();
    cluster.advance(seconds(70)).await;
    let away = node(&cluster).await?;
    // If all nodes are unreachable, the network is assumed to be at fault: scheduling stops, but nothing is evicted.
    assert_eq!((ready(&away).as_str(), taints(&away)), ("Unknown", 1));
    assert_eq!(condition(&get(&cluster).await?, "Ready"), "False");
    machine.wire.mend();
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
    reach(&cluster, "Running c=running+/0").await?;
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
    crate::objects::create_named(&cluster, "next", running("serve")).await?;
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
async fn an_idle_agent_writes_nothing_but_its_lease() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    create(&cluster, running("serve")).await?;
    reach(&cluster, "Running c=running+/0").await?;
    cluster.advance(seconds(30)).await;
    drop(machine.wire.take_writes());
    cluster.advance(seconds(3600)).await;
    let mut writes = machine.wire.take_writes();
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
async fn a_resource_that_somebody_gave_a_node_is_given_out_and_taken_back() -> Result<()> {
    let (cluster, _machine) = one_machine().await?;
    let api: Api<Node> = Api::all(cluster.client());
    for amount in [Some("5"), Some("6"), None] {
        let patch = serde_json::json!({"status": {"capacity": {"example.com/device": amount}}});
        api.patch_status("node-1", &kube::api::PatchParams::default(), &kube::api::Patch::Merge(patch)).await?;
        cluster
            .eventually("allocatable is updated", async || {
                let status = node(&cluster).await?.status.unwrap_or_default();
                let gives = status.allocatable.unwrap_or_default().get("example.com/device").map(|own| own.0.clone());
                ensure!(gives.as_deref() == amount, "{gives:?}");
                Ok(())
            })
            .await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn what_only_a_node_can_know_is_put_right_when_others_write_over_it() -> Result<()> {
    let (cluster, _machine) = one_machine().await?;
    let told = |node: Node| node.status.map(|status| (status.node_info, status.daemon_endpoints));
    let before = told(node(&cluster).await?);
    // Go clients do this when they send a whole node to change one quantity.
    let patch = serde_json::json!({"status": {
        "daemonEndpoints": {"kubeletEndpoint": {"Port": 0}},
        "nodeInfo": {"kubeletVersion": "", "osImage": ""},
    }});
    let api: Api<Node> = Api::all(cluster.client());
    let patch = kube::api::Patch::Merge(patch);
    let patched = api.patch_status("node-1", &kube::api::PatchParams::default(), &patch).await?;
    ensure!(told(patched) != before);
    cluster
        .eventually("it is as before", async || {
            let now = told(node(&cluster).await?);
            ensure!(now == before, "{now:?}");
            Ok(())
        })
        .await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_set_loses_no_node_and_keeps_none() -> Result<()> {
    let (cluster, machine) = one_machine().await?;
    for second in 0..60 {
        cluster.clock().jump(3600);
        cluster.advance(seconds(1)).await;
        assert_eq!(ready(&node(&cluster).await?), "True", "after {second} s");
    }
    cluster.advance(seconds(10)).await;
    machine.wire.cut();
    cluster.clock().jump(-7200);
    cluster.advance(seconds(70)).await;
    assert_eq!(ready(&node(&cluster).await?), "Unknown");
    Ok(())
}
