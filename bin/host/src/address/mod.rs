//! Detects the node's IP address and name.

mod choice;
mod pin;

use std::net::{IpAddr, Ipv4Addr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use corten_api::api::core::v1::Node;
use corten_api::node_network::internal_ip;
use corten_api::well_known::HOLLOW_NODE_LABEL;
use corten_client::Informer;
use corten_config::network::Ranges;
use corten_config::{Configuration, Settings};
use corten_join::ServerUrl;
use corten_network::host_addresses;
use kube::ResourceExt;
use tokio::sync::Notify;

use self::choice::Candidates;
pub(crate) use self::pin::PIN_FILE;
use self::pin::Pin;

/// A DHCP client or `ifup` changes addresses and routes in several steps.
const SETTLE_TIME: Duration = Duration::from_millis(250);

/// An address for documentation, to which only a default route leads.
const REMOTE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);

/// Returns the node IP. A node stays on the network to which its previous start has pinned it, unless it is given
/// another server.
pub(crate) fn node_ip(
    ranges: &Ranges,
    server: Option<&ServerUrl>,
    previous: Option<&Settings>,
) -> anyhow::Result<Ipv4Addr> {
    if let Some(pin) =
        previous.filter(|saved| server.is_none() || saved.node.server.as_ref() == server).and_then(Pin::of)
    {
        return Ok(candidates(ranges, server.and_then(ServerUrl::address)).follow(&pin));
    }
    candidates(ranges, server.and_then(resolve)).choose(previous.map(|saved| saved.node.ip)).with_context(|| {
        let Ranges { cluster_cidr, service_cidr } = ranges;
        format!(
            "this machine has no routable IPv4 address outside the pod CIDR ({cluster_cidr}) and the \
             service CIDR ({service_cidr}): assign one, or choose other ranges with --cluster-cidr and --service-cidr"
        )
    })
}

/// Whether another address has taken the place of the previous start's node IP. One that is only missing may return.
pub(crate) fn is_replaced(previous: &Settings) -> bool {
    let address = previous.node.ip;
    !is_local(address.into())
        && node_ip(&previous.network.ranges, previous.node.server.as_ref(), Some(previous))
            .is_ok_and(|new| new != address)
}

/// Waits until the node IP must change. Pins the node to its network once that was chosen, or other nodes depend on it.
pub(crate) async fn changed(config: &Configuration, nodes: &Informer<Node>) -> anyhow::Result<()> {
    let settings = &config.settings;
    let current = settings.node.ip;
    let is_given = config.options.given_node_ip().is_some();
    let mut watch = corten_network::AddressWatch::open()?;
    let peer_found = watch_peers(settings, nodes);
    let mut pin = Pin::of(settings);
    let mut is_pinned = is_given || pin.is_some();
    let mut was_routed = false;
    loop {
        let candidates =
            candidates(&settings.network.ranges, settings.node.server.as_ref().and_then(ServerUrl::address));
        was_routed |= candidates.routed == Some(current);
        if let Some(observed) = candidates.pin(current).filter(|observed| is_pinned && pin.as_ref() != Some(observed)) {
            let saved = pin.insert(observed).clone();
            let data_dir = settings.paths.data_dir.clone();
            corten_base::blocking(move || saved.save(&data_dir)).await?;
        }
        let new = pin.as_ref().map_or_else(|| candidates.track(current, was_routed), |pin| candidates.follow(pin));
        if new != current && !is_given {
            tracing::info!(old = %current, %new, "the node's address changed; restarting");
            return Ok(());
        }
        tokio::select! {
            () = peer_found.notified(), if !is_pinned => is_pinned = true,
            () = watch.changed() => tokio::time::sleep(SETTLE_TIME).await,
        }
    }
}

/// Keeps later starts on the network through which a server has joined, which need not be that of the default route.
pub(crate) fn pin(settings: &Settings) {
    Pin::new(settings.node.ip, host_addresses().remove(&settings.node.ip)).save(&settings.paths.data_dir);
}

/// Signals when the cluster has another machine.
fn watch_peers(settings: &Settings, nodes: &Informer<Node>) -> Arc<Notify> {
    let found = Arc::new(Notify::new());
    let listener = Arc::clone(&found);
    let own = settings.node.clone();
    nodes.on_change(move |_, node| {
        if let Some(node) = node.filter(|node| !node.labels().contains_key(HOLLOW_NODE_LABEL))
            && node.metadata.name.as_ref() != Some(&own.name)
            && internal_ip(node).is_some_and(|address| address != own.ip)
        {
            listener.notify_one();
        }
    });
    found
}

/// Whether an interface of this host has the address.
pub(crate) fn is_local(address: IpAddr) -> bool {
    address.is_loopback() || host_addresses().keys().any(|local| *local == address)
}

fn candidates(ranges: &Ranges, server: Option<Ipv4Addr>) -> Candidates {
    // The host has cluster addresses once a cluster has run.
    let is_usable = |address: &Ipv4Addr| {
        !(address.is_loopback() || address.is_link_local() || address.is_unspecified() || ranges.contains(*address))
    };
    Candidates {
        routed: server.into_iter().chain([REMOTE]).filter_map(route_source).find(is_usable),
        all: host_addresses().into_iter().filter(|(address, _)| is_usable(address)).collect(),
    }
}

/// Blocks if the URL has a host name.
fn resolve(server: &ServerUrl) -> Option<Ipv4Addr> {
    (server.host(), server.port()).to_socket_addrs().ok()?.find_map(|address| ipv4(address.ip()))
}

/// Returns the source address of the route to a host. Nothing is sent: connecting a UDP socket only looks up the route.
fn route_source(host: Ipv4Addr) -> Option<Ipv4Addr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((host, 9)).ok()?;
    ipv4(socket.local_addr().ok()?.ip())
}

fn ipv4(address: IpAddr) -> Option<Ipv4Addr> {
    match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// Returns the default node name: the host name in lower case.
pub(crate) fn node_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().to_lowercase()
}
