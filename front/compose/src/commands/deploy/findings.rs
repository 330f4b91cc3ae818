//! The findings of `why` about an application.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use corten_admin_api::routes::WHY;
use corten_client::Wait;
use serde::Deserialize;

use crate::cluster::{Cluster, concurrently};
use crate::object::{Kind, Object};

/// The rollback waits for the diagnosis, because it removes the evidence.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long to ask again about an object that is progressing, as a container is between its exit and its next run.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The start of the advice to undo a rollout, from a server that does not send `undoStep`.
const UNDO_OF_EARLIER_RELEASES: &str = "To go back: ";

/// The parts of the server's report that are printed. Its codes are text, because a later server may have more.
#[derive(Default, Deserialize)]
struct Report {
    items: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    state: String,
    findings: Vec<Finding>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Finding {
    cause: String,
    summary: String,
    evidence: Vec<Evidence>,
    next_step: String,
    undo_step: Option<String>,
}

#[derive(Deserialize)]
struct Evidence {
    source: String,
    text: String,
}

pub(in crate::commands) async fn print(cluster: &Cluster, objects: impl Iterator<Item = &Object>) {
    let objects = objects.filter(|object| object.is_workload() || object.kind() == Kind::Ingress);
    // One for all objects, so that the waits of a large project do not add up to the timeout.
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    let requests = concurrently(objects.map(async |object| Ok(diagnose(cluster, object, deadline).await)));
    let Ok(Ok(reports)) = tokio::time::timeout(TIMEOUT, requests).await else { return };
    let findings = reports.iter().flat_map(|report| &report.items).flat_map(|item| &item.findings);
    let mut seen = BTreeSet::new();
    for line in findings.filter(|finding| seen.insert(&finding.summary)).flat_map(describe) {
        eprintln!("{}", line.replace(char::is_control, " "));
    }
}

fn describe(finding: &Finding) -> Vec<String> {
    let mut lines = vec![format!("why: {} [{}]", finding.summary, finding.cause)];
    for Evidence { source, text } in &finding.evidence {
        lines.extend(text.lines().map(|line| format!("  {source}: {line}")));
    }
    // After the rollback, undoing the rollout would bring the failed release back.
    let undo = finding.undo_step.as_deref().unwrap_or(UNDO_OF_EARLIER_RELEASES);
    let step = finding.next_step.split(undo).next().filter(|step| !step.is_empty());
    lines.extend(step.map(|step| format!("  next step: {}", step.trim_end())));
    lines
}

/// Returns the report on an object. It is empty if there is none, as for an object that was never created.
async fn diagnose(cluster: &Cluster, object: &Object, deadline: Instant) -> Report {
    let (kind, namespace, name) = (object.kind(), &cluster.namespace, object.name());
    let group = kind.api_version().trim_end_matches("/v1");
    let uri = format!("{WHY}?group={group}&resource={}&namespace={namespace}&name={name}", kind.plural());
    let mut wait = Wait::new(deadline.saturating_duration_since(Instant::now()), POLL_INTERVAL);
    loop {
        let report: Report = cluster.api.get(&uri).await.unwrap_or_default();
        if report.items.first().is_none_or(|item| item.state != "progressing") || !wait.pause().await {
            return report;
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_advice_to_undo_the_rollout_is_left_out() {
        for (step, undo, expected) in [
            ("Fix it. Or run `undo`.", Some("Or run `undo`."), Some("  next step: Fix it.")),
            ("Or run `undo`.", Some("Or run `undo`."), None),
            ("Fix it. To go back: `undo`.", None, Some("  next step: Fix it.")),
            ("Fix it.", None, Some("  next step: Fix it.")),
        ] {
            let finding = json!({"cause": "C", "summary": "S", "evidence": [], "nextStep": step, "undoStep": undo});
            let lines = describe(&Finding::deserialize(finding).unwrap());
            assert_eq!(lines.get(1).map(String::as_str), expected, "{step}");
        }
    }
}
