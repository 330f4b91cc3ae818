//! Scheduling, preemption and reporting of unschedulable pods.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_api::api::core::v1::{Event, Pod, PodCondition};
use corten_api::api::scheduling::v1::PriorityClass;
use corten_testkit::Cluster;
use kube::Api;
use kube::api::PostParams;
use serde_json::{Value, json};

fn pod(name: &str, cpu: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"containers": [
        {"name": "c", "image": "web:1", "resources": {"requests": {"cpu": cpu}}},
    ]}})
}

#[tokio::test(start_paused = true)]
async fn unschedulable_pod_is_reported_and_scheduled_when_it_fits() -> Result<()> {
    let cluster = Cluster::in_process(1).await?;
    cluster.create::<Pod>("default", pod("first", "3")).await?;
    cluster.create::<Pod>("default", pod("second", "3")).await?;
    cluster
        .eventually("the second pod is explained", async || {
            let pods = cluster.list::<Pod>("default").await?;
            let waiting = pods.iter().find(|pod| pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_none()));
            let status = waiting.context("all pods are scheduled")?.status.clone().unwrap_or_default();
            let condition = status.conditions.into_iter().flatten().find(|entry| entry.type_ == "PodScheduled");
            let condition = condition.context("no condition")?;
            let message = condition.message.unwrap_or_default();
            ensure!(condition.reason.as_deref() == Some("Unschedulable"), "{:?}", condition.reason);
            ensure!(message.starts_with("0/1 nodes are available: 1 Insufficient cpu."), "{message}");
            let events = cluster.list::<Event>("default").await?;
            // Until the new node is ready, its taint was another reason.
            let failed = events.iter().filter(|event| event.reason.as_deref() == Some("FailedScheduling"));
            let messages: Vec<&str> = failed.filter_map(|event| event.message.as_deref()).collect();
            ensure!(messages.contains(&message.as_str()), "{messages:?}");
            Ok(())
        })
        .await?;
    cluster.add_node(2).await?;
    cluster
        .eventually("both run", async || {
            let pods = cluster.list::<Pod>("default").await?;
            let scheduled = pods.iter().filter(|pod| pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some()));
            ensure!(scheduled.count() == 2);
            Ok(())
        })
        .await
}

fn node_of(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    pod.status.as_ref()?.conditions.as_ref()?.iter().find(|entry| entry.type_ == kind)
}

#[tokio::test(start_paused = true)]
async fn higher_priority_pod_preempts_a_lower_one() -> Result<()> {
    let cluster = Cluster::in_process(1).await?;
    let class = json!({"metadata": {"name": "high"}, "value": 1000});
    Api::<PriorityClass>::all(cluster.client()).create(&PostParams::default(), &serde_json::from_value(class)?).await?;
    let mut low = pod("low", "3");
    // As in upstream's test, a finalizer keeps the victim around.
    low["metadata"]["finalizers"] = json!(["example.com/hold"]);
    cluster.create::<Pod>("default", low).await?;
    let scheduled = |name: &'static str| {
        let cluster = &cluster;
        cluster.eventually(name, async move || {
            let pod = cluster.api::<Pod>("default").get(name).await?;
            ensure!(node_of(&pod) == Some("node-1"), "{:?}", pod.status);
            Ok(())
        })
    };
    scheduled("low").await?;
    let mut high = pod("high", "3");
    high["spec"]["priorityClassName"] = "high".into();
    cluster.create::<Pod>("default", high).await?;
    cluster
        .eventually("the low-priority pod is preempted", async || {
            let low = cluster.api::<Pod>("default").get("low").await?;
            let target = condition(&low, "DisruptionTarget").context("no condition")?;
            ensure!(target.status == "True" && target.reason.as_deref() == Some("PreemptionByScheduler"));
            ensure!(low.metadata.deletion_timestamp.is_some(), "it is not being deleted");
            let high = cluster.api::<Pod>("default").get("high").await?;
            let nominated = high.status.and_then(|status| status.nominated_node_name);
            ensure!(nominated.as_deref() == Some("node-1"), "{nominated:?}");
            let events = cluster.list::<Event>("default").await?;
            ensure!(events.iter().any(|event| event.reason.as_deref() == Some("Preempted")), "no event");
            Ok(())
        })
        .await?;
    cluster.patch::<Pod>("default", "low", json!({"metadata": {"finalizers": null}})).await?;
    scheduled("high").await
}

