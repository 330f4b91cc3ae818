//! Benchmark of the ingress proxy beside nginx and Traefik, each with 1,000 routes and an access log.

mod load;
mod peers;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_base::Clock;
use corten_e2e::cluster::TIMEOUT;
use corten_testkit::{Lan, Sandbox, eventually};
use http::Method;
use kube::Client;
use serde_json::{Value, json};

use super::figures::{Figure, Figures, percentile};
use super::first_light::{milliseconds, wait_for_api};
use super::machine;
use super::network::{create_all, send};

/// The figures of one protocol: Corten's rate and p99, and both relative to nginx and to Traefik.
const HTTP: [Figure; 6] = [
    Figure::without_goal(0, "HTTP requests", "/s"),
    Figure::at_least(1, "HTTP requests, of nginx's", "%", 100.0),
    Figure::at_least(2, "HTTP requests, of Traefik's", "%", 200.0),
    Figure::without_goal(3, "HTTP p99", "ms"),
    Figure::at_most(4, "HTTP p99, of nginx's", "%", 100.0),
    Figure::at_most(5, "HTTP p99, of Traefik's", "%", 100.0),
];
const HTTPS: [Figure; 6] = [
    Figure::without_goal(6, "HTTPS requests", "/s"),
    Figure::at_least(7, "HTTPS requests, of nginx's", "%", 100.0),
    Figure::at_least(8, "HTTPS requests, of Traefik's", "%", 200.0),
    Figure::without_goal(9, "HTTPS p99", "ms"),
    Figure::at_most(10, "HTTPS p99, of nginx's", "%", 100.0),
    Figure::at_most(11, "HTTPS p99, of Traefik's", "%", 100.0),
];
const CHANGE: Figure = Figure::at_most(12, "route change, from its request to the first response", "ms", 50.0);
const SLOWEST_CHANGE: Figure = Figure::without_goal(13, "the slowest of 20 changes", "ms");
const ROLLOUT_REQUESTS: Figure = Figure::without_goal(14, "requests during a rollout", "");
const ROLLOUT_FAILURES: Figure = Figure::at_most(15, "failed requests among them", "", 0.0);
const PROXY_MEMORY: Figure = Figure::without_goal(16, "memory of the proxy after the load (PSS)", "MiB");
const UNUSED: [Figure; 2] = [
    Figure::without_goal(17, "empty cluster: memory (PSS)", "MiB"),
    Figure::without_goal(19, "empty cluster: CPU in 30 s", "ms"),
];
const BASELINE: [Figure; 2] =
    [Figure::without_goal(18, "the baseline's memory", "MiB"), Figure::without_goal(20, "the baseline's CPU", "ms")];

const ROUTES: usize = 1000;
/// The host of the last route, which gets the load. h2load needs a name that resolves.
const HOST: &str = "localhost";
const CHANGES: usize = 20;
/// Alternating short samples cancel out changes in the machine's speed.
const SAMPLES_PER_RUN: usize = 3;
const SETTLE_TIME: Duration = Duration::from_secs(3);
const IDLE_TIME: Duration = Duration::from_secs(30);
const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";

/// Runs the benchmark `runs` times on one cluster. Returns a Markdown table.
pub(crate) fn ingress(runs: usize, baseline: Option<&Path>) -> Result<String> {
    let mut figures = Figures::default();
    if let Some(baseline) = baseline {
        for _ in 0..runs {
            empty_cluster(None, UNUSED, &mut figures)?;
            empty_cluster(Some(baseline), BASELINE, &mut figures)?;
        }
    }
    let lan = Lan::new(1).context("the benchmark cannot run here")?;
    lan.start(&[])?;
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    lan.server().enter(|| runtime()?.block_on(measure(&lan, runs, &mut figures)))?;
    Ok(figures.table())
}

fn empty_cluster(program: Option<&Path>, [memory, cpu]: [Figure; 2], figures: &mut Figures) -> Result<()> {
    let mut sandbox = Sandbox::new().context("the benchmark cannot run here")?;
    if let Some(program) = program {
        sandbox.set_program(program);
    }
    // The number of mapped pages depends on how the file entered the page cache.
    sandbox.copy_program()?;
    sandbox.start()?;
    std::thread::sleep(SETTLE_TIME);
    let pid = u32::try_from(sandbox.pid()?)?;
    let before = machine::cpu(pid)?;
    std::thread::sleep(IDLE_TIME);
    figures.add(cpu, machine::cpu(pid)?.saturating_sub(before).as_secs_f64() * 1000.0);
    figures.add(memory, machine::daemon_pss(&sandbox, pid)?);
    Ok(())
}

async fn measure(lan: &Lan, runs: usize, figures: &mut Figures) -> Result<()> {
    let (server, api) = (lan.server(), wait_for_api(lan.server()).await?);
    let tls = corten_e2e::upstream::test_pki()?.issue_server(HOST, &[HOST.to_owned()], &[], Clock::system().now())?;
    let peers = peers::start(lan, &tls.certificate, &tls.key)?;
    let data = json!({"tls.crt": tls.certificate, "tls.key": tls.key});
    let secret = json!({"metadata": {"name": "tls"}, "type": "kubernetes.io/tls", "stringData": data});
    send(&api, Method::POST, "/api/v1/namespaces/default/secrets", &secret).await?;
    create_routes(&api, lan.outside.address()).await?;
    for port in peers::HTTP_PORTS {
        eventually("the proxy serves its routes", TIMEOUT, || expect_success(port, HOST))?;
    }
    tokio::time::sleep(SETTLE_TIME).await;
    for run in 0..runs {
        for first in 0..SAMPLES_PER_RUN {
            compare(server, "http", peers::HTTP_PORTS, first, HTTP, figures)?;
            compare(server, "https", peers::HTTPS_PORTS, first, HTTPS, figures)?;
        }
        change_routes(&api, run, figures).await?;
        eprintln!("run {} of {runs} is done", run + 1);
    }
    drop(peers);
    figures.add(PROXY_MEMORY, machine::pss(machine::process_named(server, "corten-ingress")?)?);
    roll_out(server, runs, figures)
}

