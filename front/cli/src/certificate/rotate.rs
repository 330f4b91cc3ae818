//! `corten certificate rotate-ca`. The cluster holds all state, so the command can be interrupted and repeated.

use std::time::Duration;

use anyhow::{anyhow, bail, ensure};
use corten_admin_api::ca_rotation::{Advance, Dependent, Hold, Progress, Stage};
use corten_admin_api::routes::CA_ROTATION;
use corten_client::Wait;

use super::{REQUEST_TIMEOUT, progress, report};
use crate::connection::ServerOptions;
use crate::token::parse_ttl;
use crate::{Machine, confirm};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    server: ServerOptions,
    /// Start a rotation without asking
    #[arg(short, long)]
    yes: bool,
    /// Pause when the nodes have reached this stage
    #[arg(long, value_name = "STAGE", value_parser = ["trust", "issue", "renew"])]
    until: Option<String>,
    /// Continue past nodes, pods and clients that depend on the old keys; they lose their access
    #[arg(long)]
    force: bool,
    /// Time to watch for users of the old keys before these are dropped
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = parse_ttl, conflicts_with = "force")]
    observe: Duration,
    /// Time to wait in each stage for what depends on the old keys
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parse_ttl)]
    timeout: Duration,
}

pub(super) fn run(arguments: &Arguments, machine: &dyn Machine) -> anyhow::Result<()> {
    let mut current = progress(&arguments.server, machine)?;
    if current.position.stage == Stage::Done {
        current = arguments.start(&current, machine)?;
    }
    while current.position.stage != Stage::Done {
        let stage = current.position.stage;
        report::stage(stage);
        let Some(next) = arguments.complete_stage(current, machine)? else {
            say!("Paused in the stage {stage}. `corten certificate rotate-ca` continues.");
            return Ok(());
        };
        current = next;
    }
    report::summary(&current);
    Ok(())
}

impl Arguments {
    fn start(&self, before: &Progress, machine: &dyn Machine) -> anyhow::Result<Progress> {
        report::dependents("Not ready:", &before.dependents);
        ensure!(before.dependents.is_empty(), "a rotation starts only while all servers are up and run this release");
        if let Some(started) = before.started {
            say!("The rotation of {started:.0} is finished. This is another one.");
        }
        report::plan(before);
        ensure!(self.yes || confirm("add --yes")?, "nothing was changed");
        let after = self.advance(before, machine)?;
        ensure!(after.position != before.position, "a server is no longer ready: see `corten member list`");
        Ok(after)
    }

    /// Returns the progress of the next stage, or `None` to pause in this one.
    fn complete_stage(&self, first: Progress, machine: &dyn Machine) -> anyhow::Result<Option<Progress>> {
        let position = first.position;
        let pauses = self.pauses_in(position.stage);
        let observes = position.stage == Stage::Renew && !self.force && !pauses;
        let observation = if observes { self.observe } else { Duration::ZERO };
        let mut named = Vec::new();
        let mut response = Ok(first);
        // The loop applies the timeout itself, because with --force it then continues.
        let mut wait = Wait::new(Duration::MAX, POLL_INTERVAL);
        loop {
            let is_late = wait.elapsed() > self.timeout.max(observation);
            let holds = |dependent: &Dependent| match dependent.hold {
                Hold::Required => true,
                Hold::Following => !(self.force && is_late),
                Hold::Optional => !(self.force || pauses),
            };
            match response {
                Ok(current) if current.position != position => return Ok(Some(current)),
                Ok(current) if !current.dependents.iter().any(holds) && wait.elapsed() >= observation => {
                    if pauses {
                        report::dependents("The next stage waits for:", &current.dependents);
                        return Ok(None);
                    }
                    report::dependents("Leaving behind:", &current.dependents);
                    response = self.advance(&current, machine);
                    if !response.as_ref().is_ok_and(|next| next.position != position) {
                        wait.pause_blocking();
                    }
                    continue;
                }
                Ok(current) if is_late => {
                    report::dependents("Not ready:", &current.dependents);
                    return Err(stopped(&current));
                }
                Ok(mut current) if !self.force && !pauses => {
                    current.dependents.retain(|found| found.hold == Hold::Optional && !named.contains(&found.name));
                    report::dependents("Waiting for:", &current.dependents);
                    named.extend(current.dependents.into_iter().map(|found| found.name));
                }
                Err(error) if is_late => bail!("the rotation is unfinished: repeat the command on a server: {error:#}"),
                _ => {}
            }
            wait.pause_blocking();
            response = progress(&self.server, machine);
        }
    }

    /// A rotation that is already beyond `--until` does not advance either.
    fn pauses_in(&self, stage: Stage) -> bool {
        let mut limits = [Stage::Trust, Stage::Issue, Stage::Renew].into_iter();
        limits.any(|limit| limit <= stage && self.until == Some(limit.to_string()))
    }

    fn advance(&self, current: &Progress, machine: &dyn Machine) -> anyhow::Result<Progress> {
        let request = Advance { from: current.position, force: self.force };
        self.server.post(machine, REQUEST_TIMEOUT, CA_ROTATION.path(), &request)
    }
}

fn stopped(current: &Progress) -> anyhow::Error {
    let can_force = current.dependents.iter().all(|dependent| dependent.hold != Hold::Required);
    anyhow!(
        "the rotation stopped in the stage {}, and the old keys are still accepted\nhint: resolve the above and repeat \
         the command{}",
        current.position.stage,
        if can_force { ", or add --force to cut them off" } else { "" }
    )
}
