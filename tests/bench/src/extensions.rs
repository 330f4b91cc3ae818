//! Custom resources, CRDs and unused admission, beside kube-apiserver.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use corten_e2e::reference::Reference;
use futures::future::try_join_all;
use http::Method;
use http_body_util::BodyExt;
use serde_json::{Value, json};

use super::clients::fill;
use super::comparison::alternate;
use super::control_plane::Server;
use super::figures::{Figure, Figures, percentile};
use super::first_light::milliseconds;
use super::load::{Connection, JSON, Target};
use super::machine;
use super::objects::config_map;

const CREATE: [Figure; 3] = [
    Figure::without_goal(0, "create of 1 KiB custom resources, 64 clients", "/s"),
    Figure::without_goal(1, "the same, kube-apiserver", "/s"),
    Figure::at_least(2, "create rate relative to kube-apiserver", "x", 5.0),
];
const LIST: [Figure; 3] = [
    Figure::without_goal(3, "consistent list of these objects", "ms"),
    Figure::without_goal(4, "the same, kube-apiserver", "ms"),
    Figure::at_least(5, "list speed relative to kube-apiserver", "x", 5.0),
];
const ESTABLISH: [Figure; 3] = [
    Figure::without_goal(6, "public CRDs, first create to all Established", "ms"),
    Figure::without_goal(7, "the same, kube-apiserver", "ms"),
    Figure::at_most(8, "time relative to kube-apiserver", "%", 20.0),
];
const MEMORY: [Figure; 3] = [
    Figure::without_goal(9, "memory (PSS) that they add, after a list of each", "MiB"),
    Figure::without_goal(10, "the same, kube-apiserver without etcd", "MiB"),
    Figure::at_most(11, "memory relative to kube-apiserver", "%", 20.0),
];
const CONFIG_MAPS: [Figure; 3] = [
    Figure::without_goal(12, "create of 1 KiB ConfigMaps, no webhook or policy", "/s"),
    Figure::without_goal(13, "the same, kube-apiserver", "/s"),
    Figure::without_goal(14, "ConfigMap rate relative to kube-apiserver", "x"),
];
const BASELINE: Figure = Figure::without_goal(15, "create of ConfigMaps, baseline", "/s");
const BASELINE_RATIO: Figure = Figure::at_least(16, "ConfigMap rate relative to the baseline", "%", 95.0);

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const WIDGETS: &str = "/apis/bench.corten.dev/v1/namespaces/default/widgets";
const LISTS: usize = 9;
const TIMEOUT: Duration = Duration::from_secs(300);
/// Time for background work to end. kube-apiserver also delays creates during a CRD's first five seconds.
const SETTLE: Duration = Duration::from_secs(6);

/// Options of the extensions benchmark.
#[derive(clap::Args)]
pub(crate) struct ExtensionsArgs {
    /// Number of runs; medians are printed
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Number of custom resources, and of ConfigMaps
    #[arg(long, default_value_t = 5000)]
    objects: usize,
    /// A build of corten without webhooks and policies, with which ConfigMap creates are compared
    #[arg(long, value_name = "PATH")]
    baseline: Option<PathBuf>,
}

/// Runs the benchmark, each measurement on a fresh server. Returns a Markdown table.
pub(crate) fn extensions(args: &ExtensionsArgs) -> Result<String> {
    let reference = Reference::load()?;
    if reference.is_none() {
        eprintln!("skipped: the public CRDs, which need the reference data");
    }
    let mut figures = Figures::default();
    for run in 1..=args.runs {
        let mut add = |rows: [Figure; 3], values: [f64; 3]| {
            rows.into_iter().zip(values).for_each(|(figure, value)| figures.add(figure, value));
        };
        let [[create, list], [upstream_create, upstream_list]] = alternate(run, Server::UpstreamApi, |server| {
            measure(server, async |target, _| custom_resources(target, args.objects).await)
        })?;
        add(CREATE, [create, upstream_create, create / upstream_create]);
        add(LIST, [list, upstream_list, upstream_list / list]);
        if let Some(reference) = &reference {
            let [[time, memory], [upstream_time, upstream_memory]] = alternate(run, Server::UpstreamApi, |server| {
                measure(server, async |target, pid| public_definitions(target, pid, &reference.definitions).await)
            })?;
            add(ESTABLISH, [time, upstream_time, time / upstream_time * 100.0]);
            add(MEMORY, [memory, upstream_memory, memory / upstream_memory * 100.0]);
        }
        let config_maps = |server| {
            measure(server, async |target, _| {
                fill(target, "/api/v1/namespaces/default/configmaps", args.objects, config_map).await
            })
        };
        let [rate, upstream_rate] = alternate(run, Server::UpstreamApi, config_maps)?;
        add(CONFIG_MAPS, [rate, upstream_rate, rate / upstream_rate]);
        if let Some(program) = &args.baseline {
            let baseline = config_maps(Server::Baseline(program))?;
            figures.add(BASELINE, baseline);
            figures.add(BASELINE_RATIO, rate / baseline * 100.0);
        }
        eprintln!("run {run} of {} is done", args.runs);
    }
    Ok(figures.table())
}

