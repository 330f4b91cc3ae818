//! Three members of Corten, then three of etcd on the same machines, with the same client and TLS everywhere.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use corten_e2e::cluster::TIMEOUT;
use corten_e2e::servers::{Api, block_on, leader};
use corten_grpc::etcd::kv_client::KvClient;
use corten_grpc::etcd::maintenance_client::MaintenanceClient;
use corten_grpc::etcd::{PutRequest, StatusRequest};
use corten_testkit::{Background, Lan, Sandbox};
use futures::StreamExt;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use http::Method;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::figures::{Figure, Figures};
use crate::first_light::milliseconds;
use crate::load::{Protocol, Target};
use crate::machine;

/// For each number of clients: Corten, etcd, and their ratio.
const PUTS: [(usize, [Figure; 3]); 3] = [
    (1, put_figures(0, "puts of 256 bytes, 1 client", 100.0)),
    (16, put_figures(3, "puts, 16 clients", 150.0)),
    (128, put_figures(6, "puts, 128 clients", 250.0)),
];
const WRITES: Figure = Figure::at_most(9, "kill -9 of the leader to the next put", "ms", 2000.0);
const ETCD_WRITES: Figure = Figure::without_goal(10, "the same, etcd", "ms");
const SCHEDULING: Figure = Figure::at_most(11, "kill -9 of the leader to a new pod's binding", "ms", 5000.0);
const IDLE: Figure = Figure::at_most(12, "idle CPU of the busiest server, of a core", "%", 1.0);
const ETCD_IDLE: Figure = Figure::without_goal(13, "the same, etcd", "%");

const CLIENT_PORT: u16 = 2379;
const ETCD_PEER_PORT: u16 = 2380;
const VALUE: Bytes = Bytes::from_static(&[b'x'; 256]);
const KEYS_PER_CLIENT: usize = 100;
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// After the kill, a new attempt starts this often, while earlier ones may still be waiting.
const PROBE_INTERVAL: Duration = Duration::from_millis(25);

const fn put_figures(row: usize, name: &'static str, goal: f64) -> [Figure; 3] {
    [
        Figure::without_goal(row, name, "/s"),
        Figure::without_goal(row + 1, "the same, etcd", "/s"),
        Figure::at_least(row + 2, "relative to etcd", "%", goal),
    ]
}

/// The measurements of one system.
struct Measured {
    idle_percent: f64,
    /// In the order of [`PUTS`].
    put_rates: Vec<f64>,
}

pub(super) fn measure(duration: Duration, figures: &mut Figures) -> Result<()> {
    let programs = Sandbox::tool("CORTEN_ETCD").context("etcd is missing")?;
    let lan = Lan::new(3).context("the benchmark cannot run here")?;
    let listen = |host: &Sandbox| format!("--etcd-listen={}:{CLIENT_PORT}", host.address());
    lan.start_servers(1, &[&listen(lan.server())])?;
    for host in &lan.hosts[1..] {
        host.join_as_server(lan.server())?.args([listen(host)]).run()?;
    }
    leader(&lan.hosts)?;
    let pids = lan.hosts.iter().map(|host| Ok(u32::try_from(host.pid()?)?)).collect::<Result<Vec<_>>>()?;
    let (targets, corten) = block_on(&lan.outside, async || {
        let targets = try_join_all(lan.hosts.iter().map(|host| Target::from_sandbox(host, Protocol::Http2))).await?;
        let measured = measure_load(&targets, &pids, duration).await?;
        let leader = find_leader(&targets).await?;
        let survivor = (leader + 1) % targets.len();
        let api = Api::new(&lan.hosts[survivor], TIMEOUT).await?;
        let killed = Instant::now();
        lan.hosts[leader].kill()?;
        let (put, bound) = tokio::try_join!(first_put(&targets[survivor]), first_binding(&api))?;
        figures.add(WRITES, milliseconds(killed, put));
        figures.add(SCHEDULING, milliseconds(killed, bound));
        Ok((targets, measured))
    })?;
    lan.hosts.iter().filter(|host| host.is_running()).try_for_each(Sandbox::kill)?;

    let mut members = lan.hosts.iter().map(|host| start_etcd(&programs, &lan, host)).collect::<Result<Vec<_>>>()?;
    let pids: Vec<u32> = members.iter().map(Background::pid).collect();
    let etcd = block_on(&lan.outside, async || {
        let measured = measure_load(&targets, &pids, duration).await?;
        let leader = find_leader(&targets).await?;
        let killed = Instant::now();
        drop(members.remove(leader));
        figures.add(ETCD_WRITES, milliseconds(killed, first_put(&targets[(leader + 1) % targets.len()]).await?));
        Ok(measured)
    })
    .with_context(|| std::fs::read_to_string(lan.server().dir().join("etcd.log")).unwrap_or_default())?;

    figures.add(IDLE, corten.idle_percent);
    figures.add(ETCD_IDLE, etcd.idle_percent);
    for (index, (_, [corten_rate, etcd_rate, ratio])) in PUTS.into_iter().enumerate() {
        figures.add(corten_rate, corten.put_rates[index]);
        figures.add(etcd_rate, etcd.put_rates[index]);
        figures.add(ratio, corten.put_rates[index] / etcd.put_rates[index] * 100.0);
    }
    Ok(())
}

