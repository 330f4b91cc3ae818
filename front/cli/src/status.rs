//! The report of `corten status`, and the problems of a cluster as its API shows them.

use std::collections::BTreeMap;
use std::time::Duration;

use corten_admin_api::backups;
use corten_admin_api::problem::{CONDITION, NO_QUORUM, Problem, Severity};
use corten_admin_api::routes::{PROBLEMS, SNAPSHOT_SCHEDULE};
use corten_api::api::core::v1::{ConfigMap, Node, NodeCondition, Pod};
use corten_api::well_known::VOLUME_NODE_LABEL;
use corten_client::{Api, Connection};
use kube::api::ListParams;
use serde::Serialize;

use crate::connection::Remote;
use crate::health::Health;
use crate::{ClusterDirs, Output, printable};

/// How long a worker waits for the API server before it reports without it.
const WORKER_TIMEOUT: Duration = Duration::from_secs(3);

/// Show the status of the cluster, its node and its pods
#[derive(clap::Args)]
pub struct Arguments {
    /// The cluster on this machine.
    #[command(flatten)]
    pub dirs: ClusterDirs,
    /// Another cluster.
    #[command(flatten)]
    pub remote: Remote,
    /// List the background jobs of one node instead, with their last results
    #[arg(long)]
    pub jobs: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Output,
}

/// The state of a cluster.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// Whether its process runs.
    pub running: bool,
    /// The ID of that process, if it is on this machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pid: Option<i32>,
    /// The URL of the API server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_server: Option<String>,
    /// The path of the administrator's kubeconfig.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kubeconfig: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    nodes: Vec<NodeStatus>,
    /// Pods by phase.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pods: BTreeMap<String, usize>,
    #[serde(skip)]
    pods_unknown: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    problems: Vec<Problem>,
    /// Not among `problems`, whose absence scripts take for health.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    backup_problems: Vec<Problem>,
    #[serde(skip_serializing_if = "Option::is_none")]
    health: Option<Health>,
}

#[derive(Serialize)]
struct NodeStatus {
    name: String,
    ready: bool,
    /// Reason that the node is not Ready.
    #[serde(skip_serializing_if = "String::is_empty")]
    message: String,
}

impl Status {
    /// Asks the process on this machine. `worker` is the name of its node if it is a worker, which sees only itself
    /// and its pods.
    pub async fn fetch_local(&mut self, connection: &Connection, worker: Option<&str>) -> anyhow::Result<()> {
        let client = &connection.client;
        self.problems = node_problems(connection).await?;
        if worker.is_none() {
            add_snapshot_problem(connection, &mut self.problems).await;
        }
        self.pods_unknown = lacks_quorum(&self.problems);
        if self.pods_unknown {
            return Ok(());
        }
        let Some(name) = worker else { return Ok(self.fetch_objects(client, None).await?) };
        let why = match tokio::time::timeout(WORKER_TIMEOUT, self.fetch_objects(client, worker)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(_)) => "the request to the API server failed",
            Err(_) => "the API server does not respond",
        };
        self.nodes = vec![NodeStatus { name: name.to_owned(), ready: false, message: why.to_owned() }];
        self.pods_unknown = true;
        Ok(())
    }

    /// Asks the server of a kubeconfig.
    pub async fn fetch_remote(connection: &Connection) -> anyhow::Result<Self> {
        let problems = cluster_problems(connection).await?;
        let pods_unknown = lacks_quorum(&problems);
        let mut status =
            Self { running: true, api_server: connection.url(), pods_unknown, problems, ..Self::default() };
        if !pods_unknown {
            status.fetch_objects(&connection.client, None).await.map_err(|error| connection.explain(error))?;
        }
        status.add_health(Health::fetch(connection).await);
        Ok(status)
    }

    /// Adds the diagnosis of the cluster.
    pub fn add_health(&mut self, health: Health) {
        for problem in health.problems(&[&self.problems[..], &self.backup_problems].concat()) {
            if problem.reason.starts_with("Backup") { &mut self.backup_problems } else { &mut self.problems }
                .push(problem);
        }
        self.health = Some(health);
    }

    async fn fetch_objects(&mut self, client: &kube::Client, only: Option<&str>) -> kube::Result<()> {
        let select = |field: &str| ListParams {
            field_selector: only.map(|name| format!("{field}={name}")),
            ..ListParams::default()
        };
        let nodes = Api::<Node>::all(client.clone()).list(&select("metadata.name")).await?;
        self.nodes = nodes.iter().map(node_status).collect();
        for pod in Api::<Pod>::all(client.clone()).list(&select("spec.nodeName")).await? {
            let phase = pod.status.and_then(|status| status.phase).unwrap_or_else(|| "Unknown".to_owned());
            *self.pods.entry(phase).or_default() += 1;
        }
        if only.is_none() {
            // The user may be allowed to see only nodes and pods.
            self.backup_problems = backup_problems(client).await.unwrap_or_default();
        }
        Ok(())
    }

    /// Prints the status of a running cluster as text.
    pub fn print(&self) {
        if let Some(pid) = self.pid {
            say!("Running as process {pid}.");
        }
        if let Some(url) = &self.api_server {
            say!("API server  {url}");
        }
        if let Some(kubeconfig) = &self.kubeconfig {
            say!("Kubeconfig  {kubeconfig}");
        }
        for node in &self.nodes {
            let state =
                if node.ready { "Ready".to_owned() } else { format!("not ready: {}", printable(&node.message)) };
            say!("Node        {}: {state}", node.name);
        }
        let pods: Vec<String> = self.pods.iter().map(|(phase, count)| format!("{count} {phase}")).collect();
        let without = if self.pods_unknown { "unknown" } else { "none" };
        say!(
            "Pods        {}",
            if pods.is_empty() { without.to_owned() } else { printable(&pods.join(", ")).into_owned() }
        );
        self.health.iter().for_each(Health::print);
        self.problems.iter().chain(&self.backup_problems).for_each(print_problem);
    }
}

