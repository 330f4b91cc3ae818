//! Node benchmark: pod start and deletion latency, per-pod overhead, exec latency and log throughput.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_api::api::apps::v1::Deployment;
use corten_api::api::core::v1::Pod;
use corten_testkit::Sandbox;
use futures::future::try_join_all;
use kube::api::{AttachParams, DeleteParams, ListParams, LogParams, PostParams};
use kube::{Api, Client};
use serde_json::json;
use tokio::runtime::Runtime;

use super::figures::{Figure, Figures, percentile};
use super::first_light::{milliseconds, wait_for_api};
use super::machine;
use super::watch::{Pods, serving_pod};

const POD_DELETION: Figure =
    Figure::at_most(0, "pod deletion latency, container exits immediately, median of 30", "ms", 60.0);
const BURST: Figure = Figure::at_most(1, "50 pods at once to all Ready", "ms", 1000.0);
const DEPLOYMENT: Figure = Figure::at_most(2, "a Deployment to 30 Ready replicas", "ms", 800.0);
const EXEC: Figure = Figure::at_most(3, "exec round trip, median of 50", "ms", 25.0);
const LOGS: Figure = Figure::at_least(4, "container log throughput, no lines lost", "MB/s", 200.0);
const CPU: Figure = Figure::at_most(5, "CPU of corten at 100 idle pods with 10 s probes, of a core", "%", 1.0);
const OVERHEAD: Figure = Figure::at_most(6, "memory overhead per pod: shim and growth of corten (PSS)", "MiB", 2.0);

const DELETED_PODS: usize = 30;
const BURST_PODS: usize = 50;
const REPLICAS: usize = 30;
const COMMANDS: usize = 50;
/// 1 GB in total, of which log rotation keeps 40 MB.
const LINES: usize = 10_000_000;
const LINE_BYTES: usize = 100;
/// Lines that are read back.
const TAIL: usize = 200_000;
const IDLE_PODS: usize = 100;
/// Timeout for pod deletion.
const TIMEOUT: Duration = Duration::from_secs(60);
const SETTLE_TIME: Duration = Duration::from_secs(5);
const IDLE_TIME: Duration = Duration::from_secs(30);
/// Headroom in `--max-pods` beyond the measured pods.
const SPARE_PODS: usize = 20;

/// Runs the benchmark `runs` times, each in fresh sandboxes. Returns a Markdown table.
pub(crate) fn node(runs: usize, pods: usize) -> Result<String> {
    let mut figures = Figures::default();
    for run in 1..=runs {
        let sandbox = cluster(pods)?;
        enter(&sandbox, |runtime| runtime.block_on(measure_speed(&sandbox, &mut figures)))?;
        drop(sandbox);
        let sandbox = cluster(pods)?;
        enter(&sandbox, |runtime| runtime.block_on(measure_overhead(&sandbox, pods, &mut figures)))?;
        eprintln!("run {run} of {runs} is done");
    }
    Ok(figures.table())
}

fn cluster(pods: usize) -> Result<Sandbox> {
    let sandbox = Sandbox::new().context("the benchmark cannot run here")?;
    sandbox.import("v1")?;
    let max_pods = (pods + SPARE_PODS).to_string();
    sandbox.up().args(["--detach", "--max-pods", &max_pods]).timeout(Duration::from_secs(90)).run()?;
    Ok(sandbox)
}

fn enter(sandbox: &Sandbox, work: impl FnOnce(&Runtime) -> Result<()> + Send) -> Result<()> {
    let measured = sandbox.enter(|| work(&tokio::runtime::Builder::new_current_thread().enable_all().build()?));
    measured.with_context(|| sandbox.log())
}

async fn measure_speed(sandbox: &Sandbox, figures: &mut Figures) -> Result<()> {
    let client = wait_for_api(sandbox).await?;
    let mut pods = Pods::new(&client, 30).await?;
    pods.create("first").await?;
    pods.ready(&["first".to_owned()]).await?;

    let mut times = Vec::new();
    for number in 0..DELETED_PODS {
        let name = format!("short-{number}");
        pods.create(&name).await?;
        pods.ready(std::slice::from_ref(&name)).await?;
        let started = Instant::now();
        pods.delete(&name).await?;
        times.push(milliseconds(started, Instant::now()));
    }
    figures.add(POD_DELETION, percentile(&times, 50));

    let names: Vec<String> = (0..BURST_PODS).map(|number| format!("many-{number}")).collect();
    let posted = Instant::now();
    try_join_all(names.iter().map(|name| pods.create(name))).await?;
    pods.ready(&names).await?;
    figures.add(BURST, milliseconds(posted, Instant::now()));
    pods.clear("first").await?;

    figures.add(DEPLOYMENT, deployment(&client, &mut pods).await?);
    figures.add(EXEC, percentile(&exec_latencies(&client).await?, 50));
    figures.add(LOGS, logs(&client, &mut pods).await?);
    Ok(())
}

