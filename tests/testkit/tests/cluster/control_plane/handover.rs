//! Built-in controllers that other software replaces.

use std::time::Duration;

use anyhow::{Result, ensure};
use corten_api::api::batch::v1::Job;
use corten_api::api::core::v1::{Event, PersistentVolume, PersistentVolumeClaim, Pod, Service};
use corten_api::k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use corten_testkit::Cluster;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use super::load_balancers::{assign, service, wait_for_ingress};

#[tokio::test(start_paused = true)]
async fn a_controller_whose_writes_are_undone_backs_off() -> Result<()> {
    let cluster = Cluster::in_process(1).await?;
    cluster.create::<Service>("default", service("web")).await?;
    wait_for_ingress(&cluster, "web", &["172.30.0.1"]).await?;
    let mut corrections = 0;
    for _ in 0..100 {
        let status = json!(cluster.api::<Service>("default").get("web").await?.status);
        if status["loadBalancer"]["ingress"][0]["ip"] != "192.0.2.7" {
            assign(&cluster, "web", "metallb", "192.0.2.7").await?;
            corrections += 1;
        }
        cluster.advance(Duration::from_millis(200)).await;
    }
    ensure!((5..=6).contains(&corrections), "{corrections}");
    let mut events = cluster.list::<Event>("default").await?;
    events.retain(|event| event.reason.as_deref() == Some("ControllerConflict"));
    let messages = Vec::from_iter(events.into_iter().filter_map(|event| event.message));
    ensure!(
        messages.len() == 1 && messages[0].ends_with("add service to the option disable-controllers"),
        "{messages:?}"
    );

    // Other Services are not affected, and the controller resumes once the other writer has stopped.
    let mut other = service("other");
    other["spec"]["ports"][0]["port"] = json!(81);
    cluster.create::<Service>("default", other).await?;
    wait_for_ingress(&cluster, "other", &["172.30.0.1"]).await?;
    wait_for_ingress(&cluster, "web", &["192.0.2.7"]).await?;
    wait_for_ingress(&cluster, "web", &["172.30.0.1"]).await.map(drop)
}

#[tokio::test(start_paused = true)]
async fn a_disabled_load_balancer_releases_the_finalizer_unless_a_successor_relies_on_it() -> Result<()> {
    let mut cluster = Cluster::in_process(1).await?;
    for name in ["metallb", "cloud-controller-manager"] {
        cluster.create::<Service>("default", service(name)).await?;
    }
    cluster.advance(Duration::from_secs(1)).await;
    cluster.restart_controllers(&["service"]).await;
    let mut later = service("later");
    later["metadata"]["finalizers"] = json!(["service.kubernetes.io/load-balancer-cleanup"]);
    cluster.create::<Service>("default", later).await?;
    for name in ["metallb", "cloud-controller-manager", "later"] {
        assign(&cluster, name, name, "192.0.2.7").await?;
        let conditions = cluster.api::<Service>("default").get(name).await?.status.and_then(|it| it.conditions);
        ensure!(conditions.is_none(), "the port conflict is no longer reported: {conditions:?}");
        cluster.api::<Service>("default").delete(name, &DeleteParams::default()).await?;
    }
    cluster.advance(Duration::from_secs(10)).await;
    let names = Vec::from_iter(cluster.list::<Service>("default").await?.iter().map(ResourceExt::name_any));
    ensure!(names == ["cloud-controller-manager", "kubernetes", "later"], "{names:?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn pods_and_claims_can_be_deleted_while_their_controllers_are_disabled() -> Result<()> {
    let mut cluster = Cluster::in_process(1).await?;
    let claim = json!({"metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    cluster.create::<PersistentVolumeClaim>("default", claim).await?;
    let pod = json!({"restartPolicy": "Never", "nodeName": "node-1", "containers": [{"name": "c", "image": "web:1"}],
        "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]});
    cluster.create::<Job>("default", json!({"metadata": {"name": "j"}, "spec": {"template": {"spec": pod}}})).await?;
    cluster.advance(Duration::from_secs(1)).await;
    cluster.restart_controllers(&["job", "persistentvolumeclaim-protection", "local-path"]).await;
    cluster.api::<PersistentVolumeClaim>("default").delete("data", &DeleteParams::default()).await?;
    cluster.advance(Duration::from_secs(60)).await;
    ensure!(cluster.list::<PersistentVolumeClaim>("default").await?.len() == 1, "a claim in use stays");
    ensure!(cluster.list::<Pod>("default").await?[0].finalizers() == ["batch.kubernetes.io/job-tracking"]);
    cluster.api::<Job>("default").delete("j", &DeleteParams::foreground()).await?;
    cluster
        .eventually("the pod and the claim are gone", async || {
            ensure!(cluster.list::<Pod>("default").await?.is_empty());
            ensure!(cluster.list::<PersistentVolumeClaim>("default").await?.is_empty());
            Ok(())
        })
        .await
}

#[tokio::test(start_paused = true)]
async fn a_server_side_apply_replaces_the_snapshot_definitions_without_conflicts() -> Result<()> {
    let cluster = Cluster::in_process(0).await?;
    cluster.finalize_upgrade().await?;
    let volume = json!({"metadata": {"name": "v"}, "spec": {"capacity": {"storage": "1Gi"},
        "accessModes": ["ReadWriteOnce"], "csi": {"driver": corten_api::local_volume::DRIVER, "volumeHandle": "v"}}});
    Api::<PersistentVolume>::all(cluster.client())
        .create(&PostParams::default(), &serde_json::from_value(volume)?)
        .await?;
    cluster.advance(Duration::from_secs(5)).await;
    let api = Api::<CustomResourceDefinition>::all(cluster.client());
    let definitions = api.list(&Default::default()).await?.items;
    ensure!(definitions.len() == 3, "{definitions:?}");
    for definition in definitions {
        let mut applied = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "spec": definition.spec,
            "metadata": {"name": definition.name_any(),
                "annotations": {"api-approved.kubernetes.io": "https://example.com/1"}},
        });
        applied["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["description"] = json!("From a chart");
        api.patch(&definition.name_any(), &PatchParams::apply("helm"), &Patch::Apply(applied)).await?;
    }
    Ok(())
}