/// Prints a problem, whose text may come from any node.
pub fn print_problem(problem: &Problem) {
    let [reason, message, remedy] = [&problem.reason, &problem.message, &problem.remedy].map(|text| printable(text));
    say!("{}", Problem::new(problem.severity, &reason, message, remedy));
}

/// Returns the problems of the node that responds.
pub async fn node_problems(connection: &Connection) -> anyhow::Result<Vec<Problem>> {
    match connection.get(PROBLEMS.path()).await {
        // The process is still starting, or belongs to an earlier release.
        Err(error) if error.code() == Some(404) => Ok(Vec::new()),
        response => Ok(response?),
    }
}

/// Returns the problems of the server that responds, and those that the other nodes have reported.
pub async fn cluster_problems(connection: &Connection) -> anyhow::Result<Vec<Problem>> {
    let mut problems: Vec<Problem> = connection.get(PROBLEMS.path()).await?;
    let listed = Problem::condition_message(&problems);
    add_snapshot_problem(connection, &mut problems).await;
    if lacks_quorum(&problems) {
        return Ok(problems);
    }
    let nodes = Api::<Node>::all(connection.client.clone()).list(&ListParams::default()).await;
    for node in nodes.map_err(|error| connection.explain(error))? {
        let NodeStatus { name, ready, message } = node_status(&node);
        let remedy = format!("run `corten doctor` on {name}");
        let reported = condition(&node, CONDITION)
            .filter(|found| found.status == "True" && found.message.as_ref() != Some(&listed));
        if !ready {
            problems.push(Problem::new(
                Severity::Error,
                "NodeNotReady",
                format!("{name} is not ready: {message}"),
                remedy,
            ));
        } else if let Some(NodeCondition { reason: Some(reason), message: Some(message), .. }) = reported {
            // The condition does not tell the severity.
            problems.push(Problem::new(Severity::Warning, reason, format!("{name}: {message}"), remedy));
        }
    }
    Ok(problems)
}

/// Returns why the last scheduled snapshot failed, if it did.
pub async fn snapshot_error(connection: &Connection) -> Option<String> {
    #[derive(serde::Deserialize)]
    struct Schedule {
        error: Option<String>,
    }
    connection.get::<Schedule>(SNAPSHOT_SCHEDULE.path()).await.ok()?.error
}

/// A server of an earlier release does not list it among its problems.
async fn add_snapshot_problem(connection: &Connection, problems: &mut Vec<Problem>) {
    let problem = snapshot_error(connection).await.as_deref().map(Problem::snapshot_failed);
    problems.extend(problem.filter(|problem| !problems.contains(problem)));
}

async fn backup_problems(client: &kube::Client) -> kube::Result<Vec<Problem>> {
    let record = Api::<ConfigMap>::namespaced(client.clone(), backups::NAMESPACE).get_opt(backups::NAME).await?;
    let volumes = Api::all(client.clone()).list(&ListParams::default().labels(VOLUME_NODE_LABEL)).await?;
    let claims = volumes.into_iter().filter_map(backups::local_claim).collect();
    Ok(backups::Record::of(record.as_ref()).problems(&claims, corten_base::Timestamp::now()))
}

fn lacks_quorum(problems: &[Problem]) -> bool {
    problems.iter().any(|problem| problem.reason == NO_QUORUM)
}

fn condition<'a>(node: &'a Node, name: &str) -> Option<&'a NodeCondition> {
    node.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == name)
}

fn node_status(node: &Node) -> NodeStatus {
    let name = node.metadata.name.clone().unwrap_or_default();
    match condition(node, "Ready") {
        Some(ready) if ready.status == "True" => NodeStatus { name, ready: true, message: String::new() },
        Some(ready) => NodeStatus { name, ready: false, message: ready.message.clone().unwrap_or_default() },
        None => NodeStatus { name, ready: false, message: "it has not reported yet".to_owned() },
    }
}
