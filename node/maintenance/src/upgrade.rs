//! A node's part in an upgrade.

use std::io;

use anyhow::Context;
use corten_admin_api::problem::Problem;
use corten_admin_api::routes::NODE_MAINTENANCE;
use corten_admin_api::upgrades::{Check, FILES, Goal, NodeMessage, NodeReport, NodeState, Task};
use corten_release::{Artifact, Manifest, Signed};
use corten_upgrade::{Installation, Needs, Phase, Selection, VERSION};
use futures::TryStreamExt;
use http_body_util::BodyExt;

use crate::follower::{Follower, summarize};

/// One interruption is a power failure. More suggest that the release takes the machine down.
const MAX_INTERRUPTIONS: u32 = 1;

/// The state of a release on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Local {
    Nothing,
    /// The phase of its selection, while the process runs another binary.
    Unused(Phase),
    Running,
    Installed,
}

/// The next thing that a node does.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    Wait,
    Report(NodeState),
    Fail(String),
    Stage,
    CountInterruption,
    Try,
    Install,
    Revert,
    /// Deletes what is staged, and reports the state.
    Discard(NodeState),
}

fn plan(task: &Task, local: Local) -> Step {
    match (task.goal, local) {
        _ if task.recorded.state == NodeState::Failed => Step::Wait,
        (Goal::Finalize, Local::Installed) if task.recorded.state == NodeState::Installed => Step::Wait,
        (Goal::Finalize, Local::Running | Local::Installed) => Step::Install,
        (_, Local::Installed) => Step::Discard(NodeState::Installed),
        (Goal::Rollback, Local::Running) if task.may_restart => Step::Revert,
        (_, Local::Running) => Step::Report(NodeState::Running),
        (Goal::Rollback, _) => Step::Discard(NodeState::Reverted),
        (_, Local::Unused(Phase::Failed(cause))) => Step::Fail(cause),
        (_, Local::Unused(Phase::Selected)) => Step::Fail("the new binary could not be executed".to_owned()),
        _ if matches!(task.recorded.state, NodeState::Running | NodeState::Installed) => {
            Step::Fail("it no longer runs the release, because its binary was replaced".to_owned())
        }
        (_, Local::Nothing) => Step::Stage,
        (_, Local::Unused(Phase::TrialRequested | Phase::TrialStarted)) => Step::CountInterruption,
        (_, Local::Unused(Phase::Staged)) if task.may_restart => Step::Try,
        (_, Local::Unused(Phase::Staged)) => Step::Report(NodeState::Staged),
    }
}

impl Follower {
    /// Returns whether this node could use a release.
    pub(crate) async fn check(&self, release: &Signed) -> Check {
        let needs = async { self.needs(&self.verify(release)?).await }.await;
        // A worker that has just died causes this one on every other node. The servers judge which nodes are offline.
        let fault = self.faults().into_iter().find(|problem| problem.reason != "PeerUnreachable");
        Check {
            version: VERSION.to_owned(),
            files: needs.iter().flat_map(Needs::files).map(|file| file.name.clone()).collect(),
            refusal: needs.err().map(|error| summarize(&error)),
            fault: fault.map(|problem| summarize(&anyhow::anyhow!("{}", problem.message))),
        }
    }

