//! Chooses a server that works, among those that a kubeconfig lists.

use std::time::Duration;

use anyhow::Context;
use corten_client::Connection;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::Uri;
use kube::Client;
use kube::client::Body;
use kube::config::Kubeconfig;
use tokio::time::{sleep, timeout};

use crate::transport;

/// How long the kubeconfig's own server has to respond before the others are tried too.
const HEAD_START: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_SERVERS: usize = 16;

/// Returns the servers that the cluster of a context lists.
fn listed_servers(kubeconfig: &Kubeconfig, context: Option<&str>) -> anyhow::Result<Vec<Uri>> {
    let find = || {
        let cluster = crate::kubeconfig::cluster(kubeconfig, context)?;
        cluster.extensions.as_ref()?.iter().find(|extension| extension.name == corten_pki::SERVERS_EXTENSION)
    };
    let Some(found) = find() else { return Ok(Vec::new()) };
    let parse = |url: &serde_json::Value| url.as_str().filter(|url| url.starts_with("https://"))?.parse().ok();
    let servers = found.extension["servers"].as_array().filter(|urls| urls.len() <= MAX_SERVERS);
    servers.and_then(|urls| urls.iter().map(parse).collect()).with_context(|| {
        format!(
            "its extension {} must list up to {MAX_SERVERS} HTTPS URLs as `servers`: {}",
            found.name, found.extension
        )
    })
}

/// Connects to a server with a quorum, preferably the kubeconfig's own. Without one, it connects to a server that
/// responds, because that can still report on itself.
pub(crate) async fn connect(kubeconfig: Kubeconfig, context: Option<String>) -> anyhow::Result<Connection> {
    let mut others = listed_servers(&kubeconfig, context.as_deref())?;
    let config = crate::kubeconfig::config(kubeconfig, context).await?;
    let own = config.cluster_url.clone();
    let client = transport::client(&config)?;
    others.retain(|url| *url != own);
    if others.is_empty() {
        return Ok(Connection::new(client, Some(own)));
    }
    let mut probes = FuturesUnordered::from_iter([probe(client.clone(), own.clone())]);
    let mut responding = None;
    let mut result = tokio::select! {
        result = probes.next() => result,
        () = sleep(HEAD_START) => None,
    };
    let (client, url) = loop {
        match result {
            Some((Some(true), server)) => break server,
            Some((Some(false), server)) if responding.is_none() || server.1 == own => responding = Some(server),
            _ => {}
        }
        for url in others.drain(..) {
            let mut config = config.clone();
            config.cluster_url = url.clone();
            probes.push(probe(transport::client(&config)?, url));
        }
        result = probes.next().await;
        if result.is_none() {
            break responding.unwrap_or((client, own.clone()));
        }
    };
    if url != own {
        eprintln!("warning: {own} is unavailable or slow; using {url}");
    }
    Ok(Connection::new(client, Some(url)))
}

/// Returns whether a server has a quorum; `None` if it does not respond.
async fn probe(client: Client, url: Uri) -> (Option<bool>, (Client, Uri)) {
    let mut request = http::Request::new(Body::empty());
    // `/readyz` also fails on a full disk, which a command may be about to free.
    *request.uri_mut() = Uri::from_static("/healthz");
    let response = timeout(PROBE_TIMEOUT, client.send(request)).await.ok().and_then(Result::ok);
    (response.map(|response| !response.status().is_server_error()), (client, url))
}
