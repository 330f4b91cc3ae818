//! `corten status`.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::Context;
use corten_api::api::core::v1::{Node, Pod};
use corten_backup::ScheduleStatus;
use corten_client::Api;
use corten_roles::BackupConfig;
use kube::api::ListParams;
use serde::Serialize;

use super::{ClusterDirs, Output};
use crate::host::{self, Problem, Severity};
use crate::orphans::Orphans;
use crate::settings::Settings;
use crate::{control, instance};

/// LSB init script exit code for "not running".
const NOT_RUNNING: u8 = 3;
/// How long a worker waits for the API server before it reports without it.
const WORKER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

#[derive(clap::Args)]
pub(super) struct Arguments {
    #[command(flatten)]
    dirs: ClusterDirs,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Status {
    running: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pid: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    api_server: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kubeconfig: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    nodes: Vec<NodeStatus>,
    /// Pods by phase.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pods: BTreeMap<String, usize>,
    #[serde(skip)]
    pods_unknown: bool,
    #[serde(flatten)]
    orphans: Orphans,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    problems: Vec<Problem>,
}

#[derive(Serialize)]
struct NodeStatus {
    name: String,
    ready: bool,
    /// Reason that the node is not Ready.
    #[serde(skip_serializing_if = "String::is_empty")]
    message: String,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (data_dir, run_dir) = arguments.dirs.absolute()?;
    let mut status = Status::default();
    if let Some(running) = instance::find(&run_dir)? {
        status.running = true;
        status.pid = Some(running.pid);
        let mut worker = None;
        if let Some(settings) = Settings::load(&data_dir)? {
            status.api_server = Some(settings.url());
            status.kubeconfig = settings.admin_kubeconfig().map(|path| path.display().to_string());
            worker = settings.server.map(|_| settings.node_name);
        }
        control::query(&run_dir, async |client| fetch_status(client, worker.as_deref(), &mut status).await)
            .with_context(|| format!("process {} is running, but the API request failed", running.pid))?;
    } else {
        let settings = Settings::load(&data_dir)?.filter(|saved| saved.run_dir == run_dir);
        let settings = settings.unwrap_or_else(|| Settings::with_dirs(&data_dir, &run_dir));
        status.orphans = Orphans::count(&settings)?;
    }
    match arguments.output {
        Output::Json => say!("{}", serde_json::to_string_pretty(&status)?),
        Output::Text => print(&status),
    }
    Ok(if status.running { ExitCode::SUCCESS } else { ExitCode::from(NOT_RUNNING) })
}

/// `worker` is the name of this machine's node if it is a worker, which sees only itself and its pods.
async fn fetch_status(client: &kube::Client, worker: Option<&str>, status: &mut Status) -> anyhow::Result<()> {
    status.problems = host::fetch(client).await?;
    if worker.is_none() {
        status.problems.extend(snapshot_problem(client).await);
    }
    if status.problems.iter().any(|problem| problem.reason == host::NO_QUORUM) {
        status.pods_unknown = true;
        return Ok(());
    }
    let Some(name) = worker else { return fetch_objects(client, None, status).await };
    let why = match tokio::time::timeout(WORKER_TIMEOUT, fetch_objects(client, worker, status)).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(_)) => "the request to the API server failed",
        Err(_) => "the API server does not respond",
    };
    status.nodes = vec![NodeStatus { name: name.to_owned(), ready: false, message: why.to_owned() }];
    status.pods_unknown = true;
    Ok(())
}

async fn snapshot_problem(client: &kube::Client) -> Option<Problem> {
    let request = http::Request::get(format!("/corten/v1/{}", BackupConfig::STATUS)).body(Vec::new()).ok()?;
    let error = client.request::<ScheduleStatus>(request).await.ok()?.error?;
    let (message, remedy) = (format!("the last scheduled snapshot failed: {error}"), "check the --snapshot options");
    Some(Problem::new(Severity::Warning, "SnapshotFailed", message, remedy))
}

async fn fetch_objects(client: &kube::Client, only: Option<&str>, status: &mut Status) -> anyhow::Result<()> {
    let select = |field: &str| ListParams {
        field_selector: only.map(|name| format!("{field}={name}")),
        ..ListParams::default()
    };
    let nodes = Api::<Node>::all(client.clone()).list(&select("metadata.name")).await?;
    status.nodes = nodes.iter().map(node).collect();
    for pod in Api::<Pod>::all(client.clone()).list(&select("spec.nodeName")).await? {
        let phase = pod.status.and_then(|status| status.phase).unwrap_or_else(|| "Unknown".to_owned());
        *status.pods.entry(phase).or_default() += 1;
    }
    Ok(())
}

fn node(node: &Node) -> NodeStatus {
    let name = node.metadata.name.clone().unwrap_or_default();
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());
    match conditions.into_iter().flatten().find(|condition| condition.type_ == "Ready") {
        Some(ready) if ready.status == "True" => NodeStatus { name, ready: true, message: String::new() },
        Some(ready) => NodeStatus { name, ready: false, message: ready.message.clone().unwrap_or_default() },
        None => NodeStatus { name, ready: false, message: "it has not reported yet".to_owned() },
    }
}

fn print(status: &Status) {
    let Some(pid) = status.pid else {
        let orphans = status.orphans;
        if orphans.is_empty() {
            say!("No cluster runs here. `corten up` starts one.");
        } else {
            say!("The cluster's process is gone, but {orphans}. `corten up` adopts them, `corten down` stops them.");
        }
        return;
    };
    say!("Running as process {pid}.");
    if let Some(url) = &status.api_server {
        say!("API server  {url}");
    }
    if let Some(kubeconfig) = &status.kubeconfig {
        say!("Kubeconfig  {kubeconfig}");
    }
    for node in &status.nodes {
        let state = if node.ready { "Ready".to_owned() } else { format!("not ready: {}", node.message) };
        say!("Node        {}: {state}", node.name);
    }
    let pods: Vec<String> = status.pods.iter().map(|(phase, count)| format!("{count} {phase}")).collect();
    let without = if status.pods_unknown { "unknown" } else { "none" };
    say!("Pods        {}", if pods.is_empty() { without.to_owned() } else { pods.join(", ") });
    status.problems.iter().for_each(|problem| say!("{problem}"));
}
