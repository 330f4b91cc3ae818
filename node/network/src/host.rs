//! Host side of pod networking: IP forwarding, links and routes, and their repair after external changes.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use rustix::io::Errno;

use crate::family::{in_any, single};
use crate::ipam::{self, PodAddresses};
use crate::netlink::{Events, Message, Socket};
use crate::routing::{self, Link, ROUTE_PROTOCOL, Route, Setting, Via};
use crate::uplink::Uplink;
use crate::{Config, IpFamily, Overlay, Problem, Range, ipv6, links};

/// Dummy link that holds the cluster DNS address, the routes for the service CIDRs and the node's [`gateways`].
pub(crate) const SERVICE_LINK: &str = "corten-dns";
const IP_FORWARD: &str = "/proc/sys/net/ipv4/ip_forward";

/// The part of the desired state that changes at run time.
#[derive(Default)]
pub(crate) struct Desired {
    /// Empty until they are known.
    pub(crate) pod_ranges: Vec<Range>,
    /// Pods that serve a port on localhost; `None` until the service rules are written.
    pub(crate) loopback_targets: Option<BTreeSet<IpAddr>>,
}

/// Subscribes to the changes that [`reconcile`] may have to undo.
pub(crate) fn events(config: &Config) -> io::Result<Events> {
    let mut groups = vec![libc::RTNLGRP_LINK, libc::RTNLGRP_NEIGH];
    groups.extend(config.families().iter().flat_map(|family| {
        family.select(
            [libc::RTNLGRP_IPV4_IFADDR, libc::RTNLGRP_IPV4_ROUTE, libc::RTNLGRP_IPV4_RULE, libc::RTNLGRP_IPV4_NETCONF],
            [libc::RTNLGRP_IPV6_IFADDR, libc::RTNLGRP_IPV6_ROUTE, libc::RTNLGRP_IPV6_RULE, libc::RTNLGRP_IPV6_NETCONF],
        )
    }));
    Events::route(&groups)
}

/// Filters out the routes and neighbours of other networks, which change all the time.
pub(crate) fn is_relevant(config: &Config, message: &Message) -> bool {
    match message.kind {
        libc::RTM_NEWROUTE | libc::RTM_DELROUTE => {
            routing::read_route(message).is_some_and(|route| config.is_internal(route.to.0))
        }
        libc::RTM_NEWNEIGH | libc::RTM_DELNEIGH => {
            routing::read_neighbour(message).is_some_and(|(_, address)| config.is_internal(address))
        }
        _ => true,
    }
}

