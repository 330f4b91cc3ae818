//! The memory of a server when idle, under large requests, and after load.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use corten_testkit::Sandbox;
use futures::future::join_all;
use http::Method;
use serde_json::{Value, json};

use super::clients::{Watcher, fill};
use super::control_plane::{ControlPlane, Server, enter};
use super::figures::{Figure, Figures};
use super::load::JSON;
use super::machine;
use super::objects::{config_map, cordon_nodes, deployment, gated_pod};

const IDLE: Figure = Figure::at_most(0, "idle server and its DNS server (PSS)", "MiB", 50.0);
const IDLE_CPU: Figure = Figure::at_most(1, "their CPU, of a core", "%", 0.3);
const REWRITES: [(usize, Figure); 2] = [
    (300, Figure::at_most(2, "peak RSS after 300 writes of a 1 MB ConfigMap", "MiB", 150.0)),
    (2700, Figure::at_most(3, "after 3,000 writes", "MiB", 150.0)),
];
const LARGE: Figure = Figure::at_most(4, "peak RSS with 64 clients that send pods with many containers", "MiB", 256.0);
const LOADED: Figure = Figure::without_goal(5, "anonymous memory with 20,000 objects", "MiB");
const RELEASED: Figure = Figure::at_most(6, "two minutes after their deletion", "MiB", 30.0);

const IDLE_TIME: Duration = Duration::from_secs(30);
const MAPS: &str = "/api/v1/namespaces/bench/configmaps";
const PODS: &str = "/api/v1/namespaces/bench/pods";

/// A measurement of the footprint benchmark.
#[derive(Clone, Copy, clap::ValueEnum)]
pub(crate) enum Footprint {
    /// An empty cluster
    Idle,
    /// Repeated writes of a large object
    Rewrites,
    /// Concurrent requests that are large once decoded
    Requests,
    /// The memory that remains after load
    Release,
}

/// Runs the measurements, each on a fresh server. Returns a Markdown table.
pub(crate) fn footprint(runs: usize, parts: &[Footprint]) -> Result<String> {
    let mut figures = Figures::default();
    for part in (0..runs).flat_map(|_| parts) {
        match part {
            Footprint::Idle => idle(&mut figures),
            Footprint::Rewrites => Server::Corten.run(&[], async |plane| rewrites(plane, &mut figures).await),
            Footprint::Requests => Server::Corten.run(&[], async |plane| large_requests(plane, &mut figures).await),
            Footprint::Release => Server::Corten.run(&[], async |plane| release(plane, &mut figures).await),
        }?;
    }
    Ok(figures.table())
}

fn idle(figures: &mut Figures) -> Result<()> {
    let mut sandbox = Sandbox::new().context("the benchmark cannot run here")?;
    // No other process shares the pages of a copy.
    sandbox.copy_program()?;
    sandbox.start()?;
    std::thread::sleep(IDLE_TIME);
    let pid = sandbox.pid()?.try_into()?;
    enter(&sandbox, vec![pid, machine::process_named(&sandbox, "corten-dns")?], async |plane| {
        let before = plane.cpu()?;
        tokio::time::sleep(IDLE_TIME).await;
        figures.add(IDLE_CPU, (plane.cpu()? - before).div_duration_f64(IDLE_TIME) * 100.0);
        figures.add(IDLE, machine::daemon_pss(plane.sandbox, pid)?);
        Ok(())
    })
}

async fn rewrites(plane: &ControlPlane<'_>, figures: &mut Figures) -> Result<()> {
    plane.create_namespace("bench").await?;
    let mut connection = plane.target.connect().await?;
    connection.json(Method::POST, MAPS, &config_map(0)).await?;
    // A client that never reads its watch must not hold the old versions.
    let _stalled = Watcher::open(&plane.target, MAPS, "", JSON).await?;
    for (count, figure) in REWRITES {
        for number in 0..count {
            let mut object = config_map(0);
            object["data"]["key"] = format!("{number:010}").repeat(100_000).into();
            connection.fetch(Method::PUT, &format!("{MAPS}/object-0"), JSON, object.to_string().into()).await?;
        }
        figures.add(figure, machine::memory(plane.pids[0], "VmHWM")?);
    }
    Ok(())
}

async fn large_requests(plane: &ControlPlane<'_>, figures: &mut Figures) -> Result<()> {
    plane.create_namespace("bench").await?;
    for count in [1000, 3000, 10_000, 30_000, 100_000, 1_000_000] {
        let pod = json!({"metadata": {"name": "large"}, "spec": {"containers": vec![json!({}); count]}});
        let body = Bytes::from(pod.to_string());
        let send = async |_| plane.target.connect().await?.fetch(Method::POST, PODS, JSON, body.clone()).await;
        for result in join_all((0..64).map(send)).await {
            let error = result.err().context("an invalid pod was accepted")?.to_string();
            ensure!([": 413 ", ": 422 ", ": 429 "].iter().any(|code| error.contains(code)), "{error:.500}");
        }
    }
    figures.add(LARGE, machine::memory(plane.pids[0], "VmHWM")?);
    Ok(())
}

async fn release(plane: &ControlPlane<'_>, figures: &mut Figures) -> Result<()> {
    let target = &plane.target;
    plane.create_namespace("bench").await?;
    cordon_nodes(target).await?;
    fill(target, MAPS, 7000, config_map).await?;
    fill(target, PODS, 5000, gated_pod).await?;
    // Each of these comes with three more objects, and with events.
    let name = |number| format!("web-{number}");
    fill(target, "/apis/apps/v1/namespaces/bench/deployments", 1000, |number| deployment(&name(number), 2)).await?;
    let service = |number| json!({"metadata": {"name": name(number)}, "spec": {"selector": {"app": name(number)}, "ports": [{"port": 80}]}});
    fill(target, "/api/v1/namespaces/bench/services", 1000, service).await?;
    let mut connection = target.connect().await?;
    for path in ["/openapi/v2", "/openapi/v3/api/v1", "/openapi/v3/apis/apps/v1", "/metrics"] {
        connection.fetch(Method::GET, path, "*/*", Bytes::new()).await?;
    }
    plane.wait_until_idle().await?;
    figures.add(LOADED, machine::memory(plane.pids[0], "RssAnon")?);
    connection.json(Method::DELETE, "/api/v1/namespaces/bench", &Value::Null).await?;
    let wait = plane.sandbox.kubectl(["wait", "--for=delete", "namespace/bench", "--timeout=5m"]);
    wait.timeout(Duration::from_secs(330)).run()?;
    tokio::time::sleep(Duration::from_secs(120)).await;
    figures.add(RELEASED, machine::memory(plane.pids[0], "RssAnon")?);
    Ok(())
}
