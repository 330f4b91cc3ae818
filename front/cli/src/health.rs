//! The findings of `corten why`, as `corten status` and `corten doctor` show them.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use corten_admin_api::problem::{Problem, Severity};
use corten_admin_api::routes::WHY;
use corten_client::{Connection, RequestError};
use corten_why::{Finding, Item, Ref, Report};
use serde::Serialize;

use crate::{block_on, control, printable};

const TIMEOUT: Duration = Duration::from_secs(8);
const MAX_LISTED: usize = 10;

/// The diagnosis of the whole cluster.
#[derive(Serialize)]
pub struct Health(Report<String>);

impl Health {
    /// Asks a server. A failure makes the health unknown.
    pub async fn fetch(connection: &Connection) -> Self {
        let request = async {
            match tokio::time::timeout(TIMEOUT, connection.get(WHY.path())).await.ok().context("it timed out")? {
                // The report has no room for a hint.
                Err(RequestError::Refused { message, .. }) => bail!("{message}"),
                result => Ok(result?),
            }
        };
        Self(
            request
                .await
                .unwrap_or_else(|error| Report::new(Vec::new(), vec![format!("the diagnosis failed: {error}")])),
        )
    }

    /// Asks the server on this machine.
    pub fn fetch_local(run_dir: &Path) -> anyhow::Result<Self> {
        block_on(async { Ok(Self::fetch(&control::connect(run_dir)).await) })
    }

    /// Returns the findings about machines and the cluster that are not among `known`. They are warnings, because an
    /// error says that the checked machine cannot run pods.
    #[must_use]
    pub fn problems(&self, known: &[Problem]) -> Vec<Problem> {
        let is_new = |finding: &&Finding<String>| {
            !known.iter().any(|problem| {
                let is_quoted = finding.evidence.iter().any(|evidence| problem.message.contains(&evidence.text));
                is_quoted || problem.reason == finding.cause
            })
        };
        let convert = |finding: &Finding<String>| {
            let evidence: Vec<&str> = finding.evidence.iter().map(|evidence| evidence.text.as_str()).collect();
            let message = format!("{}: {}", finding.summary.trim_end_matches('.'), evidence.join("; "));
            Problem::new(Severity::Warning, &finding.cause, message, &finding.next_step)
        };
        self.0
            .items
            .iter()
            .filter(|item| is_machine(item))
            .flat_map(|item| &item.findings)
            .filter(is_new)
            .map(convert)
            .collect()
    }

    /// Prints the verdict, the unhealthy objects that are not among [`Self::problems`], and the risks.
    pub fn print(&self) {
        let Report { items, incomplete, cluster, risks, .. } = &self.0;
        if let Some(redundancy) = cluster {
            say!("Servers     {redundancy}");
        }
        match (items.len(), incomplete.first()) {
            (0, None) => say!("Health      nothing is unhealthy"),
            (0, Some(reason)) => say!("Health      unknown: {}", printable(reason)),
            (count, _) => say!("Health      {count} unhealthy; `corten why` has the evidence and the next steps"),
        }
        for Item { object, findings, .. } in items.iter().filter(|item| !is_machine(item)).take(MAX_LISTED) {
            let place = object.namespace.as_ref().map(|name| format!(" in {name}")).unwrap_or_default();
            let summary = findings.first().map_or("", |finding| &finding.summary);
            say!("            {}", printable(&format!("{object}{place}: {summary}")));
        }
        if let Some(objects) = crate::why::unknown_objects(&self.0) {
            say!("Unknown     {}", printable(&objects));
        }
        for risk in risks {
            say!("Risk        {}", printable(&risk.summary));
        }
    }
}

fn is_machine(item: &Item<String>) -> bool {
    item.object.kind == "Node" || item.object == Ref::cluster()
}