/// Starts a member with etcd's default tuning, and with the certificates of the machine's stopped server.
fn start_etcd(programs: &Path, lan: &Lan, host: &Sandbox) -> Result<Background> {
    let url = |host: &Sandbox, port: u16| format!("https://{}:{port}", host.address());
    let peers: Vec<String> =
        lan.hosts.iter().map(|host| format!("{}={}", host.node_name(), url(host, ETCD_PEER_PORT))).collect();
    let pki = |name: &str| host.data_dir().join("pki").join(name).display().to_string();
    let options = [
        ("name", host.node_name().to_owned()),
        ("data-dir", host.dir().join("etcd").display().to_string()),
        ("initial-cluster", peers.join(",")),
        ("listen-peer-urls", url(host, ETCD_PEER_PORT)),
        ("initial-advertise-peer-urls", url(host, ETCD_PEER_PORT)),
        ("listen-client-urls", url(host, CLIENT_PORT)),
        ("advertise-client-urls", url(host, CLIENT_PORT)),
        ("cert-file", pki("apiserver.crt")),
        ("key-file", pki("apiserver.key")),
        ("trusted-ca-file", pki("ca.crt")),
    ];
    let etcd = host.inside([programs.join("etcd")]).args(["--client-cert-auth", "--peer-auto-tls"]);
    let etcd = etcd.args(options.map(|(name, value)| format!("--{name}={value}")));
    host.in_background(&etcd, &host.dir().join("etcd.log"))
}

async fn measure_load(targets: &[Target], pids: &[u32], duration: Duration) -> Result<Measured> {
    try_join_all(targets.iter().map(first_put)).await?;
    sleep(SETTLE_TIME).await;
    let cpu = || pids.iter().map(|pid| machine::cpu(*pid)).collect::<Result<Vec<_>>>();
    let before = cpu()?;
    sleep(duration).await;
    let busiest = cpu()?.into_iter().zip(before).map(|(after, before)| after - before).max().unwrap_or_default();

    let (leader, mut put_rates) = (find_leader(targets).await?, Vec::new());
    for (clients, _) in PUTS {
        // Each client has a connection. The first uses the leader, and the others are spread over all members.
        let channels = try_join_all((0..clients).map(|id| targets[(leader + id) % targets.len()].grpc(CLIENT_PORT)));
        let (channels, start) = (channels.await?, Instant::now());
        let counts = try_join_all(channels.into_iter().enumerate().map(async |(id, channel)| {
            let (mut client, mut count) = (KvClient::new(channel), 0);
            while start.elapsed() < duration {
                client.put(put(format!("/bench/{id}/{}", count % KEYS_PER_CLIENT))).await?;
                count += 1;
            }
            anyhow::Ok(count)
        }));
        put_rates.push(counts.await?.into_iter().sum::<usize>() as f64 / start.elapsed().as_secs_f64());
    }
    Ok(Measured { idle_percent: busiest.as_secs_f64() / duration.as_secs_f64() * 100.0, put_rates })
}

fn put(key: String) -> PutRequest {
    PutRequest { key: key.into(), value: VALUE, ..PutRequest::default() }
}

async fn find_leader(targets: &[Target]) -> Result<usize> {
    let mut leader = None;
    for (index, target) in targets.iter().enumerate() {
        let status =
            MaintenanceClient::new(target.grpc(CLIENT_PORT).await?).status(StatusRequest {}).await?.into_inner();
        leader = leader.or(status.header.is_some_and(|header| header.member_id == status.leader).then_some(index));
    }
    leader.context("no member is the leader")
}

/// Returns the time at which a member first acknowledges a put.
async fn first_put(target: &Target) -> Result<Instant> {
    let channel = first_success(|| target.grpc(CLIENT_PORT)).await?;
    first_success(async || Ok(KvClient::new(channel.clone()).put(put("/bench/probe".to_owned())).await?)).await?;
    Ok(Instant::now())
}

/// Creates a pod, and returns the time at which it is first seen with a node.
async fn first_binding(api: &Api) -> Result<Instant> {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let container = json!({"name": "main", "image": "localhost/testbox:v1", "imagePullPolicy": "Never"});
    let (pod, path) =
        (json!({"metadata": {"name": "probe"}, "spec": {"containers": [container]}}), format!("{PODS}/probe"));
    first_success(async || {
        let response = api.send(Method::POST, PODS, &pod).await?;
        ensure!(response.status.is_success() || response.body["reason"] == "AlreadyExists", "{response:?}");
        Ok(())
    })
    .await?;
    first_success(async || {
        ensure!(
            api.call(Method::GET, &path, &Value::Null).await?["spec"]["nodeName"].is_string(),
            "the pod is pending"
        );
        Ok(Instant::now())
    })
    .await
}

/// Overlaps attempts, so that one which was sent to the dead leader does not add its timeout to the measurement.
async fn first_success<T, F: Future<Output = Result<T>>>(attempt: impl Fn() -> F) -> Result<T> {
    let (mut attempts, mut ticks) = (FuturesUnordered::new(), tokio::time::interval(PROBE_INTERVAL));
    let mut last_error = anyhow::anyhow!("no response");
    let first = async {
        loop {
            tokio::select! {
                _ = ticks.tick() => attempts.push(attempt()),
                Some(result) = attempts.next() => match result {
                    Ok(value) => return value,
                    Err(error) => last_error = error,
                },
            }
        }
    };
    let result = timeout(TIMEOUT, first).await;
    result.map_err(|_| last_error.context(format!("no success within {TIMEOUT:?}")))
}
