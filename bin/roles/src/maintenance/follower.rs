//! Follows a node's instructions.

use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, bail};
use corten_admin_api::problem::{Problem, Severity};
use corten_admin_api::routes::NODE_MAINTENANCE;
use corten_admin_api::upgrades::{Instruction, NodeMessage};
use corten_base::Backoff;
use corten_upgrade::Installation;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use kube::client::Body;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::LiveConfig;
use crate::json_lines::next_line;

const RETRY: Backoff = Backoff::new(Duration::from_millis(100), 2, Duration::from_secs(3));
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_ERROR_BYTES: usize = 64 << 10;
const MAX_CAUSE_CHARACTERS: usize = 600;

/// A node's part in upgrades and reboots.
pub struct Follower {
    /// The options.
    pub live: LiveConfig,
    /// A client with the node's credentials.
    pub client: kube::Client,
    /// Returns the node's problems.
    pub problems: Box<dyn Fn() -> Vec<Problem> + Send + Sync>,
    /// Receives the problem of a release that is neither installed nor part of an upgrade, or its end.
    pub report: Box<dyn Fn(Option<Problem>) + Send + Sync>,
    /// Updates what belongs to the installed binary, once a release has replaced that.
    pub after_install: fn(&Path) -> anyhow::Result<()>,
}

impl Follower {
    /// Runs until the future is dropped.
    pub fn run(self) -> BoxFuture<'static, ()> {
        async move {
            let (sender, receiver) = watch::channel(Instruction::default());
            futures::future::join(self.listen(sender), self.obey(receiver)).await;
        }
        .boxed()
    }

    async fn listen(&self, instructions: watch::Sender<Instruction>) {
        let mut backoff = RETRY;
        loop {
            if let Err(error) = Box::pin(self.read(&instructions, &mut backoff)).await {
                tracing::debug!(error = format!("{error:#}"), "cannot follow upgrades and reboots");
            }
            instructions.send_replace(Instruction::default());
            sleep(backoff.next_delay()).await;
        }
    }

    async fn read(&self, instructions: &watch::Sender<Instruction>, backoff: &mut Backoff) -> anyhow::Result<()> {
        let request = http::Request::get(NODE_MAINTENANCE.path()).body(Vec::new())?;
        let mut body = pin!(self.client.request_stream(request).await?);
        loop {
            let instruction: Instruction = next_line(&mut body).await?;
            (self.report)(instruction.upgrade.is_none().then(not_installed).flatten());
            instructions.send_replace(instruction);
            backoff.reset();
        }
    }

    async fn obey(&self, mut instructions: watch::Receiver<Instruction>) {
        let mut backoff = RETRY;
        loop {
            let instruction = instructions.borrow_and_update().clone();
            if let Err(error) = Box::pin(self.execute(instruction)).await {
                tracing::debug!(error = format!("{error:#}"), "cannot follow an instruction; retrying");
                sleep(backoff.next_delay()).await;
                continue;
            }
            backoff.reset();
            let _ = instructions.changed().await;
        }
    }

    async fn execute(&self, Instruction { check, upgrade, reboot }: Instruction) -> anyhow::Result<()> {
        if let Some((proposal, release)) = check {
            self.send(&NodeMessage::Checked(proposal, self.check(&release).await)).await?;
        }
        if let Some(order) = reboot {
            self.reboot(order).await?;
        }
        match upgrade {
            Some(task) => self.upgrade(&task).await,
            None => Ok(()),
        }
    }

    pub(super) async fn send(&self, message: &NodeMessage) -> anyhow::Result<()> {
        let request =
            http::Request::post(NODE_MAINTENANCE.path()).header(http::header::CONTENT_TYPE, "application/json");
        self.request(request.body(serde_json::to_vec(message)?.into())?).await.map(drop)
    }

    /// Returns the body of a successful response.
    pub(super) async fn request(&self, request: http::Request<Body>) -> anyhow::Result<Body> {
        let exchange = async {
            let (head, body) = self.client.send(request).await?.into_parts();
            if head.status.is_success() {
                return Ok(body);
            }
            let body = Limited::new(body, MAX_ERROR_BYTES).collect().await.unwrap_or_default().to_bytes();
            let status: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
            bail!("{}", status["message"].as_str().unwrap_or(head.status.as_str()))
        };
        timeout(REQUEST_TIMEOUT, exchange).await.context("the server did not respond")?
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

/// Returns an error with its causes, short enough for a report.
pub(super) fn summarize(error: &anyhow::Error) -> String {
    format!("{error:#}").chars().take(MAX_CAUSE_CHARACTERS).collect()
}