/// Restores links, addresses and routes. Writes only differences, so its own notifications cause no further change.
/// Returns the number of repaired links and routes.
pub(crate) fn reconcile(
    config: &Config,
    desired: &Desired,
    addresses_of: impl Fn(&str) -> Option<PodAddresses>,
) -> io::Result<usize> {
    let socket = Socket::route()?;
    let families = config.families();
    let (all_links, addresses) = (routing::links(&socket)?, routing::addresses(&socket, families)?);
    let (routes, neighbours) = (routing::routes(&socket, families)?, routing::permanent_neighbours(&socket, families)?);
    let mut uplink = Uplink::among(&socket, config, &addresses)?;
    let is_routed = |to: Range, link: &Link, uplink: Uplink| {
        let wanted = (to, link.index, uplink.source(IpFamily::of(to.0)));
        link.is_up && routes.iter().any(|route| (route.to, route.link, route.source) == wanted)
    };
    let mut repairs = Vec::new();
    let gateways = gateways(config, desired);
    let is_stale = |link: &Link, &(index, address): &(u32, IpAddr)| {
        let is_gateway = index == link.index && in_any(&config.cluster_ranges, address);
        is_gateway && !desired.pod_ranges.is_empty() && !gateways.contains(&address)
    };
    let service_link = all_links.iter().find(|link| link.name == SERVICE_LINK);
    let stale =
        Vec::from_iter(addresses.iter().copied().filter(|it| service_link.is_some_and(|link| is_stale(link, it))));
    let is_intact = |link: &Link| {
        config.service_ranges.iter().all(|range| is_routed(*range, link, uplink))
            && gateways.iter().chain([&config.dns_address.into()]).all(|it| addresses.contains(&(link.index, *it)))
    };
    if !service_link.is_some_and(is_intact) || !stale.is_empty() {
        repairs.push(ensure_service_link(&socket, config, &gateways, &stale));
        uplink = Uplink::find(&socket, config)?;
    }
    if !desired.pod_ranges.iter().all(|range| routes.iter().any(|route| is_unreachable(route) && route.to == *range)) {
        repairs.push(set_unreachable_routes(&socket, &routes, &desired.pod_ranges));
    }
    for link in &all_links {
        let pod = addresses_of(&link.alias).filter(|_| links::is_pod_link(link));
        if (pod.is_some() || uplink.index == Some(link.index)) && link.setting(Setting::Forwarding) == Some(false) {
            repairs.push(configure(&socket, link, Setting::Forwarding, true));
        }
        let Some(pod) = pod else { continue };
        if !pod.all().all(|it| is_routed(single(it), link, uplink) && neighbours.contains(&(link.index, it))) {
            repairs.push(links::configure_host_end(&socket, &link.alias, link, pod, uplink));
        }
        let serves_loopback = desired.loopback_targets.as_ref().map(|targets| targets.contains(&pod.ipv4.into()));
        if let Some(enabled) = serves_loopback.filter(|enabled| link.setting(Setting::RouteLocalnet) != Some(*enabled))
        {
            configure(&socket, link, Setting::RouteLocalnet, enabled)?;
        }
    }
    // A pod may be removed at any time.
    repairs.retain(|result| !result.as_ref().is_err_and(|error| error.raw_os_error() == Some(libc::ENODEV)));
    repairs.into_iter().try_fold(0, |count, result| result.map(|()| count + 1))
}

/// The gateway addresses that a node needs also without peers. It may have no other address of their family, and pods
/// reach a server whose node IP is IPv6 at its IPv4 gateway address.
fn gateways(config: &Config, desired: &Desired) -> Vec<IpAddr> {
    let all = desired.pod_ranges.iter().copied().filter_map(ipam::gateway);
    all.filter(|gateway| gateway.is_ipv6() || config.node_ip.is_ipv6()).collect()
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
    socket.apply(&[Errno::NODEV], |batch| routing::configure(batch, link.index, setting, value))
}

/// Sets up the link and routes for the service CIDRs. Local processes need the route to reach Services, because DNAT
/// happens after the route lookup. Packets that no rule redirects are rejected by the rules or dropped on this link.
fn ensure_service_link(
    socket: &Socket,
    config: &Config,
    gateways: &[IpAddr],
    stale: &[(u32, IpAddr)],
) -> io::Result<()> {
    let link = match routing::find_link(socket, SERVICE_LINK)? {
        Some(link) => link,
        None => {
            add_dummy_link(socket, SERVICE_LINK)?;
            routing::find_link(socket, SERVICE_LINK)?.ok_or(io::ErrorKind::NotFound)?
        }
    };
    socket.apply(&[Errno::AFNOSUPPORT, Errno::OPNOTSUPP], |batch| {
        routing::bring_up(batch, 1); // loopback: services reach the node itself through it
        routing::disable_ipv6_autoconf(batch, link.index);
    })?;
    if config.is_dual_stack() {
        ipv6::enable_loopback()?;
        ipv6::enable(SERVICE_LINK)?;
    }
    socket.apply(&[], |batch| {
        routing::add_address(batch, link.index, config.dns_address, libc::RT_SCOPE_HOST);
        routing::bring_up(batch, link.index);
        stale.iter().for_each(|(index, address)| routing::delete_address(batch, *index, *address));
        for gateway in gateways {
            // Masquerading needs an IPv4 address without host scope.
            let is_only = gateway.is_ipv4() && config.address(IpFamily::V4).is_none();
            let scope = if is_only { libc::RT_SCOPE_UNIVERSE } else { libc::RT_SCOPE_HOST };
            routing::add_address(batch, link.index, *gateway, scope);
        }
    })?;
    let uplink = Uplink::find(socket, config)?;
    socket.apply(&[], |batch| {
        for range in &config.service_ranges {
            routing::add_route(batch, *range, &Via::Link(link.index, uplink.source(IpFamily::of(range.0))));
        }
    })
}

