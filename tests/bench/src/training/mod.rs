//! The workload from which `cargo xtask dist` takes the profile of the server. It has other objects and proportions than
//! the benchmarks, and fixed counts, so that the profile does not depend on the machine's speed.

mod requests;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use corten_base::Clock;
use corten_e2e::servers::{block_on, leader};
use corten_grpc::etcd::kv_client::KvClient;
use corten_grpc::etcd::{PutRequest, RangeRequest};
use corten_testkit::{Lan, Sandbox, eventually};
use futures::future::try_join_all;
use serde_json::json;

use super::load::{Protocol, Target};
use super::scale::start_hollow_nodes;

/// The index of the worker, after the three servers.
const WORKER: usize = 3;
const ETCD_PORT: u16 = 2379;
const ETCD_CLIENTS: usize = 24;
const HOLLOW_NODES: usize = 40;
/// An instrumented server is several times slower.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Options of the training.
#[derive(clap::Args)]
pub(crate) struct TrainingArgs {
    /// The directory whose subdirectory `live` receives the counters of an instrumented server. Those of an idle server
    /// and an idle worker are copied to `server` and `worker`.
    #[arg(long)]
    pub(crate) profiles: Option<PathBuf>,
    /// Objects of each kind; the other counts are in proportion
    #[arg(long, default_value_t = 300)]
    pub(crate) objects: usize,
    /// How long the new cluster stays idle, for its periodic work to run
    #[arg(long, default_value_t = 75)]
    pub(crate) idle_seconds: u64,
}

/// Runs the workload.
pub(crate) fn train(args: &TrainingArgs) -> Result<()> {
    let lan = Lan::new(WORKER + 1).context("the training cannot run here")?;
    let server = lan.server();
    start_idle(&lan, args)?;
    kubectl(server, "create namespace training")?;
    eprintln!("an application behind an Ingress");
    serve_application(&lan, args.objects)?;
    eprintln!("API requests");
    for (protocol, count) in [(Protocol::Http2, args.objects), (Protocol::Http1, args.objects.div_ceil(5))] {
        block_on(server, async || requests::send(&Target::from_sandbox(server, protocol).await?, count).await)?;
    }
    eprintln!("rollouts on hollow nodes");
    roll_out(&lan, args.objects)?;
    eprintln!("three servers");
    replicate(&lan, args.objects)
}

fn kubectl(server: &Sandbox, words: &str) -> Result<String> {
    server.kubectl(words.split(' ')).timeout(TIMEOUT).run()
}

/// Starts a server and a worker, and records which code each needs when it is idle.
fn start_idle(lan: &Lan, args: &TrainingArgs) -> Result<()> {
    const SERVER: &str = "server.profraw";
    lan.start_servers(1, &[&format!("--etcd-listen={}:{ETCD_PORT}", lan.server().address())])?;
    let counters = args.profiles.as_deref().map(|profiles| Ok::<_, anyhow::Error>((profiles, only_file(profiles)?)));
    let counters = counters.transpose()?;
    if let Some((_, shared)) = &counters {
        // All processes count in one mapped file. After this, the worker creates a new one.
        fs::rename(shared, shared.with_file_name(SERVER))?;
    }
    lan.join(&lan.hosts[WORKER])?;
    std::thread::sleep(Duration::from_secs(args.idle_seconds));
    if let Some((profiles, shared)) = counters {
        fs::copy(shared.with_file_name(SERVER), profiles.join("server"))?;
        fs::copy(shared, profiles.join("worker"))?;
    }
    Ok(())
}

fn only_file(profiles: &Path) -> Result<PathBuf> {
    let live = profiles.join("live");
    let files = fs::read_dir(&live)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    let [file] =
        files.try_into().ok().with_context(|| format!("expected one file of counters in {}", live.display()))?;
    Ok(file)
}

