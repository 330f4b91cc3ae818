//! Starts the peer protocol of the built-in store.

use std::net::IpAddr;

use anyhow::Context;
use corten_config::Configuration;
use corten_pki::Pki;
use corten_store::{Invitation, Peer, PeerConfig, Store};

/// Only servers have this name in a certificate of the cluster's CA.
const SERVER_NAME: &str = "kubernetes";

/// Starts the peer protocol unless it runs. Returns `None` with an external etcd.
pub async fn replicate(config: &Configuration, store: &Store, pki: &Pki) -> anyhow::Result<Option<Invitation>> {
    if let (Some(peer), None) = (own_peer(config), store.invitation().await) {
        store.replicate(peer_config(peer, config.listen_address(), pki)?).await?;
    }
    Ok(store.invitation().await)
}

/// Returns this server as a member, or `None` with an external etcd.
pub(crate) fn own_peer(config: &Configuration) -> Option<Peer> {
    let peer = Peer { name: config.node().name.clone(), address: (config.node().ip, config.options.peer_port).into() };
    (!config.options.uses_external_etcd()).then_some(peer)
}

/// Binds the peer port.
pub fn peer_config(peer: Peer, bind_address: IpAddr, pki: &Pki) -> anyhow::Result<PeerConfig> {
    let port = peer.address.port();
    let listener = corten_base::listen(bind_address, port).with_context(|| {
        format!("cannot listen on port {port} of the server {}; free it, or choose another with --peer-port", peer.name)
    })?;
    let (server_tls, client_tls) = (pki.servers_tls()?, pki.kubelet_client_tls()?);
    Ok(PeerConfig { peer, listener, server_tls, client_tls, server_name: SERVER_NAME.try_into()? })
}
