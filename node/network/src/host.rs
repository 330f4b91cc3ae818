//! Host side of pod networking: IP forwarding, links and routes, and their repair after external changes.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use rustix::io::Errno;

use crate::netlink::{Batch, Events, Message, Socket, first_error};
use crate::routing::{self, Link, ROUTE_PROTOCOL, Route, Setting, Via};
use crate::{Config, Problem, Range, in_range, links};

/// Dummy link that holds the cluster DNS address and the route for the service CIDR.
pub(crate) const SERVICE_LINK: &str = "corten-dns";
const IP_FORWARD: &str = "/proc/sys/net/ipv4/ip_forward";
/// Assumed while the link to other machines is unknown.
const ETHERNET_MTU: u32 = 1500;
/// The smallest MTU that IPv4 allows.
const MIN_MTU: u32 = 68;

/// The properties of pod links and routes that depend on the link with the node's address.
#[derive(Clone, Copy)]
pub(crate) struct Uplink {
    /// The node's address; `None` if no link has it.
    pub(crate) source: Option<Ipv4Addr>,
    /// The link's MTU minus the encapsulation. A single node subtracts it too, so that a join changes no pod.
    pub(crate) pod_mtu: u32,
}

impl Uplink {
    pub(crate) fn find(socket: &Socket, config: &Config) -> io::Result<Self> {
        let (index, source) = routing::addresses(socket)?.into_iter().find(|(_, it)| *it == config.node_ip).unzip();
        let link = index.map(|index| routing::link_by_index(socket, index)).transpose()?.flatten();
        let mtu = link.filter(|link| !link.is_loopback).map_or(ETHERNET_MTU, |link| link.mtu.min(u16::MAX.into()));
        Ok(Self { source, pod_mtu: mtu.saturating_sub(config.overlay.overhead()).max(MIN_MTU) })
    }
}

/// The part of the desired state that changes at run time.
#[derive(Default)]
pub(crate) struct Desired {
    pub(crate) pod_range: Option<Range>,
    /// Pods that serve a port on localhost; `None` until the service rules are written.
    pub(crate) loopback_targets: Option<BTreeSet<Ipv4Addr>>,
}

/// Subscribes to the changes that [`reconcile`] may have to undo.
pub(crate) fn events() -> io::Result<Events> {
    Events::route(&[
        libc::RTNLGRP_LINK,
        libc::RTNLGRP_NEIGH,
        libc::RTNLGRP_IPV4_IFADDR,
        libc::RTNLGRP_IPV4_ROUTE,
        libc::RTNLGRP_IPV4_RULE,
        libc::RTNLGRP_IPV4_NETCONF,
    ])
}

/// Filters out the routes and neighbours of other networks, which change all the time.
pub(crate) fn is_relevant(config: &Config, message: &Message) -> bool {
    let is_cluster_address =
        |address| in_range(config.cluster_range, address) || in_range(config.service_range, address);
    match message.kind {
        libc::RTM_NEWROUTE | libc::RTM_DELROUTE => {
            routing::read_route(message).is_some_and(|route| is_cluster_address(route.to.0))
        }
        libc::RTM_NEWNEIGH | libc::RTM_DELNEIGH => {
            routing::read_neighbour(message).is_some_and(|(_, address)| is_cluster_address(address))
        }
        _ => true,
    }
}

/// Restores links, addresses and routes. Writes only differences, so its own notifications cause no further change.
/// Returns the number of repaired links and routes.
pub(crate) fn reconcile(
    config: &Config,
    desired: &Desired,
    address_of: impl Fn(&str) -> Option<Ipv4Addr>,
) -> io::Result<usize> {
    let socket = Socket::route()?;
    let (all_links, addresses) = (routing::links(&socket)?, routing::addresses(&socket)?);
    let (routes, neighbours) = (routing::routes(&socket)?, routing::permanent_neighbours(&socket)?);
    let (uplink, source) = addresses.iter().copied().find(|(_, address)| *address == config.node_ip).unzip();
    let is_routed = |to: Range, link: &Link| {
        link.is_up && routes.iter().any(|route| (route.to, route.link, route.source) == (to, link.index, source))
    };
    let mut repairs = Vec::new();
    let is_intact =
        |link: &Link| is_routed(config.service_range, link) && addresses.contains(&(link.index, config.dns_address));
    if !all_links.iter().any(|link| link.name == SERVICE_LINK && is_intact(link)) {
        repairs.push(ensure_service_link(&socket, config, source));
    }
    if let Some(range) = desired.pod_range
        && !routes.iter().any(|route| is_unreachable(route) && route.to == range)
    {
        repairs.push(add_unreachable_route(range));
    }
    for link in &all_links {
        let address = address_of(&link.alias).filter(|_| links::is_pod_link(link));
        if (address.is_some() || uplink == Some(link.index)) && link.setting(Setting::Forwarding) == Some(false) {
            repairs.push(configure(&socket, link, Setting::Forwarding, true));
        }
        let Some(address) = address else { continue };
        if !is_routed((address, 32), link) || !neighbours.contains(&(link.index, address)) {
            repairs.push(links::configure_host_end(&socket, &link.alias, link.index, address, source));
        }
        let serves_loopback = desired.loopback_targets.as_ref().map(|targets| targets.contains(&address));
        if let Some(enabled) = serves_loopback.filter(|enabled| link.setting(Setting::RouteLocalnet) != Some(*enabled))
        {
            configure(&socket, link, Setting::RouteLocalnet, enabled)?;
        }
    }
    // A pod may be removed at any time.
    repairs.retain(|result| !result.as_ref().is_err_and(|error| error.raw_os_error() == Some(libc::ENODEV)));
    repairs.into_iter().try_fold(0, |count, result| result.map(|()| count + 1))
}

