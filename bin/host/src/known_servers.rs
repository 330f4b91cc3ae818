//! The saved addresses of the cluster's servers. With them, a worker starts while its own server is down, and a server
//! finds the others when it cannot use its store.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use corten_api::api::core::v1::Node;
use corten_api::api::discovery::v1::EndpointSlice;
use corten_api::node_network::{external_ip, internal_ip, internal_ips, site};
use corten_client::{Informer, Informers};
use corten_config::identity::Identity;
use corten_config::{Settings, files};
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
    informers: &Informers,
    settings: &Settings,
) -> impl Future<Output = ()> + use<> {
    let data_dir = &settings.paths.data_dir;
    let own = settings.node.clone();
    let nodes = informers.get::<Node>();
    let path: PathBuf = data_dir.join(FILE);
    let mut known = load(data_dir);
    set_servers(&known);
    let (sender, mut alive) = watch::channel(Vec::new());
    let listener = sender.clone();
    informers.get::<EndpointSlice>().on_change(move |_, slice| {
        if let Some(servers) = slice.and_then(corten_client::api_servers) {
            listener.send_replace(servers);
        }
    });
    let listener = sender.clone();
    nodes.on_change(move |before, after| {
        let [old, new] = [before, after].map(|node| node.into_iter().flat_map(internal_ips));
        if old.ne(new)
            || before.and_then(external_ip) != after.and_then(external_ip)
            || before.map(site) != after.map(site)
        {
            listener.send_modify(|_| {});
        }
    });
    async move {
        let _stays_open = sender;
        nodes.synced().await;
        while alive.changed().await.is_ok() {
            let addresses = alive.borrow_and_update().clone();
            let servers = merge(addresses.into_iter().map(|address| url(address, &nodes, &own)).collect(), &known);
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

/// A worker at another site uses a server's external address: the internal one needs the overlay, which needs the API.
fn url(server: SocketAddr, nodes: &Informer<Node>, own: &Identity) -> ServerUrl {
    let internal = corten_client::server_address(server, own.ip, nodes);
    // External addresses are IPv4.
    if own.ip.is_ipv6() || nodes.get("", &own.name).is_none_or(|node| site(&node).is_empty()) {
        return internal.into();
    }
    let found = nodes.find(|node| site(node).is_empty() && internal_ip(node).is_some_and(|ip| ip == server.ip()));
    found.iter().find_map(|node| external_ip(node)).map_or(internal, |address| (address, server.port()).into()).into()
}

/// Keeps servers that are down after those that are alive, because they may be the first to come back.
fn merge(mut alive: Vec<ServerUrl>, known: &[ServerUrl]) -> Vec<ServerUrl> {
    let down: Vec<ServerUrl> = known.iter().filter(|url| !alive.contains(url)).cloned().collect();
    alive.extend(down);
    alive.truncate(MAX_SERVERS);
    alive
}