/// Returns the milliseconds until all replicas are Ready, after deleting the Deployment and its pods.
async fn deployment(client: &Client, pods: &mut Pods) -> Result<f64> {
    let api: Api<Deployment> = Api::default_namespaced(client.clone());
    let mut template = serving_pod("", 30);
    template["metadata"] = json!({"labels": {"app": "web"}});
    let web = json!({"metadata": {"name": "web"}, "spec": {
        "replicas": REPLICAS, "selector": {"matchLabels": {"app": "web"}}, "template": template,
    }});
    let started = Instant::now();
    api.create(&PostParams::default(), &serde_json::from_value(web)?).await?;
    pods.ready_with_prefix("web-", REPLICAS).await?;
    let time = milliseconds(started, Instant::now());
    drop(api.delete("web", &DeleteParams::background()).await?);
    // Leave the pods to garbage collection: the ReplicaSet would replace any deleted before it.
    let (all, web_pods) = (Api::<Pod>::default_namespaced(client.clone()), ListParams::default().labels("app=web"));
    let gone = async {
        while !all.list(&web_pods).await?.items.is_empty() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok::<_, anyhow::Error>(())
    };
    tokio::time::timeout(TIMEOUT, gone)
        .await
        .context("timed out waiting for the Deployment's pods to be deleted")??;
    Ok(time)
}

async fn exec_latencies(client: &Client) -> Result<Vec<f64>> {
    let api: Api<Pod> = Api::default_namespaced(client.clone());
    let mut times = Vec::new();
    for _ in 0..COMMANDS {
        let started = Instant::now();
        let mut command = api.exec("first", ["/testbox", "exit", "0"], &AttachParams::default()).await?;
        let status = command.take_status().context("no status")?.await.context("no exit status received")?;
        ensure!(status.status.as_deref() == Some("Success"), "{status:?}");
        times.push(milliseconds(started, Instant::now()));
    }
    Ok(times)
}

/// Returns the container log throughput in MB/s.
async fn logs(client: &Client, pods: &mut Pods) -> Result<f64> {
    let api: Api<Pod> = Api::default_namespaced(client.clone());
    let args = ["log".to_owned(), LINES.to_string(), LINE_BYTES.to_string()];
    let noisy = json!({"metadata": {"name": "noisy"}, "spec": {
        "restartPolicy": "Never", "containers": [{"name": "c", "image": "localhost/testbox:v1", "args": args}],
    }});
    api.create(&PostParams::default(), &serde_json::from_value(noisy)?).await?;
    let started = pods.phase("noisy", "Running").await?;
    let ended = pods.phase("noisy", "Succeeded").await?;
    let tail = LogParams { tail_lines: Some(i64::try_from(TAIL)?), ..LogParams::default() };
    let log = api.logs("noisy", &tail).await?;
    let numbers = log.lines().map(|line| line.parse::<usize>().unwrap_or(usize::MAX));
    ensure!(numbers.eq(LINES - TAIL..LINES), "lines are missing");
    let bytes = LINES * (LINE_BYTES + 1);
    Ok(bytes as f64 / 1e6 / ended.duration_since(started).as_secs_f64())
}

async fn measure_overhead(sandbox: &Sandbox, count: usize, figures: &mut Figures) -> Result<()> {
    let client = wait_for_api(sandbox).await?;
    let corten = u32::try_from(sandbox.pid()?)?;
    let mut pods = Pods::new(&client, 30).await?;
    pods.create("first").await?;
    pods.ready(&["first".to_owned()]).await?;
    tokio::time::sleep(SETTLE_TIME).await;
    let before = machine::pss(corten)?;
    for batch in [1..IDLE_PODS.min(count), IDLE_PODS.min(count)..count] {
        let names: Vec<String> = batch.clone().map(|number| format!("idle-{number}")).collect();
        try_join_all(names.iter().map(|name| pods.create(name))).await?;
        pods.ready(&names).await?;
        tokio::time::sleep(SETTLE_TIME).await;
        if batch.end == IDLE_PODS {
            let before = machine::cpu(corten)?;
            tokio::time::sleep(IDLE_TIME).await;
            figures.add(CPU, (machine::cpu(corten)? - before).as_secs_f64() / IDLE_TIME.as_secs_f64() * 100.0);
        }
    }
    let shims = machine::shims(&sandbox.dir().display().to_string());
    ensure!(shims.len() == count, "{} shims for {count} pods", shims.len());
    let shim_memory = shims.into_iter().map(machine::pss).sum::<Result<f64>>()?;
    figures.add(OVERHEAD, (shim_memory + machine::pss(corten)? - before) / count as f64);
    Ok(())
}