/// Describes a failure of [`reconcile`].
pub(crate) fn problem(error: &io::Error) -> Problem {
    Problem {
        reason: "PodRoutesFailed",
        message: format!("cannot restore the links and routes of pods: {error}"),
        remedy: format!("configure the host's network manager to leave interfaces named {}* alone", links::PREFIX),
    }
}

fn configure(socket: &Socket, link: &Link, setting: Setting, value: bool) -> io::Result<()> {
    let mut batch = Batch::default();
    routing::configure(&mut batch, link.index, setting, value);
    first_error(socket.call(&batch)?, &[Errno::NODEV])
}

/// Sets up the link and route for the service CIDR. Local processes need the route to reach Services, because DNAT
/// happens after the route lookup. Packets that no rule redirects are rejected by the rules or dropped on this link.
fn ensure_service_link(socket: &Socket, config: &Config, source: Option<Ipv4Addr>) -> io::Result<()> {
    let link = match routing::find_link(socket, SERVICE_LINK)? {
        Some(link) => link,
        None => {
            add_dummy_link(socket, SERVICE_LINK)?;
            routing::find_link(socket, SERVICE_LINK)?.ok_or(io::ErrorKind::NotFound)?
        }
    };
    let mut batch = Batch::default();
    routing::bring_up(&mut batch, 1); // loopback: services reach the node itself through it
    routing::disable_ipv6_autoconf(&mut batch, link.index);
    first_error(socket.call(&batch)?, &[Errno::AFNOSUPPORT, Errno::OPNOTSUPP])?;
    let mut batch = Batch::default();
    // Host scope keeps the kernel from choosing this address as the source of outgoing packets.
    routing::add_address(&mut batch, link.index, config.dns_address, libc::RT_SCOPE_HOST);
    routing::bring_up(&mut batch, link.index);
    routing::add_route(&mut batch, config.service_range, &Via::Link(link.index, source));
    first_error(socket.call(&batch)?, &[])
}

/// Creates a dummy link, or an empty bridge on kernels without dummy support.
pub(crate) fn add_dummy_link(socket: &Socket, name: &str) -> io::Result<()> {
    let add = |kind| {
        let mut batch = Batch::default();
        routing::add_link(&mut batch, name, kind);
        first_error(socket.call(&batch)?, &[Errno::EXIST])
    };
    add("dummy").or_else(|_| add("bridge"))
}

/// Turns IPv4 forwarding on if it is off.
pub(crate) fn enable_forwarding() -> Result<(), Problem> {
    if !is_forwarding() {
        std::fs::write(IP_FORWARD, "1").map_err(|error| forwarding_problem(&error))?;
        tracing::info!("set net.ipv4.ip_forward=1");
    }
    Ok(())
}

/// Reports forwarding that is off and cannot be turned on.
pub(crate) fn diagnose() -> Option<Problem> {
    let error = std::fs::OpenOptions::new().write(true).open(IP_FORWARD).err()?;
    (!is_forwarding()).then(|| forwarding_problem(&error))
}

fn is_forwarding() -> bool {
    std::fs::read_to_string(IP_FORWARD).is_ok_and(|text| text.trim() != "0")
}

fn forwarding_problem(error: &io::Error) -> Problem {
    Problem {
        reason: "ForwardingDisabled",
        message: format!("IPv4 forwarding is off and cannot be turned on: {error}"),
        remedy: "run `sysctl -w net.ipv4.ip_forward=1`, or start the container with that sysctl".to_owned(),
    }
}

fn is_unreachable(route: &Route) -> bool {
    route.protocol == ROUTE_PROTOCOL && route.kind == libc::RTN_UNREACHABLE
}

/// Adds an unreachable route for the node's pod CIDR, so that packets for unallocated pod IPs do not leave the host.
pub(crate) fn add_unreachable_route(range: Range) -> io::Result<()> {
    let socket = Socket::route()?;
    let outdated = |route: &Route| is_unreachable(route) && route.to != range;
    let mut batch = Batch::default();
    routing::routes(&socket)?.into_iter().filter(outdated).for_each(|r| routing::delete_route(&mut batch, r.to));
    routing::add_route(&mut batch, range, &Via::Unreachable);
    first_error(socket.call(&batch)?, &[Errno::SRCH])
}

/// Removes all links, addresses and routes that corten created.
pub(crate) fn purge() -> io::Result<()> {
    let socket = Socket::route()?;
    let mut managed = links::pod_links(&socket)?;
    managed.extend(routing::find_link(&socket, SERVICE_LINK)?);
    links::remove(&socket, &managed)?;
    let mut batch = Batch::default();
    routing::routes(&socket)?.into_iter().filter(is_unreachable).for_each(|r| routing::delete_route(&mut batch, r.to));
    first_error(socket.call(&batch)?, &[Errno::SRCH])
}
