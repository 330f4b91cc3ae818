//! `corten explain-scheduling`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use corten_admin_api::routes::SCHEDULING;
use serde::Deserialize;
use serde_json::Value;

use crate::connection::{ServerOptions, is_object_name};
use crate::{Machine, Output};

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Name of the pod
    pod: String,
    /// Namespace of the pod [default: that of the kubeconfig's context, or `default`]
    #[arg(short, long)]
    namespace: Option<String>,
    #[command(flatten)]
    server: ServerOptions,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Output,
}

/// A scheduling decision, as served by the scheduler.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Decision {
    time: String,
    attempt: u32,
    node: Option<String>,
    #[serde(default)]
    message: String,
    #[serde(default)]
    preempts: Vec<String>,
    cluster_nodes: usize,
    evaluated_nodes: usize,
    nodes: Vec<NodeResult>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct NodeResult {
    node: String,
    rejected_by: Option<String>,
    #[serde(default)]
    reasons: Vec<String>,
    #[serde(default)]
    scores: Vec<(String, i64)>,
    score: Option<i64>,
}

pub(crate) fn run(arguments: &Arguments, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    let pod = &arguments.pod;
    let (namespace, document) = arguments.server.run(machine, TIMEOUT, async |connection, _| {
        let namespace = arguments.namespace.as_deref().unwrap_or(connection.client.default_namespace());
        for name in [namespace, pod] {
            ensure!(is_object_name(name), "{name:?} is not a valid name");
        }
        match connection.get::<Value>(&format!("{SCHEDULING}/namespaces/{namespace}/pods/{pod}")).await {
            Err(error) if error.code() == Some(404) => Ok((namespace.to_owned(), None)),
            response => Ok((namespace.to_owned(), Some(response?))),
        }
    })?;
    let Some(document) = document else {
        eprintln!("No scheduling decision is recorded for pod {namespace}/{pod}.");
        eprintln!("It does not exist, was scheduled long ago or before the last restart, or uses another scheduler.");
        return Ok(ExitCode::FAILURE);
    };
    match arguments.output {
        Output::Json => say!("{}", serde_json::to_string_pretty(&document)?),
        Output::Text => {
            let decision: Decision = serde_json::from_value(document).context("cannot decode the response")?;
            say!("{}", format_decision(&format!("{namespace}/{pod}"), &decision));
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn format_decision(pod: &str, decision: &Decision) -> String {
    let mut lines = vec![match &decision.node {
        Some(node) => format!("{pod} was given node {node} at {}, attempt {}.", decision.time, decision.attempt),
        None => {
            format!("{pod} fits nowhere: {} (at {}, attempt {})", decision.message, decision.time, decision.attempt)
        }
    }];
    if decision.node.is_some() && !decision.message.is_empty() {
        lines.push(decision.message.clone());
    }
    if !decision.preempts.is_empty() {
        lines.push(format!("To make room, these pods are removed: {}.", decision.preempts.join(", ")));
    }
    lines.push(format!("{} of {} nodes were looked at.", decision.evaluated_nodes, decision.cluster_nodes));
    let width = decision.nodes.iter().map(|result| result.node.len()).max().unwrap_or(0).max("NODE".len());
    if !decision.nodes.is_empty() {
        lines.push(String::new());
        lines.push(format!("{:width$}  SCORE  WHY", "NODE"));
    }
    for result in &decision.nodes {
        let score = result.score.map_or("-".to_owned(), |score| score.to_string());
        let why = match &result.rejected_by {
            Some(plugin) => format!("{plugin}: {}", result.reasons.join(", ")),
            None if result.scores.is_empty() => "the only feasible node".to_owned(),
            None => {
                let scores = result.scores.iter().map(|(plugin, score)| format!("{plugin} {score}"));
                scores.collect::<Vec<_>>().join(", ")
            }
        };
        lines.push(format!("{:width$}  {score:>5}  {why}", result.node));
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejections_and_scores_are_shown() {
        let decision = |value: Value| serde_json::from_value::<Decision>(value).expect("a decision");
        let placed = decision(serde_json::json!({
            "time": "2026-01-01T00:00:00Z", "attempt": 2, "node": "a", "message": "First its claims.", "clusterNodes": 3, "evaluatedNodes": 3, "nodes": [
                {"node": "a", "scores": [["NodeResourcesFit", 90], ["TaintToleration", 300]], "score": 390},
                {"node": "node-b", "rejectedBy": "NodeResourcesFit", "reasons": ["Insufficient cpu"]},
            ],
        }));
        assert_eq!(
            format_decision("default/web", &placed),
            "default/web was given node a at 2026-01-01T00:00:00Z, attempt 2.\nFirst its claims.\n3 of 3 nodes were looked at.\n\n\
             NODE    SCORE  WHY\na         390  NodeResourcesFit 90, TaintToleration 300\n\
             node-b      -  NodeResourcesFit: Insufficient cpu"
        );
        let unfit = decision(serde_json::json!({
            "time": "T", "attempt": 1, "message": "0/1 nodes are available: 1 Insufficient cpu.",
            "preempts": ["default/small"], "clusterNodes": 1, "evaluatedNodes": 1, "nodes": [],
        }));
        assert_eq!(
            format_decision("default/web", &unfit),
            "default/web fits nowhere: 0/1 nodes are available: 1 Insufficient cpu. (at T, attempt 1)\n\
             To make room, these pods are removed: default/small.\n1 of 1 nodes were looked at."
        );
    }
}
