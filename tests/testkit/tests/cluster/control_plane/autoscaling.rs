//! HorizontalPodAutoscalers.

use anyhow::{Context, Result, ensure};
use corten_api::api::apps::v1::Deployment;
use corten_api::api::autoscaling::v2::HorizontalPodAutoscaler;
use corten_testkit::Cluster;
use serde_json::json;

#[tokio::test(start_paused = true)]
async fn overlapping_autoscalers_report_an_ambiguous_selector() -> Result<()> {
    let cluster = Cluster::in_process(1).await?;
    for name in ["one", "two"] {
        let template = json!({"metadata": {"labels": {"app": "web", "own": name}},
            "spec": {"containers": [{"name": "c", "image": "web:1"}]}});
        let spec = json!({"replicas": 2, "selector": {"matchLabels": {"app": "web"}}, "template": template});
        cluster.create::<Deployment>("default", json!({"metadata": {"name": name}, "spec": spec})).await?;
        let target = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": name});
        let spec = json!({"scaleTargetRef": target, "maxReplicas": 5});
        cluster.create::<HorizontalPodAutoscaler>("default", json!({"metadata": {"name": name}, "spec": spec})).await?;
    }
    for name in ["one", "two"] {
        cluster
            .eventually("the ambiguous selector is reported", async || {
                let autoscaler = cluster.api::<HorizontalPodAutoscaler>("default").get(name).await?;
                let conditions = autoscaler.status.and_then(|status| status.conditions).unwrap_or_default();
                let active = conditions
                    .iter()
                    .find(|condition| condition.type_ == "ScalingActive")
                    .context("no ScalingActive")?;
                ensure!(active.reason.as_deref() == Some("AmbiguousSelector"), "{active:?}");
                Ok(())
            })
            .await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn target_is_clamped_to_its_bounds_without_metrics() -> Result<()> {
    let cluster = Cluster::in_process(1).await?;
    let web = json!({"metadata": {"name": "web"}, "spec": {
        "replicas": 1, "selector": {"matchLabels": {"app": "web"}},
        "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "web:1"}]}},
    }});
    cluster.create::<Deployment>("default", web).await?;
    let autoscaler = json!({"metadata": {"name": "web"}, "spec": {
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
        "minReplicas": 3, "maxReplicas": 5,
        "metrics": [{"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}}],
    }});
    cluster.create::<HorizontalPodAutoscaler>("default", autoscaler).await?;
    let replicas = async || -> Result<Option<i32>> {
        Ok(cluster.api::<Deployment>("default").get("web").await?.spec.and_then(|spec| spec.replicas))
    };
    cluster
        .eventually("there are three", async || {
            ensure!(replicas().await? == Some(3), "{:?}", replicas().await?);
            Ok(())
        })
        .await?;
    cluster
        .eventually("the missing metric is reported", async || {
            let status = cluster.api::<HorizontalPodAutoscaler>("default").get("web").await?.status.unwrap_or_default();
            let all = status.conditions.unwrap_or_default();
            let active = all.iter().find(|condition| condition.type_ == "ScalingActive").context("no ScalingActive")?;
            ensure!(
                active.status == "False" && active.reason.as_deref() == Some("FailedGetResourceMetric"),
                "{active:?}"
            );
            ensure!(status.desired_replicas == 3, "{}", status.desired_replicas);
            Ok(())
        })
        .await?;
    cluster.patch::<Deployment>("default", "web", json!({"spec": {"replicas": 9}})).await?;
    cluster
        .eventually("there are five", async || {
            ensure!(replicas().await? == Some(5), "{:?}", replicas().await?);
            Ok(())
        })
        .await
}
