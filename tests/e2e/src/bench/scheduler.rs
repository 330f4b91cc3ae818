//! Scheduler benchmark: throughput and latency.
//!
//! The API server and scheduler run in this process as they do in `corten`, with the store's log on disk. Nodes are API
//! objects only and no controllers run. Pods are created before the scheduler starts, so that it does not compete for
//! CPU.

use std::collections::HashMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use corten_api::api::core::v1::{Namespace, Node, Pod, ServiceAccount};
use corten_testkit::Cluster;
use futures::stream::{self, StreamExt, TryStreamExt};
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, Client, Resource};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::figures::{Figure, Figures, percentile};

const PLAIN: Figure = Figure::at_least(0, "pods without constraints, scheduled", "/s", 3000.0);
const SPREAD: Figure = Figure::at_least(1, "pods with topology spread and anti-affinity, scheduled", "/s", 1000.0);
const MEDIAN: Figure = Figure::at_most(2, "created to scheduled at 500 pods/s, median", "ms", 10.0);
const P99: Figure = Figure::at_most(3, "created to scheduled at 500 pods/s, p99", "ms", 20.0);

const NAMESPACE: &str = "bench";
const CLIENTS: usize = 64;
const ZONES: usize = 10;
/// Pods per application.
const REPLICAS: usize = 300;
/// Timeout of a step, sized for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(600);
/// Steady load: pods per second, and pods in total.
const RATE: u32 = 500;
const STEADY_PODS: usize = 10_000;

/// Runs the benchmark `runs` times, each on a fresh control plane. Returns a Markdown table.
pub fn scheduler(runs: usize, nodes: usize, pods: usize) -> Result<String> {
    let mut figures = Figures::default();
    for run in 1..=runs {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        figures.add(PLAIN, runtime.block_on(throughput(nodes, pods, plain))?);
        figures.add(SPREAD, runtime.block_on(throughput(nodes, pods, spread))?);
        let times = runtime.block_on(latency(nodes, STEADY_PODS.min(pods)))?;
        figures.add(MEDIAN, percentile(&times, 50));
        figures.add(P99, percentile(&times, 99));
        runtime.shutdown_timeout(Duration::from_secs(5));
        eprintln!("run {run} of {runs} is done");
    }
    Ok(figures.table())
}

/// A pod without constraints.
fn plain(number: usize) -> Value {
    json!({"metadata": {"name": format!("pod-{number}"), "labels": {"app": app(number)}}, "spec": {"containers": [{
        "name": "main", "image": "registry.local/web:1", "resources": {"requests": {"cpu": "100m", "memory": "200Mi"}}}]}})
}

/// A pod with a zone spread constraint and hostname anti-affinity to its own application.
fn spread(number: usize) -> Value {
    let mut pod = plain(number);
    let selector = json!({"matchLabels": {"app": app(number)}});
    pod["spec"]["topologySpreadConstraints"] = json!([{"topologyKey": "topology.kubernetes.io/zone", "maxSkew": 1,
        "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector}]);
    pod["spec"]["affinity"] = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
        {"topologyKey": "kubernetes.io/hostname", "labelSelector": selector}]}});
    pod
}

fn app(number: usize) -> String {
    format!("app-{}", number / REPLICAS)
}

/// Starts a control plane with `nodes` nodes.
async fn control_plane(dir: &tempfile::TempDir, nodes: usize) -> Result<Cluster> {
    let cluster = Cluster::api_server_only(dir.path()).await?;
    let client = cluster.client();
    let namespace: Namespace = serde_json::from_value(json!({"metadata": {"name": NAMESPACE}}))?;
    Api::all(client.clone()).create(&PostParams::default(), &namespace).await?;
    let account: ServiceAccount = serde_json::from_value(json!({"metadata": {"name": "default"}}))?;
    Api::namespaced(client.clone(), NAMESPACE).create(&PostParams::default(), &account).await?;
    let api: Api<Node> = Api::all(client);
    run_concurrently(nodes, |number| {
        let api = api.clone();
        async move {
            let name = format!("node-{number}");
            let labels = json!({"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": format!("zone-{}", number % ZONES)});
            create(&api, json!({"metadata": {"name": name, "labels": labels}})).await?;
            let resources = json!({"cpu": "32", "memory": "256Gi", "pods": "110", "ephemeral-storage": "100Gi"});
            let status = json!({"status": {"capacity": resources, "allocatable": resources,
                "conditions": [{"type": "Ready", "status": "True", "reason": "KubeletReady", "message": ""}]}});
            api.patch_status(&name, &PatchParams::default(), &Patch::Merge(status)).await?;
            // No controller is running to remove the not-ready taint.
            api.patch(&name, &PatchParams::default(), &Patch::Merge(json!({"spec": {"taints": null}}))).await?;
            Ok(())
        }
    })
    .await?;
    Ok(cluster)
}

