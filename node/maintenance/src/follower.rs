//! A node's connection to the servers, and the parts of its process that upgrades and reboots need.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use corten_admin_api::problem::Problem;
use corten_admin_api::routes::NODE_MAINTENANCE;
use corten_admin_api::upgrades::NodeMessage;
use corten_config::LiveConfig;
use http_body_util::{BodyExt, Limited};
use kube::client::Body;
use tokio::time::timeout;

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
    pub(crate) async fn send(&self, message: &NodeMessage) -> anyhow::Result<()> {
        let request =
            http::Request::post(NODE_MAINTENANCE.path()).header(http::header::CONTENT_TYPE, "application/json");
        self.request(request.body(serde_json::to_vec(message)?.into())?).await.map(drop)
    }

    /// Returns the body of a successful response.
    pub(crate) async fn request(&self, request: http::Request<Body>) -> anyhow::Result<Body> {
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

/// Returns an error with its causes, short enough for a report.
pub(crate) fn summarize(error: &anyhow::Error) -> String {
    format!("{error:#}").chars().take(MAX_CAUSE_CHARACTERS).collect()
}
