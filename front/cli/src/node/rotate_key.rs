//! `corten node rotate-key`.

use std::time::Duration;

use anyhow::{Context, ensure};
use corten_api::api::core::v1::Node;
use corten_api::node_network::{PUBLIC_KEY_ANNOTATION, RETIRED_KEY_ANNOTATION, annotation};
use corten_client::{Api, Wait};
use kube::ResourceExt;
use kube::api::{ListParams, Patch, PatchParams};
use serde_json::json;

use crate::Machine;
use crate::connection::ServerOptions;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const NODE_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Names of the nodes
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    names: Vec<String>,
    /// Rotate the keys of all nodes
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    cluster: ServerOptions,
}

pub(super) fn run(Arguments { names, all, cluster }: &Arguments, machine: &dyn Machine) -> anyhow::Result<()> {
    let nodes = cluster.run(machine, REQUEST_TIMEOUT, async |connection, _| {
        Ok(Api::<Node>::all(connection.client.clone()).list(&ListParams::default()).await?)
    })?;
    let keys = nodes.iter().filter_map(|node| Some((node.name_any(), annotation(node, PUBLIC_KEY_ANNOTATION)?)));
    let mut keys: Vec<(String, &str)> = keys.collect();
    ensure!(!keys.is_empty(), "no node has a WireGuard key: `corten config set overlay wireguard` creates them");
    for name in names {
        ensure!(
            keys.iter().any(|(node, _)| node == name),
            "no node {name:?} has a WireGuard key: see `kubectl get nodes`"
        );
    }
    keys.retain(|(node, _)| *all || names.contains(node));
    let mut pending = Vec::new();
    for (name, key) in keys {
        let is_done = cluster.run(machine, REQUEST_TIMEOUT, async |connection, _| {
            let api = Api::all(connection.client.clone());
            rotate(&api, &name, key).await.with_context(|| format!("cannot rotate the key of node {name}"))
        })?;
        if is_done {
            say!("{name} has a new key");
        } else {
            pending.push(name);
        }
    }
    ensure!(
        pending.is_empty(),
        "these nodes still have their old key, and replace it when they connect: {}; `corten node remove` ends a \
         node's access at once",
        pending.join(", ")
    );
    Ok(())
}

/// Returns whether the node has published another key in time.
async fn rotate(api: &Api<Node>, name: &str, key: &str) -> anyhow::Result<bool> {
    let patch = Patch::Merge(json!({"metadata": {"annotations": {RETIRED_KEY_ANNOTATION: key}}}));
    api.patch(name, &PatchParams::default(), &patch).await?;
    let replaced = async {
        let mut wait = Wait::new(NODE_TIMEOUT, POLL_INTERVAL);
        while annotation(&api.get(name).await?, PUBLIC_KEY_ANNOTATION).is_none_or(|current| current == key) {
            if !wait.pause().await {
                return Ok(false);
            }
        }
        Ok(true)
    };
    // This also ends a request that hangs.
    tokio::time::timeout(NODE_TIMEOUT, replaced).await.unwrap_or(Ok(false))
}
