//! The saved addresses of the cluster's servers. With them, a worker starts while its own server is down, and a server
//! finds the others when it cannot use its store.

use std::path::{Path, PathBuf};

use corten_api::api::discovery::v1::EndpointSlice;
use corten_client::Informer;
use corten_config::files;
use corten_join::ServerUrl;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub(crate) const FILE: &str = "servers.json";
const VERSION: u32 = 1;
const MAX_SERVERS: usize = 12;

#[derive(Serialize, Deserialize)]
struct Saved {
    version: u32,
    servers: Vec<ServerUrl>,
}

/// Returns the saved servers.
pub(crate) fn load(data_dir: &Path) -> Vec<ServerUrl> {
    let saved = std::fs::read(data_dir.join(FILE)).ok().and_then(|bytes| serde_json::from_slice::<Saved>(&bytes).ok());
    saved.filter(|saved| saved.version <= VERSION).map(|saved| saved.servers).unwrap_or_default()
}

/// Receives the list of servers.
pub(crate) type Listener = Box<dyn Fn(&[ServerUrl]) + Send + Sync>;

/// Passes on the saved servers, and returns a task that follows the endpoints of the `kubernetes` Service.
pub(crate) fn follow(
    set_servers: Listener,
    slices: &Informer<EndpointSlice>,
    data_dir: &Path,
) -> impl Future<Output = ()> + use<> {
    let path: PathBuf = data_dir.join(FILE);
    let mut known = load(data_dir);
    set_servers(&known);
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
            set_servers(&servers);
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