/// Starts a server, and runs `work` with its address and process ID.
fn measure<T: Send>(server: Server<'_>, work: impl AsyncFnOnce(&Target, u32) -> Result<T> + Send) -> Result<T> {
    server.run(&[], async |plane| {
        tokio::time::sleep(SETTLE).await;
        work(&plane.target, plane.pids[0]).await
    })
}

pub(super) async fn define_widgets(target: &Target) -> Result<()> {
    let definition = serde_saphyr::from_str(include_str!("../manifests/bench-crd.yaml"))?;
    establish(target, &[definition]).await.map(drop)
}

/// Returns the create rate and the median time of a list.
async fn custom_resources(target: &Target, count: usize) -> Result<[f64; 2]> {
    define_widgets(target).await?;
    tokio::time::sleep(SETTLE).await;
    let rate = fill(target, WIDGETS, count, widget).await?;
    let (mut connection, mut times) = (target.connect().await?, Vec::new());
    for _ in 0..LISTS {
        let start = Instant::now();
        let size = connection.fetch(Method::GET, WIDGETS, JSON, Bytes::new()).await?;
        times.push(milliseconds(start, Instant::now()));
        ensure!(size > count * widget(0).to_string().len(), "the list has only {size} bytes");
    }
    Ok([rate, percentile(&times, 50)])
}

fn widget(number: usize) -> Value {
    let ports: Vec<Value> = (0..4).map(|index| json!({"name": format!("port-{index}"), "port": 80 + index})).collect();
    json!({"apiVersion": "bench.corten.dev/v1", "kind": "Widget", "metadata": {"name": format!("object-{number}")},
        "spec": {"replicas": 3, "ports": ports, "settings": {"a": "1", "b": "2"}, "text": "x".repeat(700)}})
}

/// Returns the time until all are established, and the added memory.
async fn public_definitions(target: &Target, pid: u32, definitions: &[Value]) -> Result<[f64; 2]> {
    let before = machine::pss(pid)?;
    let time = establish(target, definitions).await?;
    // Both servers may defer work until a kind is first used.
    let mut connection = target.connect().await?;
    for definition in definitions {
        let spec = &definition["spec"];
        let version = spec["versions"].as_array().into_iter().flatten().find(|version| version["storage"] == true);
        let segments = [&spec["group"], &version.context("no storage version")?["name"], &spec["names"]["plural"]];
        let path = format!("/apis/{}", segments.map(|segment| segment.as_str().unwrap_or_default()).join("/"));
        let start = Instant::now();
        // kube-apiserver responds with 429 until it has filled the kind's cache.
        while let Err(error) = connection.fetch(Method::GET, &path, JSON, Bytes::new()).await {
            ensure!(error.to_string().contains("429 Too Many Requests") && start.elapsed() < TIMEOUT, error);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    tokio::time::sleep(SETTLE).await;
    Ok([time, machine::pss(pid)? - before])
}

/// Creates definitions one after another, and returns the milliseconds until each is established.
async fn establish(target: &Target, definitions: &[Value]) -> Result<f64> {
    let bodies: Vec<Bytes> = definitions.iter().map(|definition| definition.to_string().into()).collect();
    let mut connection = target.connect().await?;
    let mut waits = Vec::new();
    for definition in definitions {
        let path = format!("{DEFINITIONS}/{}", definition["metadata"]["name"].as_str().context("no name")?);
        waits.push(wait_until_established(target.connect().await?, path));
    }
    let start = Instant::now();
    for body in bodies {
        connection.fetch(Method::POST, DEFINITIONS, JSON, body).await?;
    }
    tokio::time::timeout(TIMEOUT, try_join_all(waits)).await.context("the CRDs are not established")??;
    Ok(milliseconds(start, Instant::now()))
}

async fn wait_until_established(mut connection: Connection, path: String) -> Result<()> {
    /// The only part of the response that is kept, so that parsing takes little of the measured time.
    #[derive(serde::Deserialize)]
    struct Definition {
        status: Value,
    }
    loop {
        let body = connection.send(Method::GET, &path, JSON, Bytes::new()).await?.collect().await?.to_bytes();
        let Definition { status } = serde_json::from_slice(&body)?;
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        if conditions.any(|condition| condition["type"] == "Established" && condition["status"] == "True") {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
