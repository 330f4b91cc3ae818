//! A worker follows the cluster options that nodes use, and the rotation of the CA.

mod trust;

use std::sync::Arc;

use anyhow::Context;
use corten_admin_api::routes::NODE_CONFIG;
use corten_base::blocking;
use corten_client::{Feed, FeedError};
use corten_config::cluster::Cache;
use corten_config::{Configuration, LiveConfig, NodeOptions, Options, Phase, Settings, not_applied};
use corten_join::Worker;
use futures::future::{BoxFuture, FutureExt};

/// Fails if the components cannot run with the options.
type Check = fn(&Options) -> anyhow::Result<()>;

/// Applies each change, until the process must restart.
pub fn follow(live: LiveConfig, worker: Arc<Worker>, check: Check) -> BoxFuture<'static, ()> {
    async move {
        let mut feed = Feed::new(worker.client(), &[NODE_CONFIG.path()]);
        loop {
            let applied = async { apply(&live, &worker, next(&mut feed, &live, &worker).await?, check).await };
            if let Err(error) = applied.await {
                tracing::debug!(error = format!("{error:#}"), "cannot follow the cluster's options");
                live.advance(Phase::Unconfirmed);
                feed.reconnect();
            }
        }
    }
    .boxed()
}

async fn next(feed: &mut Feed<NodeOptions>, live: &LiveConfig, worker: &Worker) -> anyhow::Result<NodeOptions> {
    if feed.is_connected() {
        return Ok(feed.next().await?);
    }
    let first = feed.next().await;
    // This also checks the version of the server that the worker has reached.
    let network = worker.cluster_config().await?;
    match first {
        Err(FeedError::Unknown) => {
            Ok(NodeOptions { network, document: live.current().cache.document.clone(), trust: None })
        }
        first => Ok(first?),
    }
}

async fn apply(live: &LiveConfig, worker: &Worker, options: NodeOptions, check: Check) -> anyhow::Result<()> {
    let has_new_keys = match &options.trust {
        Some(trust) => {
            trust::follow(trust, worker, live.started()).await.context("cannot follow the rotation of the CA")
        }
        None => Ok(false),
    };
    if let Ok(true) = has_new_keys {
        tracing::info!("the cluster's CA changed; restarting");
        live.advance(Phase::Outdated);
        return std::future::pending().await;
    }
    let current = live.current();
    let result = blocking(move || save(&current, options, check)).await?;
    let error = result.as_ref().err().or(has_new_keys.as_ref().err());
    let problem = error.map(|error| not_applied(&live.started().node().name, &format!("{error:#}")));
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

fn save(
    current: &Configuration,
    NodeOptions { network, document, .. }: NodeOptions,
    check: Check,
) -> anyhow::Result<Configuration> {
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
        check(&config.options)?;
        config.settings.save()?;
    }
    Ok(config)
}
