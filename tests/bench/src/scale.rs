//! A large cluster of hollow nodes: convergence, API latency and the server's memory.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use corten_testkit::{Background, Sandbox};
use http::Method;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::control_plane::{ControlPlane, Server, TIMEOUT};
use super::figures::{Figure, Figures, percentile};
use super::first_light::milliseconds;
use super::machine;
use super::objects::{config_map, cordon_nodes, deployment};

const NODES_READY: Figure = Figure::without_goal(0, "until all nodes are Ready", "s");
const PODS_READY: Figure = Figure::without_goal(1, "until all pods are Ready", "s");
const LATENCY: Figure = Figure::at_most(2, "reads and writes of an object meanwhile, p99", "ms", 1000.0);
const MEMORY: Figure = Figure::at_most(3, "peak RSS of the server", "MiB", 1024.0);
const STEADY_CPU: Figure = Figure::at_most(4, "CPU of the server afterwards, of a core", "%", 30.0);

const REPLICAS: usize = 100;
/// Deployments per namespace. One namespace is rolled out at a time.
const DEPLOYMENTS: usize = 15;
const STEADY_TIME: Duration = Duration::from_secs(30);

/// Options of the scale benchmark.
#[derive(clap::Args)]
pub(crate) struct ScaleArgs {
    /// Number of hollow nodes
    #[arg(long, default_value_t = 2000)]
    nodes: usize,
    /// Number of pods; rounded up to a multiple of 1,500
    #[arg(long, default_value_t = 50_000)]
    pods: usize,
    /// Mount no service account tokens, so that the hollow nodes need less memory
    #[arg(long)]
    no_tokens: bool,
}

/// Runs the benchmark once. Returns a Markdown table.
pub(crate) fn scale(args: &ScaleArgs) -> Result<String> {
    Server::Corten.run(&["--cluster-cidr=10.64.0.0/10"], async |plane| {
        let (mut figures, start) = (Figures::default(), Instant::now());
        cordon_nodes(&plane.target).await?;
        let _hollow = start_hollow_nodes(plane.sandbox, args.nodes)?;
        figures.add(NODES_READY, start.elapsed().as_secs_f64());
        eprintln!("the nodes are Ready after {:.0?}", start.elapsed());

        let (start, mut latencies) = (Instant::now(), Vec::new());
        tokio::select! {
            result = roll_out(plane, args) => result?,
            result = probe(plane, &mut latencies) => result?,
        }
        figures.add(PODS_READY, start.elapsed().as_secs_f64());
        figures.add(LATENCY, percentile(&latencies, 99));
        let before = plane.cpu()?;
        tokio::time::sleep(STEADY_TIME).await;
        figures.add(STEADY_CPU, (plane.cpu()? - before).div_duration_f64(STEADY_TIME) * 100.0);
        let ready = ready_replicas(plane, "/apis/apps/v1/deployments").await?;
        ensure!(ready >= args.pods, "only {ready} pods are still Ready");
        figures.add(MEMORY, machine::memory(plane.pids[0], "VmHWM")?);
        Ok(figures.table())
    })
}

/// Returns the process and the directory of hollow nodes, once they are Ready.
pub(super) fn start_hollow_nodes(sandbox: &Sandbox, count: usize) -> Result<(Background, TempDir)> {
    let (log, files, start) = (sandbox.dir().join("hollow.log"), tempfile::tempdir_in("/dev/shm")?, Instant::now());
    let hollow = sandbox.inside([sandbox.program()]).args(["hollow", "--nodes", &count.to_string()]);
    let hollow = hollow.args(["--kubeconfig"]).args([sandbox.kubeconfig()]).args(["--data-dir"]).args([files.path()]);
    let hollow = sandbox.in_background(&hollow, &log)?;
    while !std::fs::read_to_string(&log)?.contains("are Ready") {
        ensure!(hollow.is_running()? && start.elapsed() < TIMEOUT, "{:.2000}", std::fs::read_to_string(&log)?);
        std::thread::sleep(Duration::from_millis(200));
    }
    Ok((hollow, files))
}

async fn roll_out(plane: &ControlPlane<'_>, args: &ScaleArgs) -> Result<()> {
    let (mut connection, batch) = (plane.target.connect().await?, DEPLOYMENTS * REPLICAS);
    for index in 1..=args.pods.div_ceil(batch) {
        let (path, start) = (format!("/apis/apps/v1/namespaces/team-{index}/deployments"), Instant::now());
        plane.create_namespace(&format!("team-{index}")).await?;
        for number in 0..DEPLOYMENTS {
            let mut deployment = deployment(&format!("web-{number}"), REPLICAS);
            if args.no_tokens {
                deployment["spec"]["template"]["spec"]["automountServiceAccountToken"] = false.into();
            }
            connection.json(Method::POST, &path, &deployment).await?;
        }
        while ready_replicas(plane, &path).await? < batch {
            ensure!(start.elapsed() < TIMEOUT, "the pods of team-{index} do not become Ready");
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
        let memory = machine::memory(plane.pids[0], "VmRSS")?;
        eprintln!("{} pods are Ready, the last {batch} in {:.1?}; {memory:.0} MiB", index * batch, start.elapsed());
    }
    Ok(())
}

async fn ready_replicas(plane: &ControlPlane<'_>, deployments: &str) -> Result<usize> {
    let list = plane.target.connect().await?.json(Method::GET, deployments, &Value::Null).await?;
    let ready =
        list["items"].as_array().into_iter().flatten().filter_map(|item| item["status"]["readyReplicas"].as_u64());
    Ok(ready.sum::<u64>().try_into()?)
}

/// Records the latency of ten requests per second. Returns only an error.
async fn probe(plane: &ControlPlane<'_>, latencies: &mut Vec<f64>) -> Result<()> {
    const MAPS: &str = "/api/v1/namespaces/default/configmaps";
    let mut connection = plane.target.connect().await?;
    connection.json(Method::POST, MAPS, &config_map(0)).await?;
    let mut tick = tokio::time::interval(Duration::from_millis(100));
    loop {
        let patch = json!({"data": {"number": latencies.len().to_string()}});
        for (method, body) in [(Method::PATCH, patch), (Method::GET, Value::Null)] {
            tick.tick().await;
            let start = Instant::now();
            connection.json(method, &format!("{MAPS}/object-0"), &body).await?;
            latencies.push(milliseconds(start, Instant::now()));
        }
    }
}
