//! A worker follows the cluster options that nodes use.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use corten_admin_api::routes;
use corten_base::{Backoff, blocking};
use corten_config::cluster::{Cache, Document};
use corten_config::network::NetworkDocument;
use corten_config::options::Workers;
use corten_config::{Configuration, Settings};
use corten_join::Worker;
use serde::{Deserialize, Serialize};

use super::ca_rotation::NodeTrust;
use super::live::Phase;
use super::{LiveConfig, records};
use crate::json_lines::next_line;

const RETRY: Backoff = Backoff::new(Duration::from_millis(200), 2, Duration::from_secs(3));

/// A line of [`routes::NODE_CONFIG`].
#[derive(Serialize, Deserialize)]
pub(super) struct NodeOptions {
    network: NetworkDocument,
    /// The other options. It has none that only servers use.
    document: Option<Document>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    trust: Option<NodeTrust>,
}

impl NodeOptions {
    pub(super) fn of(server: &Configuration, trust: Option<NodeTrust>) -> Self {
        let document = server.cache.document.as_ref().map(|all| {
            let mut part = all.select(|policy| policy.workers == Workers::Default);
            part.unsettled.clear();
            part
        });
        Self { network: (*server.network()).into(), document: document.filter(|part| !part.entries.is_empty()), trust }
    }
}

/// Applies each change, until the process must restart. The last options stay while the servers are unreachable.
pub async fn follow(live: LiveConfig, worker: Arc<Worker>) {
    let mut backoff = RETRY;
    loop {
        if let Err(error) = Box::pin(read(&live, &worker, &mut backoff)).await {
            tracing::debug!(error = format!("{error:#}"), "cannot follow the cluster's options");
        }
        live.advance(Phase::Unconfirmed);
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

async fn read(live: &LiveConfig, worker: &Worker, backoff: &mut Backoff) -> anyhow::Result<()> {
    // This also checks the server's version.
    let network = worker.cluster_config().await?;
    let client = worker.client();
    let body = match client.request_stream(http::Request::get(routes::NODE_CONFIG.path()).body(Vec::new())?).await {
        // The server is of an earlier release.
        Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => {
            return apply(
                live,
                worker,
                NodeOptions { network, document: live.current().cache.document.clone(), trust: None },
            )
            .await;
        }
        body => body?,
    };
    let mut body = pin!(body);
    loop {
        apply(live, worker, next_line(&mut body).await?).await?;
        backoff.reset();
    }
}

async fn apply(live: &LiveConfig, worker: &Worker, options: NodeOptions) -> anyhow::Result<()> {
    let has_new_keys = match &options.trust {
        Some(trust) => trust.follow(worker, live.started()).await.context("cannot follow the rotation of the CA"),
        None => Ok(false),
    };
    if let Ok(true) = has_new_keys {
        tracing::info!("the cluster's CA changed; restarting");
        live.advance(Phase::Outdated);
        return std::future::pending().await;
    }
    let current = live.current();
    let result = blocking(move || save(&current, options)).await?;
    let error = result.as_ref().err().or(has_new_keys.as_ref().err());
    let problem = error.map(|error| records::not_applied(&live.started().node().name, &format!("{error:#}")));
    live.report(problem.into_iter().collect());
    let config = Arc::new(result?);
    if config.network() != live.started().network() {
        tracing::info!(network = ?config.network(), "the cluster's options changed; restarting");
        live.advance(Phase::Outdated);
    }
    live.replace(config);
    live.advance(Phase::Current);
    has_new_keys.map(drop)
}

fn save(current: &Configuration, NodeOptions { network, document, .. }: NodeOptions) -> anyhow::Result<Configuration> {
    let settings = Settings { network: network.into(), ..current.settings.clone() };
    let config = Configuration::new(settings, current.own.clone(), Cache::of(document))?;
    let paths = config.paths();
    if config.cache != current.cache {
        let document = config.cache.document.clone().unwrap_or_default();
        document.write_files(&paths.run_dir)?;
        config.cache.save(&paths.data_dir)?;
        document.remove_other_files(&paths.run_dir)?;
    }
    if config.network() != current.network() {
        config.options.check()?;
        config.settings.save()?;
    }
    Ok(config)
}