#[tokio::test(start_paused = true)]
async fn gated_pod_is_reported_and_not_scheduled() -> Result<()> {
    let cluster = Cluster::in_process(1).await?;
    let mut gated = pod("gated", "1");
    gated["spec"]["schedulingGates"] = json!([{"name": "example.com/wait"}]);
    cluster.create::<Pod>("default", gated).await?;
    cluster
        .eventually("the pod is reported as gated", async || {
            let pod = cluster.api::<Pod>("default").get("gated").await?;
            let scheduled = condition(&pod, "PodScheduled").context("no condition")?;
            ensure!(
                scheduled.status == "False" && scheduled.reason.as_deref() == Some("SchedulingGated"),
                "{scheduled:?}"
            );
            Ok(())
        })
        .await?;
    cluster.advance(Duration::from_secs(600)).await;
    ensure!(node_of(&cluster.api::<Pod>("default").get("gated").await?).is_none());
    cluster.patch::<Pod>("default", "gated", json!({"spec": {"schedulingGates": null}})).await?;
    cluster
        .eventually("the pod is scheduled", async || {
            let pod = cluster.api::<Pod>("default").get("gated").await?;
            ensure!(node_of(&pod).is_some());
            let events = cluster.list::<Event>("default").await?;
            let messages = events.iter().filter(|event| event.reason.as_deref() == Some("Scheduled"));
            let messages: Vec<_> = messages.filter_map(|event| event.message.as_deref()).collect();
            ensure!(messages == ["Successfully assigned default/gated to node-1"], "{messages:?}");
            Ok(())
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn anti_affinity_spreads_pods_and_rejections_are_recorded() -> Result<()> {
    let cluster = Cluster::in_process(3).await?;
    for number in 0..4 {
        let mut apart = pod(&format!("apart-{number}"), "100m");
        apart["metadata"]["labels"] = json!({"app": "apart"});
        apart["spec"]["affinity"] = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
            {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "apart"}}}]}});
        cluster.create::<Pod>("default", apart).await?;
    }
    let left = cluster
        .eventually("three are scheduled, one is not", async || {
            let pods = cluster.list::<Pod>("default").await?;
            let nodes: BTreeSet<&str> = pods.iter().filter_map(node_of).collect();
            let left = pods.iter().find(|pod| node_of(pod).is_none()).context("all pods are scheduled")?;
            ensure!(nodes.len() == 3, "{nodes:?}");
            let message = condition(left, "PodScheduled").and_then(|entry| entry.message.clone()).unwrap_or_default();
            ensure!(
                message.starts_with("0/3 nodes are available: 3 node(s) didn't match pod anti-affinity rules."),
                "{message}"
            );
            left.metadata.name.clone().context("no name")
        })
        .await?;
    let path = format!("/corten/v1/scheduling/namespaces/default/pods/{left}");
    let decision: Value = cluster.client().request(http::Request::get(path).body(Vec::new())?).await?;
    let verdicts = decision["nodes"].as_array().context("no verdicts")?;
    ensure!(verdicts.len() == 3, "{decision}");
    ensure!(verdicts.iter().all(|verdict| verdict["rejectedBy"] == "InterPodAffinity"), "{decision}");
    let none: Result<Value, _> = cluster
        .client()
        .request(http::Request::get("/corten/v1/scheduling/namespaces/default/pods/x").body(Vec::new())?)
        .await;
    ensure!(matches!(none, Err(kube::Error::Api(status)) if status.code == 404));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn pending_pod_causes_no_writes() -> Result<()> {
    let cluster = Cluster::in_process(1).await?;
    cluster.create::<Pod>("default", pod("huge", "300")).await?;
    let version = async || {
        let pod = cluster.api::<Pod>("default").get("huge").await?;
        condition(&pod, "PodScheduled").and_then(|entry| entry.message.clone()).context("no message")?;
        pod.metadata.resource_version.context("no version")
    };
    cluster.eventually("the pod is reported as unschedulable", version).await?;
    // Its node may only just have become ready, which gives another reason.
    cluster.advance(Duration::from_secs(10)).await;
    let before = version().await?;
    cluster.advance(Duration::from_secs(1800)).await;
    ensure!(version().await? == before);
    Ok(())
}
