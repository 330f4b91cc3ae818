//! `corten upgrade`. The cluster holds all state, so the command can be interrupted once the upgrade has started.

mod report;
pub(crate) mod source;

use std::io::Read;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use corten_admin_api::routes::UPGRADE;
use corten_admin_api::upgrades::{FILES, PART_BYTES, Progress, Proposal, Request, State, Upgrade};
use corten_client::{Connection, Wait};
use corten_release::Artifact;

use crate::connection::ClusterOptions;
use crate::{Machine, Output, printable};
use source::Release;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Long enough for a node that has just stopped to count as offline.
const CHECK_TIMEOUT: Duration = Duration::from_secs(75);
/// Longer than a node may take to restart.
const STALL_TIMEOUT: Duration = Duration::from_mins(5);

#[derive(clap::Args)]
#[command(subcommand_negates_reqs = true, arg_required_else_help = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// URL or directory of a release, or one of its files
    #[arg(required = true)]
    release: Option<String>,
    /// Run all checks on all nodes, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Start although a server is down, or a node has a problem that breaks pods
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    cluster: ClusterOptions,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Show the state of the latest upgrade on each node; exits with 1 if it has stopped
    Status {
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Output,
    },
    /// Return all nodes to the previous release, keeping all data
    Rollback,
    /// Install the new release for good, and let the cluster version rise; no rollback is possible afterwards
    Finalize,
}

pub(crate) async fn run(arguments: &Arguments, machine: &dyn Machine) -> anyhow::Result<ExitCode> {
    let has_options = arguments.release.is_some() || arguments.dry_run || arguments.force;
    ensure!(
        arguments.command.is_none() || !has_options,
        "status, rollback and finalize take no release, --dry-run or --force"
    );
    let release = match &arguments.release {
        Some(location) => Some(Release::open(location).await?),
        None => None,
    };
    let connection = arguments.cluster.connect(machine).await?;
    let progress = match (&arguments.command, release) {
        (Some(Command::Status { output }), _) => {
            return report::status(&connection.get(UPGRADE.path()).await?, *output);
        }
        (Some(Command::Rollback), _) => post(&connection, &Request::Rollback).await?,
        (Some(Command::Finalize), _) => post(&connection, &Request::Finalize).await?,
        (None, release) => match arguments.start(&connection, &release.context("name a release")?).await? {
            Some(progress) => progress,
            None => return Ok(ExitCode::SUCCESS),
        },
    };
    report::summary(&arguments.follow(connection, progress, machine).await?);
    Ok(ExitCode::SUCCESS)
}

impl Arguments {
    /// Returns `None` after a dry run.
    async fn start(&self, connection: &Connection, release: &Release) -> anyhow::Result<Option<Progress>> {
        let proposed = post(connection, &Request::Propose { release: release.signed.clone() }).await?;
        let proposal = proposed.proposal.context("the server has dropped the proposal")?.id;
        say!("The signature of {} is valid.", release.manifest.label());
        let started = async {
            let files = self.check(connection, proposal).await?.files;
            for artifact in &files {
                let file = release.fetch(artifact).await?;
                if !self.dry_run {
                    say!("Uploading {} ({}).", artifact.name, crate::format_size(artifact.content.size));
                    upload(connection, artifact, file.open()?)
                        .await
                        .with_context(|| format!("cannot upload {}", artifact.name))?;
                }
            }
            if self.dry_run {
                say!("All checks have passed. Nothing was changed.");
                return Ok(None);
            }
            post(connection, &Request::Start { proposal, force: self.force }).await.map(Some)
        };
        let started = started.await;
        let Ok(Some(progress)) = &started else {
            let withdrawn = post(connection, &Request::Withdraw { proposal }).await;
            return started.and_then(|none| withdrawn.map(|_| none));
        };
        if let Some(upgrade) = &progress.upgrade {
            say!("The snapshot from before the upgrade is {}.", printable(&upgrade.snapshot));
        }
        say!("The upgrade has started, and continues without this command.");
        started
    }

    /// Waits for the checks of all nodes that are online.
    async fn check(&self, connection: &Connection, id: u64) -> anyhow::Result<Proposal> {
        let mut wait = Wait::new(CHECK_TIMEOUT, POLL_INTERVAL);
        let proposal = loop {
            let proposal = connection.get::<Progress>(UPGRADE.path()).await?.proposal.filter(|found| found.id == id);
            let proposal = proposal.context("someone has proposed another release in the meantime")?;
            if proposal.waiting.is_empty() {
                break proposal;
            }
            let waiting = proposal.waiting.join(", ");
            ensure!(wait.pause().await, "no response from {}: see the log there", printable(&waiting));
        };
        ensure!(proposal.refusals.is_empty(), "the upgrade is refused:{}", report::lines(&proposal.refusals));
        if !proposal.faults.is_empty() {
            let faults = report::lines(&proposal.faults);
            ensure!(self.force, "the cluster is unhealthy:{faults}\nhint: see `corten why -A`, or add --force");
            eprintln!("warning: the cluster is unhealthy:{faults}");
        }
        report::plan(&proposal);
        Ok(proposal)
    }

    /// Prints the changes until the upgrade has settled.
    async fn follow(&self, connection: Connection, first: Progress, machine: &dyn Machine) -> anyhow::Result<Upgrade> {
        let mut connection = Some(connection);
        let mut fetch = async || {
            // After a failure, it connects again, and may choose another server.
            let current = match connection.take() {
                Some(current) => current,
                None => self.cluster.connect(machine).await?,
            };
            let progress = current.get(UPGRADE.path()).await?;
            connection = Some(current);
            anyhow::Ok(progress)
        };
        let mut changes = report::Changes::default();
        let mut wait = Wait::new(STALL_TIMEOUT, POLL_INTERVAL);
        let mut response = Ok(first);
        loop {
            let obstacle = match response {
                Ok(progress) => {
                    let upgrade = progress.upgrade.context("the cluster has been restored, and knows of no upgrade")?;
                    if changes.print(&upgrade) {
                        wait.restart();
                    }
                    let cause = printable(upgrade.cause.as_deref().unwrap_or("a node does not report"));
                    match upgrade.state {
                        State::Stopped => bail!("the upgrade has stopped: {cause}\nhint: {}", report::STOPPED_HINT),
                        state if state.is_settled() => return Ok(upgrade),
                        _ => format!("still waiting: {cause}"),
                    }
                }
                Err(error) => format!("{error:#}"),
            };
            ensure!(
                wait.pause().await,
                "{obstacle}\nhint: the cluster continues by itself; see `corten upgrade status`"
            );
            response = fetch().await;
        }
    }
}

async fn post(connection: &Connection, request: &Request) -> anyhow::Result<Progress> {
    Ok(connection.post(UPGRADE.path(), request).await?)
}

async fn upload(connection: &Connection, artifact: &Artifact, mut file: impl Read) -> anyhow::Result<()> {
    for offset in (0..artifact.content.size).step_by(PART_BYTES) {
        let mut part = Vec::with_capacity(PART_BYTES);
        file.by_ref().take(PART_BYTES as u64).read_to_end(&mut part)?;
        let path = format!("{UPGRADE}/{FILES}/{}?offset={offset}", artifact.content.sha256);
        let request = http::Request::put(path).header(http::header::CONTENT_TYPE, "application/octet-stream");
        connection.bytes(request.body(part)?).await?;
    }
    Ok(())
}
