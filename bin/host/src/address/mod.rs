//! Detects the node's IP addresses and name.

mod choice;
mod pin;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, ToSocketAddrs, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use corten_api::api::core::v1::Node;
use corten_api::ip_family::IpFamily;
use corten_api::node_network::{internal_ip, is_link_local};
use corten_api::well_known::HOLLOW_NODE_LABEL;
use corten_client::Informer;
use corten_config::identity::Identity;
use corten_config::network::Ranges;
use corten_config::{Configuration, Options, Settings};
use corten_join::ServerUrl;
use corten_network::host_addresses;
use ipnet::IpNet;
use kube::ResourceExt;
use tokio::sync::Notify;

use self::choice::Candidates;
pub(crate) use self::pin::PIN_FILE;
use self::pin::Pin;

/// A DHCP client or `ifup` changes addresses and routes in several steps.
const SETTLE_TIME: Duration = Duration::from_millis(250);

/// Addresses for documentation, to which only a default route leads.
const REMOTE_IPV4: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
const REMOTE_IPV6: Ipv6Addr = Ipv6Addr::new(0x3fff, 0xfff, 0, 0, 0, 0, 0, 1);

/// Returns the node IP. A node keeps its family, and stays on the network to which its previous start has pinned it,
/// unless it is given another server.
pub(crate) fn node_ip(
    ranges: &Ranges,
    server: Option<&ServerUrl>,
    previous: Option<&Settings>,
) -> anyhow::Result<IpAddr> {
    let staying = previous.filter(|saved| server.is_none() || saved.node.server.as_ref() == server);
    if let Some(pin) = staying.and_then(Pin::of) {
        return Ok(candidates(IpFamily::of(pin.address), ranges, server.and_then(ServerUrl::address)).follow(&pin));
    }
    let server = server.and_then(resolve);
    let of = |family| candidates(family, ranges, server);
    let family = staying.map(|saved| saved.node.ip).or(server).map_or_else(
        || {
            // In a dual-stack cluster, a route is better evidence than an address such as that of docker0.
            let [ipv4, ipv6] = IpFamily::ALL.map(of);
            let has_only_ipv6_route = ranges.ipv6.is_some() && ipv4.routed.is_none() && ipv6.routed.is_some();
            let has_only_ipv6 = ipv4.choose(None).is_none() && ipv6.choose(None).is_some();
            if has_only_ipv6 || has_only_ipv6_route { IpFamily::V6 } else { IpFamily::V4 }
        },
        IpFamily::of,
    );
    let previous = previous.map(|saved| saved.node.ip).filter(|address| family.contains(*address));
    of(family).choose(previous).with_context(|| {
        let [(_, cluster_cidr), (_, service_cidr)] = ranges.options();
        format!(
            "this machine has no routable {} address outside the pod CIDR ({cluster_cidr}) and the \
             service CIDR ({service_cidr}): assign one, or choose other ranges with --cluster-cidr and --service-cidr",
            family.name()
        )
    })
}

/// Returns the node's address of the other family, which it has only in a dual-stack cluster.
pub(crate) fn second_ip(
    options: &Options,
    ranges: &Ranges,
    node_ip: IpAddr,
    previous: Option<&Identity>,
) -> Option<IpAddr> {
    ranges.ipv6?;
    let given = options.node_ip.get(1).copied();
    if given.is_some() || !options.bind_address.is_unspecified() {
        return given;
    }
    let family = IpFamily::of(node_ip).other();
    let previous = previous.filter(|saved| saved.ip == node_ip).and_then(|saved| saved.second_ip);
    // Both addresses are likely to return with their link.
    let Some(interface) = host_addresses().remove(&node_ip) else { return previous };
    let candidates = candidates(family, ranges, None);
    // An operator who has chosen the node IP has chosen its network.
    let is_allowed = |address: &IpAddr| options.node_ip.is_empty() || candidates.all.get(address) == Some(&interface);
    candidates.second(&interface, previous).filter(is_allowed)
}

/// Whether another address has taken the place of the previous start's node IP. One that is only missing may return.
pub(crate) fn is_replaced(previous: &Settings) -> bool {
    let address = previous.node.ip;
    !is_local(address)
        && node_ip(&previous.network.ranges, previous.node.server.as_ref(), Some(previous))
            .is_ok_and(|new| new != address)
}

/// Waits until an address of the node must change. Pins the node to its network once that was chosen, or other nodes depend on it.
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
        let candidates = candidates(
            IpFamily::of(current),
            &settings.network.ranges,
            settings.node.server.as_ref().and_then(ServerUrl::address),
        );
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
        let second = second_ip(&config.options, &settings.network.ranges, current, Some(&settings.node));
        if second != settings.node.second_ip {
            tracing::info!(old = ?settings.node.second_ip, new = ?second, "the node's second address changed; restarting");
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
    // A temporary IPv6 address is not listed, but connections come from it.
    address.is_loopback()
        || host_addresses().contains_key(&address)
        || address.is_ipv6() && UdpSocket::bind((address, 0)).is_ok()
}

/// Returns the host's stable IPv6 addresses.
pub(crate) fn ipv6_addresses() -> Vec<IpAddr> {
    host_addresses().into_keys().filter(IpAddr::is_ipv6).collect()
}

fn candidates(family: IpFamily, ranges: &Ranges, server: Option<IpAddr>) -> Candidates {
    // The host has cluster addresses once a cluster has run.
    let is_usable = |address: &IpAddr| {
        family.contains(*address)
            && !(address.is_loopback()
                || is_link_local(*address)
                || address.is_unspecified()
                || ranges.contains(*address))
    };
    let all: BTreeMap<IpAddr, String> =
        host_addresses().into_iter().filter(|(address, _)| is_usable(address)).collect();
    // The kernel prefers a temporary IPv6 address, whose /64 has a stable one too.
    let stable = |source: IpAddr| {
        if source.is_ipv4() || all.contains_key(&source) {
            return Some(source);
        }
        all.keys().copied().find(|address| IpNet::new_assert(source, 64).contains(address))
    };
    let hosts =
        server.into_iter().chain([REMOTE_IPV4.into(), REMOTE_IPV6.into()]).filter(|host| family.contains(*host));
    Candidates { routed: hosts.filter_map(route_source).filter(is_usable).find_map(stable), all }
}

/// Returns the server's address, in IPv4 unless only IPv6 has a route to it. Blocks if the URL has a host name.
fn resolve(server: &ServerUrl) -> Option<IpAddr> {
    let addresses = (server.host(), server.port()).to_socket_addrs().ok()?.map(|address| address.ip());
    addresses.min_by_key(|address| (route_source(*address).is_none(), IpFamily::of(*address)))
}

/// Returns the source address of the route to a host. Nothing is sent: connecting a UDP socket only looks up the route.
fn route_source(host: IpAddr) -> Option<IpAddr> {
    let any = if host.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect((host, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the default node name: the host name in lower case.
pub(crate) fn node_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().to_lowercase()
}
