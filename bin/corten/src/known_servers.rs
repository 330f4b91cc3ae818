//! The servers to which a worker fails over. They are saved, so that it can start while its own server is down.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use corten_api::api::discovery::v1::EndpointSlice;
use corten_client::Informer;
use corten_join::{ServerUrl, Worker};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::files;

pub(crate) const FILE: &str = "servers.json";
const VERSION: u32 = 1;
const MAX_SERVERS: usize = 12;

#[derive(Serialize, Deserialize)]
struct Saved {
    version: u32,
    servers: Vec<ServerUrl>,
}

/// Gives the worker the saved servers, and returns a task that follows the endpoints of the `kubernetes` Service.
pub(crate) fn follow(
    worker: Arc<Worker>,
    slices: &Informer<EndpointSlice>,
    data_dir: &Path,
) -> impl Future<Output = ()> + use<> {
    let path: PathBuf = data_dir.join(FILE);
    let saved = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice::<Saved>(&bytes).ok());
    let mut known = saved.filter(|saved| saved.version <= VERSION).map(|saved| saved.servers).unwrap_or_default();
    worker.set_servers(known.clone());
    let (sender, mut alive) = watch::channel(Vec::new());
    let listener = sender.clone();
    slices.on_change(move |_, slice| {
        if let Some(servers) = slice.and_then(corten_roles::api_servers) {
            listener.send_replace(servers.into_iter().map(ServerUrl::from).collect());
        }
    });
    async move {
        let _stays_open = sender;
        while alive.changed().await.is_ok() {
            let servers = merge(alive.borrow_and_update().clone(), &known);
            if servers == std::mem::replace(&mut known, servers.clone()) {
                continue;
            }
            worker.set_servers(servers.clone());
            let (path, text) = (path.clone(), serde_json::json!(Saved { version: VERSION, servers }).to_string());
            if let Ok(Err(error)) = corten_base::blocking(move || files::replace(&path, text.as_bytes(), 0o644)).await {
                tracing::warn!(error = format!("{error:#}"), "cannot save the list of servers");
            }
        }
    }
}

/// Keeps servers that are down after those that are alive, because they may be the first to come back.
fn merge(mut alive: Vec<ServerUrl>, known: &[ServerUrl]) -> Vec<ServerUrl> {
    let down: Vec<ServerUrl> = known.iter().filter(|url| !alive.contains(url)).cloned().collect();
    alive.extend(down);
    alive.truncate(MAX_SERVERS);
    alive
}
