//! The output of `corten upgrade`.

use std::collections::BTreeMap;
use std::process::ExitCode;

use corten_admin_api::upgrades::{NodeProgress, NodeState, Progress, Proposal, State, Upgrade};

use crate::{Output, printable};

pub(super) const STOPPED_HINT: &str =
    "correct the cause and repeat the command, or return with `corten upgrade rollback`";

/// Returns an indented line for each item.
pub(super) fn lines(items: &[String]) -> String {
    items.iter().map(|item| format!("\n  {}", printable(item))).collect()
}

pub(super) fn plan(proposal: &Proposal) {
    let nodes = Vec::from_iter(proposal.accepted.iter().map(|(name, version)| format!("{name} (now {version})")));
    say!("These nodes restart one at a time; their containers keep running:{}", lines(&nodes));
    if !proposal.offline.is_empty() {
        say!("These are offline, and catch up when they return:{}", lines(&proposal.offline));
    }
}

/// Prints what has changed since the last call.
#[derive(Default)]
pub(super) struct Changes(BTreeMap<String, String>);

impl Changes {
    /// Returns whether a node has changed.
    pub(super) fn print(&mut self, upgrade: &Upgrade) -> bool {
        let mut has_changed = false;
        for node in &upgrade.nodes {
            let text = describe(node);
            let is_news = node.is_offline || node.report.state != NodeState::Pending || node.report.cause.is_some();
            if is_news && self.0.insert(node.name.clone(), text.clone()).as_ref() != Some(&text) {
                say!("  {}: {text}", printable(&node.name));
                has_changed = true;
            }
        }
        has_changed
    }
}

pub(super) fn summary(upgrade: &Upgrade) {
    let release = printable(&upgrade.release);
    let names = |is_listed: fn(&NodeProgress) -> bool| {
        Vec::from_iter(upgrade.nodes.iter().filter(|node| is_listed(node)).map(|node| node.name.clone()))
    };
    match upgrade.state {
        State::Upgraded => say!(
            "The cluster runs {release}. Test your applications, then run `corten upgrade finalize`.\n\
             Until then, `corten upgrade rollback` returns to the previous release and keeps all data."
        ),
        state => say!("The upgrade to {release} is {state}."),
    }
    let offline = names(|node| node.is_offline);
    if !offline.is_empty() {
        say!("These nodes are offline, and catch up when they return:{}", lines(&offline));
    }
    let kept = names(|node| node.report.state == NodeState::Installed);
    if upgrade.state == State::RolledBack && !kept.is_empty() {
        say!("The release was installed by hand on these nodes, which still run it:{}", lines(&kept));
    }
}

pub(super) fn status(progress: &Progress, output: Output) -> anyhow::Result<ExitCode> {
    match (output, &progress.upgrade) {
        (Output::Json, _) => say!("{}", serde_json::to_string_pretty(progress)?),
        (Output::Text, None) => say!("No upgrade has been started.\nCluster version: {}", progress.cluster_version),
        (Output::Text, Some(upgrade)) => {
            say!("The upgrade to {} is {}.", printable(&upgrade.release), upgrade.state);
            upgrade.cause.iter().for_each(|cause| say!("Cause:           {}", printable(cause)));
            say!("Started:         {:.0} by {}", upgrade.started, printable(&upgrade.user));
            say!("Snapshot:        {}", printable(&upgrade.snapshot));
            say!("Cluster version: {}\n", progress.cluster_version);
            let width = upgrade.nodes.iter().map(|node| node.name.len()).fold(4, usize::max);
            say!("{:width$}   {:6}   {:10}   STATE", "NODE", "ROLE", "VERSION");
            for node in &upgrade.nodes {
                let role = if node.is_server { "server" } else { "worker" };
                say!(
                    "{:width$}   {role}   {:10}   {}",
                    printable(&node.name),
                    printable(&node.report.version),
                    describe(node)
                );
            }
        }
    }
    let has_stopped = progress.upgrade.as_ref().is_some_and(|upgrade| upgrade.state == State::Stopped);
    Ok(if has_stopped { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn describe(node: &NodeProgress) -> String {
    let cause = node.report.cause.as_ref().map(|cause| format!(": {}", printable(cause))).unwrap_or_default();
    format!("{}{}{cause}", node.report.state, if node.is_offline { ", offline" } else { "" })
}