fn host(index: usize) -> String {
    if index + 1 == ROUTES { HOST.to_owned() } else { format!("r{index}.example.com") }
}

fn route(index: usize) -> Value {
    let (name, host) = (format!("r{index}"), host(index));
    let paths =
        json!([{"path": "/", "pathType": "Prefix", "backend": {"service": {"name": name, "port": {"number": 80}}}}]);
    let tls = (host == HOST).then(|| json!([{"hosts": [HOST], "secretName": "tls"}]));
    json!({
        "metadata": {"name": name, "annotations": {"ingress.corten.dev/ssl-redirect": "false"}},
        "spec": {"ingressClassName": "corten", "tls": tls, "rules": [{"host": host, "http": {"paths": paths}}]},
    })
}

async fn create_routes(api: &Client, backend: &str) -> Result<()> {
    let names = || (0..ROUTES).map(|index| format!("r{index}"));
    let service = |name| json!({"metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}});
    let slice = |name| {
        json!({
            "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
            "addressType": "IPv4", "ports": [{"port": 80}], "endpoints": [{"addresses": [backend]}],
        })
    };
    create_all(api, "/api/v1/namespaces/default/services", names().map(service)).await?;
    create_all(api, "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", names().map(slice)).await?;
    create_all(api, INGRESSES, (0..ROUTES).map(route)).await.map(drop)
}

fn expect_success(port: u16, host: &str) -> Result<()> {
    let (mut stream, mut response) = (TcpStream::connect(("127.0.0.1", port))?, String::new());
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").as_bytes())?;
    stream.read_to_string(&mut response)?;
    ensure!(response.starts_with("HTTP/1.1 200"), "port {port}: {response:.200}");
    Ok(())
}

/// Loads the three proxies in turn, starting with `first`.
fn compare(
    server: &Sandbox,
    scheme: &str,
    ports: [u16; 3],
    first: usize,
    rows: [Figure; 6],
    figures: &mut Figures,
) -> Result<()> {
    let (mut rates, mut latencies) = ([0.0; 3], [0.0; 3]);
    for index in (first..first + 3).map(|turn| turn % 3) {
        let url = format!("{scheme}://{HOST}:{}/", ports[index]);
        (rates[index], latencies[index]) = load::sample(server, &url)?;
    }
    let values = [rates, latencies].map(|[own, nginx, traefik]| [own, own / nginx * 100.0, own / traefik * 100.0]);
    rows.into_iter().zip(values.as_flattened()).for_each(|(figure, value)| figures.add(figure, *value));
    Ok(())
}

async fn change_routes(api: &Client, run: usize, figures: &mut Figures) -> Result<()> {
    let mut times = Vec::new();
    for index in 0..CHANGES {
        let (mut changed, host) = (route(index), format!("run{run}.{}", host(index)));
        changed["spec"]["rules"][0]["host"] = json!(host);
        tokio::time::sleep(Duration::from_millis(200)).await;
        ensure!(expect_success(80, &host).is_err(), "{host} is served before the change");
        let start = Instant::now();
        send(api, Method::PUT, &format!("{INGRESSES}/r{index}"), &changed).await?;
        while let Err(error) = expect_success(80, &host) {
            ensure!(start.elapsed() < TIMEOUT, "the change has no effect: {error}");
            std::thread::sleep(Duration::from_millis(1));
        }
        times.push(milliseconds(start, Instant::now()));
    }
    figures.add(CHANGE, percentile(&times, 50));
    figures.add(SLOWEST_CHANGE, percentile(&times, 100));
    Ok(())
}

/// Replaces three pods under full load. They exit at once on SIGTERM.
fn roll_out(server: &Sandbox, runs: usize, figures: &mut Figures) -> Result<()> {
    let kubectl = |words: &str| server.kubectl(words.split(' ')).run();
    server.import("v1")?;
    let container = json!({
        "name": "main", "image": "localhost/testbox:v1", "env": [{"name": "DRAIN_SECONDS", "value": "0"}],
        "readinessProbe": {"httpGet": {"path": "/ready", "port": 8080}, "periodSeconds": 1},
    });
    let template = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [container]}});
    let spec = json!({"replicas": 3, "selector": {"matchLabels": {"app": "web"}}, "template": template});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec});
    server.kubectl(["create", "-f", "-"]).input(deployment.to_string()).run()?;
    kubectl("expose deployment web --port=8080")?;
    kubectl("create ingress web --rule=web/*=web:8080")?;
    kubectl("rollout status deployment/web")?;
    eventually("the proxy serves the pods", TIMEOUT, || expect_success(80, "web"))?;
    for run in 0..runs {
        let [requests, failures] = load::during(server, "web", || {
            kubectl(&format!("set env deployment/web RUN={run}"))?;
            kubectl("rollout status deployment/web")?;
            std::thread::sleep(Duration::from_secs(1));
            Ok(())
        })?;
        figures.add(ROLLOUT_REQUESTS, requests);
        figures.add(ROLLOUT_FAILURES, failures);
    }
    Ok(())
}
