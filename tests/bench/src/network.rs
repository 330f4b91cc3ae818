//! Benchmark of a server and a worker: joining, idle memory, the overlay, Services and NetworkPolicies.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{TIMEOUT, create_pod, get, kubectl, processes};
use corten_testkit::{Lan, Sandbox, eventually};
use futures::{StreamExt, TryStreamExt, stream};
use kube::Client;
use serde_json::{Value, json};

use super::figures::{Figure, Figures, percentile};
use super::first_light::{milliseconds, wait_for_api};
use super::machine;
use super::traffic::{self, Sink, in_namespace};
use super::tunnel::Tunnel;

const JOIN: Figure = Figure::at_most(0, "corten join to node Ready", "ms", 1000.0);
const MEMORY: Figure = Figure::at_most(1, "idle memory of a worker and its corten-dns (PSS)", "MiB", 30.0);
const BARE: Figure = Figure::without_goal(2, "one TCP stream between the nodes", "Gbit/s");
const MANUAL: Figure = Figure::without_goal(3, "the same through a tunnel that was set up by hand", "Gbit/s");
const OVERLAY: Figure = Figure::at_least(4, "one TCP stream between their pods, of that", "%", 90.0);
const WRITE: Figure = Figure::without_goal(5, "update of an EndpointSlice among 5,000 Services", "ms");
const APPLIED: Figure = Figure::at_most(6, "from its request to the first redirected connection", "ms", 5.0);
const RATE: Figure = Figure::without_goal(7, "connections between pods without policies", "/s");
const POLICY_RATE: Figure = Figure::at_least(8, "with 1,000 policies that select both pods, of that", "%", 90.0);

const SERVICES: usize = 5000;
const POLICIES: usize = 1000;
const ENDPOINT_CHANGES: usize = 100;
const PORT: u16 = 9000;
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// Alternating short samples cancel out changes in the machine's speed.
const SAMPLES: usize = 9;
const SAMPLE_TIME: Duration = Duration::from_millis(400);
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/demo/endpointslices";
const NETWORK_POLICIES: &str = "/apis/networking.k8s.io/v1/namespaces/demo/networkpolicies";

/// A machine or pod with a [`Sink`].
struct Peer {
    namespace: PathBuf,
    address: SocketAddr,
    id: u8,
    _sink: Sink,
}

impl Peer {
    fn start(pid: i32, address: &str, id: u8) -> Result<Self> {
        let namespace = PathBuf::from(format!("/proc/{pid}/ns/net"));
        let sink = Sink::start(&namespace, PORT, id)?;
        Ok(Self { namespace, address: SocketAddr::new(address.parse()?, PORT), id, _sink: sink })
    }

    fn pod(server: &Sandbox, name: &str, node: &str, id: u8) -> Result<Self> {
        let containers = json!([{"name": "main", "image": "localhost/testbox:v1"}]);
        create_pod(server, name, &json!({"nodeName": node, "containers": containers}))?;
        kubectl(server, &["wait", "--for=condition=Ready", "--timeout=30s", "pod", name])?;
        let status = get(server, &["pod", name])?["status"].take();
        let container = status["containerStatuses"][0]["containerID"].as_str().and_then(|id| id.rsplit('/').next());
        let pid = *processes(container.unwrap_or_default())?.first().context("the pod has no process")?;
        Self::start(pid, status["podIP"].as_str().unwrap_or_default(), id)
    }

    fn measure(&self, target: &Self, test: fn(SocketAddr, Duration) -> Result<f64>) -> Result<f64> {
        in_namespace(&self.namespace, || test(target.address, SAMPLE_TIME))
    }
}

/// Runs the benchmark `runs` times, each on new machines. Returns a Markdown table.
pub(crate) fn network(runs: usize, overlay: &str, throughput_only: bool) -> Result<String> {
    let mut figures = Figures::default();
    for run in 1..=runs {
        let mut lan = Lan::new(2).context("the benchmark cannot run here")?;
        lan.hosts[1].copy_program()?;
        lan.server().enter(|| {
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(measure(
                &lan,
                overlay,
                throughput_only,
                &mut figures,
            ))
        })?;
        eprintln!("run {run} of {runs} is done");
    }
    Ok(figures.table())
}

async fn measure(lan: &Lan, overlay: &str, throughput_only: bool, figures: &mut Figures) -> Result<()> {
    let (server, worker) = (lan.server(), &lan.hosts[1]);
    server.import("v1")?;
    server.up().args(["--detach", "--overlay", overlay]).run()?;
    let join = worker.join(&server.url()).args(["--token", server.token(["create"]).run()?.trim()]);
    let start = Instant::now();
    join.run()?;
    figures.add(JOIN, milliseconds(start, Instant::now()));
    tokio::time::sleep(SETTLE_TIME).await;
    figures.add(MEMORY, machine::daemon_pss(worker, u32::try_from(worker.pid()?)?)?);

    kubectl(server, &["create", "namespace", "demo"])?;
    let (from_node, to_node) =
        (Peer::start(worker.pid()?, worker.address(), 0)?, Peer::start(server.pid()?, server.address(), 0)?);
    let client = Peer::pod(server, "client", worker.node_name(), 0)?;
    let backends = [Peer::pod(server, "a", server.node_name(), 1)?, Peer::pod(server, "b", server.node_name(), 2)?];
    let tunnel = Tunnel::set_up(overlay, [server, worker])?;
    let through_tunnel = || traffic::throughput(SocketAddr::new(tunnel.address.parse()?, PORT), SAMPLE_TIME);
    let mut samples = Vec::new();
    for _ in 0..SAMPLES {
        let bare = from_node.measure(&to_node, traffic::throughput)?;
        let manual = in_namespace(&from_node.namespace, through_tunnel)?;
        samples.push([bare, manual, client.measure(&backends[0], traffic::throughput)? / manual * 100.0]);
    }
    for (column, figure) in [BARE, MANUAL, OVERLAY].into_iter().enumerate() {
        figures.add(figure, percentile(&Vec::from_iter(samples.iter().map(|sample| sample[column])), 50));
    }
    if throughput_only {
        return Ok(());
    }

    let api = wait_for_api(server).await?;
    policies(&api, &client, &backends[0], figures).await?;
    services(&api, &client, &backends, figures).await
}