/// Creates a dummy link, or an empty bridge on kernels without dummy support.
pub(crate) fn add_dummy_link(socket: &Socket, name: &str) -> io::Result<()> {
    let add = |kind| socket.apply(&[Errno::EXIST], |batch| routing::add_link(batch, name, kind, |_| {}, |_| {}));
    add("dummy").or_else(|_| add("bridge"))
}

/// Turns forwarding on if it is off.
pub(crate) fn enable_forwarding(config: &Config) -> Result<(), Problem> {
    if !is_forwarding() {
        std::fs::write(IP_FORWARD, "1").map_err(|error| forwarding_problem(IpFamily::V4, &error))?;
        tracing::info!("set net.ipv4.ip_forward=1");
    }
    if config.is_dual_stack() {
        ipv6::enable_forwarding(links::PREFIX).map_err(|error| forwarding_problem(IpFamily::V6, &error))?;
    }
    Ok(())
}

/// Reports forwarding that is off and cannot be turned on.
pub(crate) fn diagnose() -> Option<Problem> {
    let error = std::fs::OpenOptions::new().write(true).open(IP_FORWARD).err()?;
    (!is_forwarding()).then(|| forwarding_problem(IpFamily::V4, &error))
}

fn is_forwarding() -> bool {
    std::fs::read_to_string(IP_FORWARD).is_ok_and(|text| text.trim() != "0")
}

fn forwarding_problem(family: IpFamily, error: &io::Error) -> Problem {
    let setting = family.select("net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding");
    Problem {
        reason: "ForwardingDisabled",
        message: format!("{family} forwarding is off and cannot be turned on: {error}"),
        remedy: format!("run `sysctl -w {setting}=1`, or start the container with that sysctl"),
    }
}

fn is_unreachable(route: &Route) -> bool {
    route.protocol == ROUTE_PROTOCOL && route.kind == libc::RTN_UNREACHABLE
}

/// Sets unreachable routes for the node's pod CIDRs, so that packets for unallocated pod IPs do not leave the host.
fn set_unreachable_routes(socket: &Socket, present: &[Route], ranges: &[Range]) -> io::Result<()> {
    let outdated = present.iter().filter(|route| is_unreachable(route) && !ranges.contains(&route.to));
    socket.apply(&[Errno::SRCH], |batch| {
        outdated.for_each(|route| routing::delete_route(batch, route));
        ranges.iter().for_each(|range| routing::add_route(batch, *range, &Via::Unreachable));
    })
}

/// Removes corten's IPv6 addresses and routes, after a restore has taken the cluster back to IPv4.
pub(crate) fn remove_ipv6() -> io::Result<()> {
    let socket = Socket::route()?;
    let is_ours = |link: &Link| {
        links::is_pod_link(link) || link.name == SERVICE_LINK || Overlay::ALL.iter().any(|it| it.link() == link.name)
    };
    routing::links(&socket)?.into_iter().filter(is_ours).for_each(|link| ipv6::disable(&link.name));
    for route in routing::all_routes(&socket, &[IpFamily::V6])?.iter().filter(|it| it.protocol == ROUTE_PROTOCOL) {
        socket.apply(&[Errno::SRCH], |batch| routing::delete_route(batch, route))?;
    }
    Ok(())
}

/// Removes all links, addresses and routes that corten created.
pub(crate) fn purge() -> io::Result<()> {
    let socket = Socket::route()?;
    let mut managed = links::pod_links(&socket)?;
    managed.extend(routing::find_link(&socket, SERVICE_LINK)?);
    links::remove(&socket, &managed)?;
    set_unreachable_routes(&socket, &routing::routes(&socket, &IpFamily::ALL)?, &[])
}
