//! Controller benchmark: rollout of a large Deployment and garbage collection of many dependents.
//!
//! The whole control plane runs in this process as it does in `corten`, with the store's log on disk and hollow nodes.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use corten_api::api::apps::v1::Deployment;
use corten_api::api::core::v1::{ConfigMap, Pod, ServiceAccount};
use corten_testkit::Cluster;
use kube::ResourceExt;
use kube::api::DeleteParams;
use serde_json::json;
use tokio::sync::watch;

use super::figures::{Figure, Figures};
use super::scheduler::{create, run_concurrently};

const CREATED: Figure = Figure::at_most(0, "Deployment applied to all its pods created", "s", 2.0);
const RUNNING: Figure = Figure::at_most(1, "Deployment applied to all its pods Running on 20 hollow nodes", "s", 5.0);
const BACKGROUND: Figure = Figure::at_most(2, "background deletion of an owner to all dependents deleted", "s", 10.0);
const FOREGROUND: Figure = Figure::at_most(3, "foreground deletion of an owner to all dependents deleted", "s", 10.0);

const NAMESPACE: &str = "default";
const NODES: u8 = 20;
/// Timeout of a step, sized for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Runs the benchmark `runs` times, each on fresh control planes. Returns a Markdown table.
pub fn workloads(runs: usize, replicas: usize, dependants: usize) -> Result<String> {
    let mut figures = Figures::default();
    for run in 1..=runs {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let (created, running) = runtime.block_on(deployment(replicas))?;
        figures.add(CREATED, created);
        figures.add(RUNNING, running);
        figures.add(BACKGROUND, runtime.block_on(garbage_collection(dependants, &DeleteParams::background()))?);
        figures.add(FOREGROUND, runtime.block_on(garbage_collection(dependants, &DeleteParams::foreground()))?);
        runtime.shutdown_timeout(Duration::from_secs(5));
        eprintln!("run {run} of {runs} is done");
    }
    Ok(figures.table())
}

/// Waits until the counts satisfy `predicate` and returns the seconds since `start`.
async fn seconds_until<T>(
    counts: &mut watch::Receiver<T>,
    start: Instant,
    predicate: impl FnMut(&T) -> bool,
) -> Result<f64> {
    let waited = tokio::time::timeout(TIMEOUT, counts.wait_for(predicate)).await;
    drop(waited.context("timed out")??);
    Ok(start.elapsed().as_secs_f64())
}

/// Starts a control plane and waits until the namespace admits pods.
async fn control_plane(dir: &tempfile::TempDir, nodes: u8) -> Result<Cluster> {
    let cluster = Cluster::persistent(dir.path(), nodes).await?;
    let accounts = cluster.api::<ServiceAccount>(NAMESPACE);
    cluster.eventually("the default ServiceAccount exists", async || Ok(accounts.get("default").await?)).await?;
    Ok(cluster)
}

/// Returns the seconds until all pods of a Deployment are created, and until all are Running.
async fn deployment(replicas: usize) -> Result<(f64, f64)> {
    let dir = tempfile::tempdir()?;
    let cluster = control_plane(&dir, NODES).await?;
    let pods = cluster.informers().get::<Pod>();
    pods.synced().await;
    let (sender, mut counts) = watch::channel((0, 0));
    pods.on_change(move |old, new| {
        let is_running =
            |pod: &Pod| pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Running"));
        sender.send_modify(|(created, running)| {
            *created += usize::from(old.is_none());
            *running += usize::from(!old.is_some_and(is_running) && new.is_some_and(is_running));
        });
    });
    let labels = json!({"app": "web"});
    let containers =
        json!([{"name": "main", "image": "registry.local/web:1", "resources": {"requests": {"cpu": "10m"}}}]);
    let web = json!({"metadata": {"name": "web"}, "spec": {
        "replicas": replicas, "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": containers}},
    }});
    let start = Instant::now();
    cluster.create::<Deployment>(NAMESPACE, web).await?;
    let created = seconds_until(&mut counts, start, |(created, _)| *created >= replicas).await?;
    Ok((created, seconds_until(&mut counts, start, |(_, running)| *running >= replicas).await?))
}

/// Returns the seconds from deleting an owner until it and all its dependents are gone.
async fn garbage_collection(dependants: usize, params: &DeleteParams) -> Result<f64> {
    let dir = tempfile::tempdir()?;
    let cluster = control_plane(&dir, 0).await?;
    let maps = cluster.informers().get::<ConfigMap>();
    let (sender, mut left) = watch::channel(0);
    maps.on_change(move |old, new| {
        let ours = |map: &ConfigMap| usize::from(map.labels().contains_key("bench"));
        sender.send_modify(|left| *left = *left + new.map_or(0, ours) - old.map_or(0, ours));
    });
    let owner = json!({"metadata": {"name": "owner", "labels": {"bench": "yes"}}});
    let owner: ConfigMap = cluster.create(NAMESPACE, owner).await?;
    let reference = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": owner.uid(),
        "blockOwnerDeletion": true});
    let api = cluster.api::<ConfigMap>(NAMESPACE);
    run_concurrently(dependants, |number| {
        let name = format!("dependant-{number}");
        let meta = json!({"name": name, "labels": {"bench": "yes"}, "ownerReferences": [reference]});
        let api = api.clone();
        async move { create(&api, json!({"metadata": meta})).await }
    })
    .await?;
    seconds_until(&mut left, Instant::now(), |left| *left > dependants).await?;
    // Let the garbage collector's own watch catch up.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let start = Instant::now();
    drop(api.delete("owner", params).await?);
    seconds_until(&mut left, start, |left| *left == 0).await
}
