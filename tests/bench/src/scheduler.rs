//! Scheduling beside upstream. Pods are created while the scheduler runs, and nodes are API objects only.

use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::try_join;
use http::Method;
use serde_json::{Value, json};

use super::clients::{Call, Clients, Watcher};
use super::comparison::{Comparison, Goals, Row};
use super::control_plane::{ControlPlane, Cost, WITHOUT_HEARTBEATS};
use super::load::{JSON, PROTOBUF};
use super::objects::{create_nodes, pod_template};

const PODS: &str = "/api/v1/namespaces/bench/pods";
const BOUND: &str = "fieldSelector=spec.nodeName!%3D";
/// Pods per application.
const REPLICAS: usize = 300;
const SEQUENTIAL_TIME: Duration = Duration::from_secs(5);

/// Options of the scheduler benchmark.
#[derive(clap::Args)]
pub(crate) struct SchedulerArgs {
    #[command(flatten)]
    comparison: Comparison,
    /// Number of nodes
    #[arg(long, default_value_t = 5000)]
    nodes: usize,
    /// Number of pods without constraints; a tenth as many have constraints
    #[arg(long, default_value_t = 30_000)]
    pods: usize,
}

/// Runs the benchmark. Returns a Markdown table.
pub(crate) fn scheduler(args: &SchedulerArgs) -> Result<String> {
    args.comparison.table(|server| {
        server.run(WITHOUT_HEARTBEATS, async |plane| {
            plane.create_namespace("bench").await?;
            create_nodes(&plane.target, args.nodes).await?;
            let row =
                |name: &str, min_rate, cost| Row { name: name.into(), goals: Goals { min_rate, max_cpu: None }, cost };
            let plain = |number| pod("plain", number);
            let first = burst(plane, args.pods, plain).await?;
            eprintln!("{} of {} pods have a Scheduled event", scheduled_events(plane).await?, args.pods);
            Ok(vec![
                row("pods without constraints", Some(8.0), first),
                row("pods with topology spread and anti-affinity", None, burst(plane, args.pods / 10, spread).await?),
                row("one pod at a time", None, sequential(plane).await?),
            ])
        })
    })
}

/// Both schedulers drop events that they cannot write in time, which is cheaper.
async fn scheduled_events(plane: &ControlPlane<'_>) -> Result<usize> {
    let path = "/api/v1/namespaces/bench/events?fieldSelector=reason%3DScheduled";
    let list = plane.target.connect().await?.json(Method::GET, path, &Value::Null).await?;
    Ok(list["items"].as_array().map_or(0, Vec::len))
}

fn pod(prefix: &str, number: usize) -> Value {
    let mut pod = pod_template(&format!("{prefix}-{}", number / REPLICAS));
    pod["metadata"]["name"] = format!("{prefix}-{number}").into();
    pod
}

/// A pod with a zone spread constraint and hostname anti-affinity to its own application.
fn spread(number: usize) -> Value {
    let mut pod = pod("spread", number);
    let selector = json!({"matchLabels": pod["metadata"]["labels"]});
    pod["spec"]["topologySpreadConstraints"] = json!([{"topologyKey": "topology.kubernetes.io/zone", "maxSkew": 1,
        "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector}]);
    pod["spec"]["affinity"] = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
        {"topologyKey": "kubernetes.io/hostname", "labelSelector": selector}]}});
    pod
}

/// Measures from the first create to the last binding.
async fn burst(plane: &ControlPlane<'_>, count: usize, pod: fn(usize) -> Value) -> Result<Cost> {
    let creates = (0..count).map(|number| Call::post(PODS, &pod(number))).collect();
    let mut clients = Clients::connect(&plane.target).await?;
    let mut bound = Watcher::open(&plane.target, PODS, BOUND, PROTOBUF).await?;
    plane.measure(async { Ok(try_join(clients.send(JSON, &creates), bound.wait_for(count)).await?.0) }).await
}

/// Creates each pod when the previous one is bound, so that the rate is the inverse of the latency.
async fn sequential(plane: &ControlPlane<'_>) -> Result<Cost> {
    let mut connection = plane.target.connect().await?;
    let mut bound = Watcher::open(&plane.target, PODS, BOUND, PROTOBUF).await?;
    let work = async {
        let (start, mut count) = (Instant::now(), 0);
        while start.elapsed() < SEQUENTIAL_TIME {
            connection.json(Method::POST, PODS, &pod("single", count)).await?;
            count = bound.wait_for(count + 1).await?;
        }
        Ok(count)
    };
    plane.measure(work).await
}