/// Runs `work` for each index in `0..count`, with bounded concurrency.
pub(super) async fn run_concurrently<F: Future<Output = Result<()>>>(
    count: usize,
    work: impl Fn(usize) -> F,
) -> Result<()> {
    stream::iter((0..count).map(work)).buffer_unordered(CLIENTS).try_collect::<Vec<()>>().await?;
    Ok(())
}

pub(super) async fn create<K>(api: &Api<K>, object: Value) -> Result<()>
where
    K: Resource + Clone + Debug + Serialize + DeserializeOwned,
{
    api.create(&PostParams::default(), &serde_json::from_value(object)?).await?;
    Ok(())
}

async fn fill(client: &Client, count: usize, pod: fn(usize) -> Value) -> Result<()> {
    let api: Api<Pod> = Api::namespaced(client.clone(), NAMESPACE);
    run_concurrently(count, |number| {
        let api = api.clone();
        async move { create(&api, pod(number)).await }
    })
    .await
}

/// Records when each pod was first seen bound to a node, and how many are bound.
#[derive(Clone)]
struct ScheduledPods {
    times: Arc<Mutex<HashMap<String, Instant>>>,
    count: watch::Receiver<usize>,
}

impl ScheduledPods {
    fn watch(informers: &corten_testkit::Informers) -> Self {
        let (sender, count) = watch::channel(0);
        let times: Arc<Mutex<HashMap<String, Instant>>> = Arc::default();
        let seen = Arc::clone(&times);
        informers.get::<Pod>().on_change(move |_, new| {
            let node = new.and_then(|pod| pod.spec.as_ref()?.node_name.as_ref());
            if let Some(name) = node.and(new).and_then(|pod| pod.metadata.name.clone()) {
                let mut times = seen.lock();
                times.entry(name).or_insert_with(Instant::now);
                let scheduled = times.len();
                drop(times);
                sender.send_replace(scheduled);
            }
        });
        Self { times, count }
    }

    async fn wait(&mut self, expected: usize) -> Result<()> {
        let enough =
            tokio::time::timeout(TIMEOUT, self.count.wait_for(|scheduled| *scheduled >= expected)).await.is_ok();
        ensure!(enough, "{} of {expected} pods were scheduled", *self.count.borrow());
        Ok(())
    }
}

/// Returns the pods scheduled per second.
async fn throughput(nodes: usize, pods: usize, pod: fn(usize) -> Value) -> Result<f64> {
    let dir = tempfile::tempdir()?;
    let cluster = control_plane(&dir, nodes).await?;
    fill(&cluster.client(), pods, pod).await?;
    let informers = cluster.informers();
    informers.get::<Node>().synced().await;
    informers.get::<Pod>().synced().await;
    let mut scheduled = ScheduledPods::watch(&informers);
    let start = Instant::now();
    cluster.start_scheduler(informers);
    scheduled.wait(pods).await?;
    Ok(pods as f64 / start.elapsed().as_secs_f64())
}

/// Returns, for each pod under steady load, the milliseconds from the create response until its binding is observed.
async fn latency(nodes: usize, pods: usize) -> Result<Vec<f64>> {
    let dir = tempfile::tempdir()?;
    let cluster = control_plane(&dir, nodes).await?;
    let informers = cluster.informers();
    let mut scheduled = ScheduledPods::watch(&informers);
    cluster.start_scheduler(informers);
    // The first pod absorbs the wait for the informer caches to sync.
    fill(&cluster.client(), 1, plain).await?;
    scheduled.wait(1).await?;
    let api: Api<Pod> = Api::namespaced(cluster.client(), NAMESPACE);
    let mut tick = tokio::time::interval(Duration::from_secs(1) / RATE);
    let mut created = tokio::task::JoinSet::new();
    for number in 1..pods {
        tick.tick().await;
        let api = api.clone();
        created.spawn(async move {
            create(&api, plain(number)).await?;
            Ok::<_, anyhow::Error>((format!("pod-{number}"), Instant::now()))
        });
    }
    let mut since = HashMap::new();
    while let Some(result) = created.join_next().await {
        let (name, at) = result??;
        since.insert(name, at);
    }
    scheduled.wait(pods).await?;
    let times = scheduled.times.lock();
    // The binding can be observed before the create response arrives.
    let wait = |(name, at): (&String, &Instant)| Some(times.get(name)?.saturating_duration_since(*at));
    Ok(since.iter().filter_map(wait).map(|time| time.as_secs_f64() * 1000.0).collect())
}