    /// Takes the next step. An error is worth a retry; any other failure is reported, and stops the upgrade.
    #[tracing::instrument(skip_all, fields(attempt = task.attempt, goal = ?task.goal))]
    pub(crate) async fn upgrade(&self, task: &Task) -> anyhow::Result<()> {
        let installation = Installation::current();
        let observed = async {
            // A rollback executes nothing new, and must work after the key was removed.
            let manifest =
                if task.goal == Goal::Rollback { task.release.unverified()? } else { self.verify(&task.release)? };
            anyhow::Ok((observe(&manifest).await?, manifest))
        };
        let (local, manifest) = match observed.await {
            Ok(observed) => observed,
            Err(_) if task.goal == Goal::Rollback && !installation.is_provisional() => {
                return self.report(task, Ok(NodeState::Reverted)).await;
            }
            Err(error) => return self.report(task, Err(error)).await,
        };
        let step = plan(task, local);
        tracing::debug!(?step, "taking the next step");
        let outcome = match step {
            Step::Wait => return Ok(()),
            Step::Report(state) => Ok(state),
            Step::Discard(state) => installation.discard().map(|()| state),
            Step::Fail(cause) => {
                // The cause is on the disk until the cluster has it.
                self.report(task, Err(anyhow::anyhow!(cause))).await?;
                return installation.discard();
            }
            Step::Stage => self.stage(task, &manifest).await?,
            Step::CountInterruption => {
                installation.change_selection(count_interruption).and_then(|selection| match selection.phase {
                    Phase::Failed(cause) => installation.discard().and(Err(anyhow::anyhow!(cause))),
                    _ => Ok(NodeState::Staged),
                })
            }
            Step::Install => {
                let installed = installation.install(&manifest).await;
                installed.and_then(|()| (self.after_install)(installation.installed())).map(|()| NodeState::Installed)
            }
            Step::Try => {
                let known_problems = Vec::from_iter(self.faults().into_iter().map(|problem| problem.reason));
                let request = |selection: &mut Selection| {
                    selection.phase = Phase::TrialRequested;
                    selection.known_problems = known_problems;
                };
                self.restart(task, || installation.change_selection(request).map(drop)).await?
            }
            Step::Revert => self.restart(task, || installation.discard()).await?,
        };
        self.report(task, outcome).await
    }

    fn verify(&self, release: &Signed) -> anyhow::Result<Manifest> {
        corten_upgrade::verify(release, &self.live.started().options.release_key)
    }

    async fn needs(&self, manifest: &Manifest) -> anyhow::Result<Needs> {
        let config = self.live.started();
        let cache = config.node().server.is_none().then_some(config.paths().data_dir.as_path());
        Installation::current().check(manifest, cache).await
    }

    fn faults(&self) -> Vec<Problem> {
        (self.problems)().into_iter().filter(Problem::breaks_pods).collect()
    }

    /// The outer error is that of a download.
    async fn stage(&self, task: &Task, manifest: &Manifest) -> anyhow::Result<anyhow::Result<NodeState>> {
        let installation = Installation::current();
        let needs = match self.needs(manifest).await.and_then(|needs| installation.prepare().map(|()| needs)) {
            Ok(needs) => needs,
            Err(error) => return Ok(Err(error)),
        };
        for artifact in needs.files() {
            let Err(error) = self.download(artifact).await else { continue };
            installation.discard()?;
            if error.downcast_ref::<io::Error>().is_some_and(corten_config::files::is_disk_full) {
                return Ok(Err(error));
            }
            let cause = Some(summarize(&error));
            self.send_report(task, NodeReport { state: NodeState::Pending, version: VERSION.to_owned(), cause })
                .await?;
            return Err(error);
        }
        let staged = installation.stage(&needs, task.cluster_version).await;
        Ok(staged.map(|()| NodeState::Staged).inspect_err(|_| drop(installation.discard())))
    }

    async fn download(&self, artifact: &Artifact) -> anyhow::Result<()> {
        let path = format!("{NODE_MAINTENANCE}/{FILES}/{}", artifact.content.sha256);
        let chunks =
            self.request(http::Request::get(path).body(kube::client::Body::empty())?).await?.into_data_stream();
        let destination = Installation::current().download_path(artifact);
        let saved = corten_upgrade::save_download(chunks.map_err(anyhow::Error::from), &destination, artifact).await;
        saved.with_context(|| format!("cannot download {}", artifact.name))
    }

