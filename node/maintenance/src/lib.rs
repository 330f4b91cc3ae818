//! A node's part in upgrades and reboots: it follows its instructions, and reports the results.

mod follower;
mod reboot;
mod upgrade;

use std::sync::Arc;

use corten_admin_api::problem::{Problem, Severity};
use corten_admin_api::routes::NODE_MAINTENANCE;
use corten_admin_api::upgrades::{Instruction, NodeMessage};
use corten_base::Tasks;
use corten_client::Feed;
use corten_jobs::{Job, Jobs, Next, RunsOn, async_trait};
use corten_upgrade::Installation;
use tokio::sync::watch;

pub use follower::Follower;

/// Starts to follow the node's instructions.
pub fn start(follower: Follower, jobs: &Jobs, tasks: &Tasks) {
    let (follower, (sender, instructions)) = (Arc::new(follower), watch::channel(Instruction::default()));
    tasks.spawn_until_stopped("instructions", listen(Arc::clone(&follower), sender));
    jobs.add("node-maintenance", RunsOn::Each, Executor { follower, instructions });
}

/// A node that is not connected has no instruction, because its turn may have passed.
async fn listen(follower: Arc<Follower>, instructions: watch::Sender<Instruction>) {
    let mut feed = Feed::<Instruction>::new(follower.client.clone(), &[NODE_MAINTENANCE.path()]);
    loop {
        let instruction = feed.next().await;
        if let Ok(instruction) = &instruction {
            (follower.report)(instruction.upgrade.is_none().then(not_installed).flatten());
        }
        instructions.send_replace(instruction.unwrap_or_default());
    }
}

struct Executor {
    follower: Arc<Follower>,
    instructions: watch::Receiver<Instruction>,
}

#[async_trait]
impl Job for Executor {
    async fn pass(&mut self) -> anyhow::Result<Next> {
        let (follower, Instruction { check, upgrade, reboot }) =
            (&self.follower, self.instructions.borrow_and_update().clone());
        if let Some((proposal, release)) = check {
            follower.send(&NodeMessage::Checked(proposal, follower.check(&release).await)).await?;
        }
        if let Some(order) = reboot {
            follower.reboot(order).await?;
        }
        if let Some(task) = upgrade {
            follower.upgrade(&task).await?;
        }
        Ok(Next::OnChange)
    }

    async fn changed(&mut self) {
        // The sender is dropped only when the process stops.
        if self.instructions.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// A restore or a reset has made the cluster forget an upgrade that was not finalized.
fn not_installed() -> Option<Problem> {
    let installation = Installation::current();
    installation.is_provisional().then(|| {
        let message = format!("{} runs in place of the installed release", installation.staged().display());
        let remedy = "repeat `corten upgrade RELEASE` with that release, and then finalize it or roll it back";
        Problem::new(Severity::Warning, "ReleaseNotInstalled", message, remedy)
    })
}
