//! The findings of `why` about a failed deployment.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use corten_admin_api::routes::WHY;
use serde_json::Value;

use crate::cluster::{Cluster, Kind, concurrently};
use crate::commands::live;
use crate::json::{items, name, text};
use crate::translate::Manifests;

/// The rollback waits for the diagnosis, because it removes the evidence.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long to ask again about an object that is progressing, as a container is between its exit and its next run.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn print(cluster: &Cluster, manifests: &Manifests) {
    let objects = manifests.objects().filter(|object| live::is_workload(object) || Kind::of(object) == Kind::Ingress);
    // One for all objects, so that the waits of a large project do not add up to the timeout.
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    let requests = concurrently(objects.map(|object| diagnose(cluster, object, deadline)));
    let Ok(Ok(reports)) = tokio::time::timeout(TIMEOUT, requests).await else { return };
    let findings = reports.iter().flat_map(|report| items(&report["items"])).flat_map(|item| items(&item["findings"]));
    let mut seen = BTreeSet::new();
    for finding in findings.filter(|finding| seen.insert(text(&finding["summary"]))) {
        let mut lines = vec![format!("why: {} [{}]", text(&finding["summary"]), text(&finding["cause"]))];
        for evidence in items(&finding["evidence"]) {
            lines
                .extend(text(&evidence["text"]).lines().map(|line| format!("  {}: {line}", text(&evidence["source"]))));
        }
        // After the rollback, undoing the rollout would bring the failed release back.
        let step = text(&finding["nextStep"]).split("To go back: ").next().filter(|step| !step.is_empty());
        lines.extend(step.map(|step| format!("  next step: {}", step.trim_end())));
        lines.iter().for_each(|line| eprintln!("{}", line.replace(char::is_control, " ")));
    }
}

/// Returns the report on an object; null if there is none, as for one that was never created.
async fn diagnose(cluster: &Cluster, object: &Value, deadline: Instant) -> anyhow::Result<Value> {
    let kind = Kind::of(object);
    let group = kind.api_version().trim_end_matches("/v1");
    let uri =
        format!("{WHY}?group={group}&resource={}&namespace={}&name={}", kind.plural(), cluster.namespace, name(object));
    loop {
        let request = http::Request::get(&uri).body(Vec::new())?;
        let report: Value = cluster.client.request(request).await.unwrap_or_default();
        if report["items"][0]["state"] != "progressing" || Instant::now() >= deadline {
            return Ok(report);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
