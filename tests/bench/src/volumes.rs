//! PostgreSQL on an image beside a directory, snapshots under its load, and the memory of idle images.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{NAMESPACE, TIMEOUT, create_pod, kubectl};
use corten_e2e::servers::{Api, block_on};
use corten_testkit::{Program, Sandbox, eventually};
use http::Method;
use serde_json::{Value, json};

use super::figures::{Figure, Figures};
use super::machine::{kernel_memory, pss};

const POSTGRES: &str = "export PATH=/usr/lib/postgresql/15/bin:$PATH PGHOST=127.0.0.1 PGUSER=postgres PGPASSWORD=test;";
const IMAGE_CLASS: &str = "local-volume";
const DIRECTORY_CLASS: &str = "local-path";
const SETTLING: Duration = Duration::from_secs(15);
/// The number of clients, the rate in a directory, and the share of it in an image.
const RATES: [(u32, Figure, Figure); 2] = [
    (
        1,
        Figure::without_goal(0, "pgbench, 1 client: directory", "tps"),
        Figure::at_least(1, "pgbench, 1 client: image, of the directory's rate", "%", 70.0),
    ),
    (
        8,
        Figure::without_goal(2, "pgbench, 8 clients: directory", "tps"),
        Figure::at_least(3, "pgbench, 8 clients: image, of the directory's rate", "%", 70.0),
    ),
];
const SNAPSHOT: Figure = Figure::at_most(4, "snapshot under pgbench, from the request until it is taken", "ms", 100.0);
const READY: Figure = Figure::without_goal(5, "snapshot under pgbench, from the request until readyToUse", "ms");
const MEMORY: Figure = Figure::at_most(6, "ten idle images: kernel memory and corten's PSS", "MiB", 50.0);

/// Returns a Markdown table.
pub(crate) fn volumes(runs: usize) -> Result<String> {
    let mut figures = Figures::default();
    let host = Sandbox::new().context("the benchmark cannot run here")?;
    let image = Sandbox::tool("CORTEN_POSTGRES_IMAGE").context("there is no image of PostgreSQL")?;
    host.corten_image([Path::new("import"), &image, Path::new("--data-dir"), &host.data_dir()]).run()?;
    host.start()?;
    kubectl(&host, &["create", "namespace", NAMESPACE])?;
    figures.add(MEMORY, idle_memory(&host)?);
    [DIRECTORY_CLASS, IMAGE_CLASS].into_iter().try_for_each(|class| start_database(&host, class))?;
    for _ in 0..runs {
        for (clients, plain, share) in RATES {
            let directory = rate(&host, DIRECTORY_CLASS, clients)?;
            figures.add(plain, directory);
            figures.add(share, 100.0 * rate(&host, IMAGE_CLASS, clients)? / directory);
        }
    }
    let load = host.in_background(&exec(&host, IMAGE_CLASS, "pgbench -n -c 4 -T 120"), &host.dir().join("pgbench"))?;
    for number in 0..2 * runs {
        std::thread::sleep(Duration::from_secs(2));
        let (taken, ready) = snapshot(&host, number)?;
        figures.add(SNAPSHOT, taken);
        figures.add(READY, ready);
    }
    ensure!(load.is_running()?, "pgbench did not last as long as the snapshots");
    Ok(figures.table())
}

fn create_claim(host: &Sandbox, name: &str, class: &str, size: &str) -> Result<()> {
    let metadata = json!({"name": name, "annotations": {"volume.kubernetes.io/selected-node": host.node_name()}});
    let resources = json!({"requests": {"storage": size}});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": class, "resources": resources});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec});
    host.kubectl(["-n", NAMESPACE, "create", "-f", "-"]).input(claim.to_string()).run()?;
    kubectl(host, &["wait", "--for=jsonpath={.status.phase}=Bound", "pvc", name]).map(drop)
}

fn idle_memory(host: &Sandbox) -> Result<f64> {
    let settled = || {
        std::thread::sleep(SETTLING);
        anyhow::Ok(kernel_memory()? + pss(host.pid()?.unsigned_abs())?)
    };
    let before = settled()?;
    (0..10).try_for_each(|number| create_claim(host, &format!("idle-{number}"), IMAGE_CLASS, "100Mi"))?;
    let used = settled()? - before;
    kubectl(host, &["delete", "pvc", "--all"])?;
    Ok(used)
}

/// The pod and its claim are named after the class.
fn start_database(host: &Sandbox, class: &str) -> Result<()> {
    create_claim(host, class, class, "1Gi")?;
    let env = json!([{"name": "PGDATA", "value": "/data/postgres"}, {"name": "POSTGRES_PASSWORD", "value": "test"}]);
    let container = json!({
        "name": "main", "image": "localhost/postgres:15", "env": env, "volumeMounts": [{"name": "v", "mountPath": "/data"}],
        "securityContext": {"runAsUser": 999, "runAsGroup": 999},
    });
    let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": class}}]);
    create_pod(
        host,
        class,
        &json!({"containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 1}),
    )?;
    eventually("PostgreSQL starts", 2 * TIMEOUT, || exec(host, class, "psql -c 'SELECT 1'").run())?;
    exec(host, class, "pgbench --initialize --quiet --scale=10; psql -c CHECKPOINT").run().map(drop)
}

fn exec(host: &Sandbox, pod: &str, script: &str) -> Program {
    host.kubectl(["-n", NAMESPACE, "exec", pod, "--", "sh", "-ec", &format!("{POSTGRES} {script}")])
        .timeout(5 * TIMEOUT)
}

fn rate(host: &Sandbox, pod: &str, clients: u32) -> Result<f64> {
    parse_rate(&exec(host, pod, &format!("pgbench -n -c {clients} -T 8")).run()?)
}

/// Returns the transactions per second that pgbench has printed.
pub(super) fn parse_rate(output: &str) -> Result<f64> {
    let rate = output.split_once("tps = ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    rate.with_context(|| format!("pgbench printed no rate: {output}"))
}

/// Returns the milliseconds until the snapshot's instant, and until it is ready.
fn snapshot(host: &Sandbox, number: usize) -> Result<(f64, f64)> {
    const GROUP: &str = "/apis/snapshot.storage.k8s.io/v1";
    let path = format!("{GROUP}/namespaces/{NAMESPACE}/volumesnapshots");
    let object = json!({
        "apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot", "metadata": {"name": number.to_string()},
        "spec": {"source": {"persistentVolumeClaimName": IMAGE_CLASS}},
    });
    block_on(host, async || {
        let api = Api::new(host, TIMEOUT).await?;
        api.call(Method::GET, &path, &Value::Null).await?;
        let (start, requested) = (Instant::now(), corten_base::Timestamp::now());
        let mut current: Value = api.call(Method::POST, &path, &object).await?;
        while current["status"]["readyToUse"] != true {
            ensure!(start.elapsed() < TIMEOUT, "the snapshot is not ready: {current}");
            tokio::time::sleep(Duration::from_millis(10)).await;
            current = api.call(Method::GET, &format!("{path}/{number}"), &Value::Null).await?;
        }
        let ready = start.elapsed().as_secs_f64() * 1000.0;
        let name = current["status"]["boundVolumeSnapshotContentName"].as_str().unwrap_or_default();
        let content = api.call(Method::GET, &format!("{GROUP}/volumesnapshotcontents/{name}"), &Value::Null).await?;
        let taken = content["status"]["creationTime"].as_i64().context("the snapshot has no time")?;
        Ok(((i128::from(taken) - requested.as_nanosecond()) as f64 / 1e6, ready))
    })
}