    /// Takes the turn, and ends the process once `prepare` has succeeded. The outer error is that of the turn.
    async fn restart(
        &self,
        task: &Task,
        prepare: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<anyhow::Result<NodeState>> {
        let report = NodeReport { state: NodeState::Restarting, version: VERSION.to_owned(), cause: None };
        self.send(&NodeMessage::Progress(task.attempt, report)).await?;
        if let Err(error) = prepare() {
            return Ok(Err(error));
        }
        tracing::info!("restarting for the upgrade; containers keep running");
        self.live.restart();
        std::future::pending().await
    }

    async fn report(&self, task: &Task, outcome: anyhow::Result<NodeState>) -> anyhow::Result<()> {
        let cause = outcome.as_ref().err().map(summarize);
        let state = outcome.unwrap_or(NodeState::Failed);
        self.send_report(task, NodeReport { state, version: VERSION.to_owned(), cause }).await
    }

    async fn send_report(&self, task: &Task, report: NodeReport) -> anyhow::Result<()> {
        if report == task.recorded {
            return Ok(());
        }
        if report.state == NodeState::Failed {
            tracing::error!(cause = report.cause, "the upgrade has failed on this node");
        }
        self.send(&NodeMessage::Progress(task.attempt, report)).await
    }
}

async fn observe(manifest: &Manifest) -> anyhow::Result<Local> {
    let installation = Installation::current();
    let binary = &manifest.server(std::env::consts::ARCH)?.binary;
    if installation.running().await? == binary {
        return Ok(if installation.is_provisional() { Local::Running } else { Local::Installed });
    }
    anyhow::ensure!(!installation.is_provisional(), "it runs another release that is not finalized");
    let selection = installation.selection().filter(|selection| selection.binary == *binary);
    Ok(selection.map_or(Local::Nothing, |selection| Local::Unused(selection.phase)))
}

fn count_interruption(selection: &mut Selection) {
    selection.interruptions += 1;
    selection.phase = match selection.interruptions {
        ..=MAX_INTERRUPTIONS => Phase::Staged,
        count => Phase::Failed(format!("the machine or the process went down in {count} trials of the new binary")),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_moves_towards_the_goal() {
        use Goal::{Finalize, Rollback, Run};
        use NodeState::{Failed, Installed, Pending, Restarting, Reverted, Running, Staged};
        let replaced = "it no longer runs the release, because its binary was replaced".to_owned();
        let crashed = || "it crashed".to_owned();
        for (goal, recorded, may_restart, local, step) in [
            (Run, Pending, false, Local::Nothing, Step::Stage),
            (Run, Pending, false, Local::Unused(Phase::Staged), Step::Report(Staged)),
            (Run, Staged, true, Local::Unused(Phase::Staged), Step::Try),
            (Run, Restarting, true, Local::Unused(Phase::TrialStarted), Step::CountInterruption),
            (Run, Restarting, true, Local::Unused(Phase::Failed(crashed())), Step::Fail(crashed())),
            (Run, Failed, false, Local::Nothing, Step::Wait),
            (Run, Restarting, true, Local::Running, Step::Report(Running)),
            (Run, Running, false, Local::Nothing, Step::Fail(replaced)),
            (Run, Pending, false, Local::Installed, Step::Discard(Installed)),
            (Finalize, Pending, false, Local::Nothing, Step::Stage),
            (Finalize, Pending, false, Local::Running, Step::Install),
            (Finalize, Installed, false, Local::Installed, Step::Wait),
            (Rollback, Pending, false, Local::Running, Step::Report(Running)),
            (Rollback, Running, true, Local::Running, Step::Revert),
            (Rollback, Restarting, true, Local::Unused(Phase::Failed(crashed())), Step::Discard(Reverted)),
            (Rollback, Pending, false, Local::Installed, Step::Discard(Installed)),
        ] {
            let recorded = NodeReport { state: recorded, ..NodeReport::default() };
            let release = Signed::new(b"", b"", b"");
            let task = Task { attempt: 1, release, goal, cluster_version: 3, may_restart, recorded };
            assert_eq!(plan(&task, local.clone()), step, "{task:?} {local:?}");
        }
    }
}