fn serve_application(lan: &Lan, objects: usize) -> Result<()> {
    let server = lan.server();
    [server, &lan.hosts[WORKER]].iter().try_for_each(|host| host.import("v1").map(drop))?;
    corten_e2e::cluster::apply(server, "web.yaml")?;
    let tls = corten_e2e::upstream::test_pki()?.issue_server(
        "localhost",
        &["localhost".into()],
        &[],
        Clock::system().now(),
    )?;
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "tls", "namespace": "demo"},
        "type": "kubernetes.io/tls", "stringData": {"tls.crt": tls.certificate, "tls.key": tls.key}});
    server.kubectl(["create", "-f", "-"]).input(secret.to_string()).run()?;
    let route = "--rule=localhost/*=web:80,tls=tls --annotation=ingress.corten.dev/ssl-redirect=false";
    kubectl(server, &format!("-n demo create ingress web {route}"))?;
    kubectl(server, "-n demo rollout status deployment/web")?;
    let load = |scheme: &str, version: &[&str], count: usize| {
        let (requests, url) = (format!("-n{count}"), format!("{scheme}://localhost/"));
        let h2load = server.inside(["h2load", &requests, &format!("-c{}", count.min(16)), &url]).args(version);
        let report = h2load.timeout(TIMEOUT).run()?;
        ensure!(report.contains(&format!("status codes: {count} 2xx")), "requests to {url} failed: {report}");
        Ok(())
    };
    eventually("the proxy serves the pods", TIMEOUT, || load("https", &["--h1"], 1))?;
    for (scheme, version) in [("http", &["--h1"][..]), ("https", &["--h1"]), ("https", &["-m4"])] {
        load(scheme, version, objects * 50)?;
    }
    kubectl(server, "-n demo wait --for=condition=Ready pod/client")?;
    kubectl(server, &format!("-n demo exec client -- /testbox get http://web/ {objects}"))?;
    kubectl(server, "-n demo logs deployment/web")?;
    kubectl(server, "-n demo rollout restart deployment/web")?;
    kubectl(server, "-n demo rollout status deployment/web")?;
    kubectl(server, "delete namespace demo").map(drop)
}

fn roll_out(lan: &Lan, replicas: usize) -> Result<()> {
    let server = lan.server();
    kubectl(server, &format!("cordon {} {}", server.node_name(), lan.hosts[WORKER].node_name()))?;
    let hollow = start_hollow_nodes(server, HOLLOW_NODES)?;
    let names = ["frontend", "orders", "payments"];
    for name in names {
        kubectl(server, &format!("create deployment {name} --image=localhost/{name}:1 --replicas={replicas}"))?;
        kubectl(server, &format!("expose deployment {name} --port=80"))?;
    }
    for change in [
        "set resources deployment --all --requests=cpu=10m,memory=32Mi",
        "delete deployments --all --cascade=foreground",
    ] {
        names.iter().try_for_each(|name| kubectl(server, &format!("rollout status deployment/{name}")).map(drop))?;
        kubectl(server, "get pods --output=wide")?;
        kubectl(server, change)?;
    }
    drop(hollow);
    Ok(())
}

/// Joins two servers, and writes through a follower's API and through the etcd API.
fn replicate(lan: &Lan, objects: usize) -> Result<()> {
    let (server, others) = (lan.server(), &lan.hosts[1..WORKER]);
    others.iter().try_for_each(|host| lan.join_server(host).map(drop))?;
    leader(&lan.hosts[..WORKER])?;
    block_on(&lan.outside, async || {
        requests::send(&Target::from_sandbox(&others[0], Protocol::Http2).await?, objects.div_ceil(3)).await?;
        let target = Target::from_sandbox(server, Protocol::Http2).await?;
        let clients = (0..ETCD_CLIENTS).map(async |id| {
            let mut client = KvClient::new(target.grpc(ETCD_PORT).await?);
            for number in 0..objects {
                let key = bytes::Bytes::from(format!("/services/{id}/instances/{}", number % 20));
                let value = vec![b'v'; 100 + number % 900].into();
                client.put(PutRequest { key: key.clone(), value, ..PutRequest::default() }).await?;
                client.range(RangeRequest { key, ..RangeRequest::default() }).await?;
            }
            anyhow::Ok(())
        });
        try_join_all(clients).await.map(drop)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_request_of_the_training_succeeds() {
        if Sandbox::new().is_some() {
            train(&TrainingArgs { profiles: None, objects: 3, idle_seconds: 0 }).unwrap();
        }
    }
}