pub(super) async fn send(api: &Client, method: http::Method, path: &str, body: &Value) -> Result<Value> {
    let request = http::Request::builder().method(method).uri(path).header("content-type", "application/json");
    Ok(api.request(request.body(body.to_string().into_bytes())?).await?)
}

pub(super) async fn create_all(api: &Client, path: &str, objects: impl Iterator<Item = Value>) -> Result<Vec<Value>> {
    let requests = objects.map(|object| async move { send(api, http::Method::POST, path, &object).await });
    stream::iter(requests).buffered(32).try_collect().await
}

async fn policies(api: &Client, client: &Peer, backend: &Peer, figures: &mut Figures) -> Result<()> {
    // Only the last policy allows the connections, so they succeed only when all policies are in force.
    let policy = |index: usize| {
        let port = if index + 1 == POLICIES { usize::from(PORT) } else { 20_000 + 2 * index };
        let (peers, ports) = (json!([{"podSelector": {}}]), json!([{"port": port}]));
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": format!("p{index}")}, "spec": {
            "podSelector": {}, "ingress": [{"from": peers, "ports": ports}], "egress": [{"to": peers, "ports": ports}],
        }})
    };
    let rate = || {
        std::thread::sleep(SETTLE_TIME);
        let samples = (0..SAMPLES).map(|_| client.measure(backend, traffic::connection_rate));
        anyhow::Ok(percentile(&samples.collect::<Result<Vec<_>>>()?, 50))
    };
    let wait_until_open = |expected: bool| {
        let http = SocketAddr::new(backend.address.ip(), 8080);
        let is_open = || Ok(std::net::TcpStream::connect_timeout(&http, Duration::from_millis(300)).is_ok());
        eventually("the policies take effect", TIMEOUT, || {
            ensure!(in_namespace(&client.namespace, is_open)? == expected, "port 8080 is unchanged");
            Ok(())
        })
    };
    let before = rate()?;
    create_all(api, NETWORK_POLICIES, (0..POLICIES - 1).map(policy)).await?;
    wait_until_open(false)?;
    send(api, http::Method::POST, NETWORK_POLICIES, &policy(POLICIES - 1)).await?;
    in_namespace(&client.namespace, || traffic::wait_for(backend.address, backend.id, TIMEOUT))?;
    let with_policies = rate()?;
    send(api, http::Method::DELETE, NETWORK_POLICIES, &json!({})).await?;
    wait_until_open(true)?;
    let without = f64::midpoint(before, rate()?);
    figures.add(RATE, without);
    figures.add(POLICY_RATE, with_policies / without * 100.0);
    Ok(())
}

async fn services(api: &Client, client: &Peer, backends: &[Peer; 2], figures: &mut Figures) -> Result<()> {
    let service = |index: usize| json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": format!("s{index}")}, "spec": {"ports": [{"port": 80}]}});
    let slice = |index: usize, backend: &Peer| {
        json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {"name": format!("s{index}"), "labels": {"kubernetes.io/service-name": format!("s{index}")}},
            "ports": [{"name": "", "port": PORT}], "endpoints": [{"addresses": [backend.address.ip()]}],
        })
    };
    let created = create_all(api, "/api/v1/namespaces/demo/services", (0..SERVICES).map(service)).await?;
    create_all(api, SLICES, (0..SERVICES).map(|index| slice(index, &backends[0]))).await?;
    tokio::time::sleep(SETTLE_TIME).await;
    let (mut writes, mut applied) = (Vec::new(), Vec::new());
    for index in (0..SERVICES).step_by(SERVICES / ENDPOINT_CHANGES) {
        let target = SocketAddr::new(created[index]["spec"]["clusterIP"].as_str().unwrap_or_default().parse()?, 80);
        in_namespace(&client.namespace, || traffic::wait_for(target, backends[0].id, TIMEOUT))?;
        let (namespace, id) = (client.namespace.clone(), backends[1].id);
        let probe = std::thread::spawn(move || in_namespace(&namespace, || traffic::wait_for(target, id, TIMEOUT)));
        tokio::time::sleep(Duration::from_millis(20)).await;
        let start = Instant::now();
        send(api, http::Method::PUT, &format!("{SLICES}/s{index}"), &slice(index, &backends[1])).await?;
        writes.push(milliseconds(start, Instant::now()));
        applied.push(milliseconds(start, probe.join().ok().context("the probe panicked")??));
    }
    figures.add(WRITE, percentile(&writes, 50));
    figures.add(APPLIED, percentile(&applied, 50));
    Ok(())
}
