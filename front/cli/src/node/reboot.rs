//! `corten node reboot`. The servers do the work, so the command may run on a node that reboots.

use std::time::Duration;

use anyhow::{bail, ensure};
use corten_admin_api::reboots::{Reboots, Request, Step};
use corten_admin_api::routes::REBOOTS;
use corten_client::Wait;
use http::Method;
use serde::de::IgnoredAny;

use crate::connection::ServerOptions;
use crate::token::parse_ttl;
use crate::{Machine, printable};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("action").required(true).args(["names", "all", "status", "cancel"]))]
pub(crate) struct Arguments {
    /// Names of the nodes
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Reboot all nodes: the workers, then the servers
    #[arg(long)]
    all: bool,
    /// Follow the reboots in progress, or show the result of the last ones
    #[arg(long)]
    status: bool,
    /// Reboot no further node, and uncordon the current one
    #[arg(long)]
    cancel: bool,
    /// Time that a node gets to drain, and again to return
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_ttl)]
    #[arg(conflicts_with_all = ["status", "cancel"])]
    timeout: Duration,
    /// Reboot a node that is not drained at the timeout, despite its disruption budgets
    #[arg(long, conflicts_with_all = ["status", "cancel"])]
    force: bool,
    #[command(flatten)]
    cluster: ServerOptions,
}

pub(super) fn run(arguments: &Arguments, machine: &dyn Machine) -> anyhow::Result<()> {
    let Arguments { names, timeout, force, cluster, .. } = arguments;
    let get = || cluster.get(machine, REQUEST_TIMEOUT, REBOOTS.path());
    if arguments.cancel {
        let _: IgnoredAny = cluster
            .run(machine, REQUEST_TIMEOUT, async |it, _| Ok(it.json(Method::DELETE, REBOOTS.path(), &[]).await?))?;
        say!("Cancelled. A reboot that has begun continues.");
        return Ok(());
    }
    let mut reboots: Reboots = if arguments.status {
        get()?
    } else {
        let request = Request { nodes: names.clone(), timeout_seconds: timeout.as_secs(), force: *force };
        let started: Reboots = cluster.post(machine, REQUEST_TIMEOUT, REBOOTS.path(), &request)?;
        say!("Rebooting {}. This continues without the command.", printable(&started.remaining.join(", ")));
        started
    };
    let mut printed = None;
    let mut wait = Wait::new(POLL_INTERVAL.max(*timeout), POLL_INTERVAL);
    while reboots.is_active() {
        if let Some(line) = describe(&reboots).filter(|line| Some(line) != printed.as_ref()) {
            say!("  {}", printable(printed.insert(line)));
        }
        let has_time = wait.pause_blocking();
        match get() {
            Ok(current) => {
                reboots = current;
                wait.restart();
            }
            Err(error) => ensure!(has_time, "{error:#}\nhint: see `corten node reboot --status`"),
        }
    }
    match &reboots.done[..] {
        [] => say!("No node has been rebooted."),
        done => say!("Rebooted {}.", printable(&done.join(", "))),
    }
    reboots.failure.map_or(Ok(()), |failure| bail!("{}", printable(&failure)))
}

fn describe(reboots: &Reboots) -> Option<String> {
    let turn = reboots.current.as_ref()?;
    let step = match turn.step {
        Step::Waiting => "checking",
        Step::Draining => "draining",
        Step::Rebooting => "rebooting",
    };
    let detail = turn.waiting_for.as_ref().map(|obstacle| format!(": {obstacle}")).unwrap_or_default();
    Some(format!("{}: {step}{detail}", turn.node))
}
