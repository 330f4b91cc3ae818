//! Stops a server whose cluster was restored or recovered without it.
//!
//! Such servers can have a quorum among themselves, and would run every workload a second time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_admin_api::routes::CLUSTER_INFO;
use corten_config::Configuration;
use corten_join::{ClusterInfo, KnownEpoch, probe};
use corten_pki::Pki;
use corten_store::{Peer, Role, Store};
use futures::future::join_all;

const INTERVAL: Duration = Duration::from_secs(5);
/// A member that is down delays the start by this much.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Compares this server's epoch with those of the other members.
pub struct Fence {
    store: Store,
    known: KnownEpoch,
    tls: Arc<rustls::ClientConfig>,
    node_name: String,
    /// The same on all servers.
    api_port: u16,
}

impl Fence {
    /// Fails if this server is abandoned already.
    pub async fn new(config: &Configuration, store: &Store, pki: &Pki) -> anyhow::Result<Self> {
        let fence = Self {
            store: store.clone(),
            known: KnownEpoch::load(&config.paths().pki_dir()),
            tls: pki.node().api_tls()?,
            node_name: config.node().name.clone(),
            api_port: config.node().api_port,
        };
        fence.check(store.peers().await).await?;
        Ok(fence)
    }

    /// Waits until this server is abandoned.
    pub async fn abandoned(&self) -> anyhow::Error {
        let _ = self.store.role().wait_for(|role| !matches!(role, Role::Standalone | Role::Client)).await;
        loop {
            tokio::time::sleep(INTERVAL).await;
            // A server of another epoch refuses the peer protocol.
            let unreachable = self.store.members().await.into_iter().filter(|member| member.status.is_err());
            if let Err(error) = self.check(unreachable.map(|member| member.peer).collect()).await {
                return error;
            }
        }
    }

    async fn check(&self, mut peers: Vec<Peer>) -> anyhow::Result<()> {
        let Some(epoch) = self.store.epoch() else { return Ok(()) };
        peers.retain(|peer| peer.name != self.node_name);
        let ask = |peer: Peer| async move {
            let url = SocketAddr::new(peer.address.ip(), self.api_port).into();
            let info: ClusterInfo = probe(&url, &self.tls, CLUSTER_INFO, PROBE_TIMEOUT).await?;
            (info.epoch > epoch && !info.passive).then(|| (info.epoch, url.to_string()))
        };
        let newest = join_all(peers.into_iter().map(ask)).await.into_iter().flatten().max();
        let (newest, url) = newest.unwrap_or_else(|| (self.known.get(), "URL".to_owned()));
        self.known.observe(newest);
        anyhow::ensure!(
            newest <= epoch,
            "the cluster was restored or recovered without this server (epoch {newest}, here {epoch}): run `corten join \
             {url} --server --token TOKEN`, which keeps the volumes and images"
        );
        Ok(())
    }
}
