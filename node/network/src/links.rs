//! Pod links: one veth pair per pod, with one end on the host and the other, `eth0`, in the pod's namespace. There is
//! no bridge.
//!
//! The pod's gateway is 169.254.1.1, which is not assigned to any interface: a permanent neighbour entry maps it to the
//! MAC address of the host end. That of IPv6 is `fe80::1`. The host has a route to each address of the pod.
//!
//! The kernel holds the only state: a link's name is derived from the pod UID, its alias is the UID, and its routes
//! give the pod IPs. If they are lost, the IPv4 address is recovered from the MAC address of the pod end.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::family::{ipv4, single};
use crate::ipam::PodAddresses;
use crate::netlink::{Batch, Socket};
use crate::routing::{self, Link, Mac, Setting, Via};
use crate::uplink::Uplink;
use crate::{IpFamily, ipv6};

/// Default gateways of every pod.
const IPV4_GATEWAY: IpAddr = IpAddr::V4(Ipv4Addr::new(169, 254, 1, 1));
const IPV6_GATEWAY: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1));
/// MAC address of the host end of every veth pair. It can be shared because each pair is a separate L2 segment.
const GATEWAY_MAC: Mac = [0xee; 6];
/// Interface name inside the pod.
const POD_LINK: &str = "eth0";
/// Name prefix of all links that corten creates.
pub(crate) const PREFIX: &str = "corten";

/// A pod's network namespace. It is not held open, which would keep it alive.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Namespace {
    path: PathBuf,
    inode: u64,
}

impl Namespace {
    pub(crate) fn at(path: &Path) -> Option<Self> {
        Some(Self { path: path.to_owned(), inode: path.metadata().ok()?.ino() })
    }

    pub(crate) fn open(&self) -> io::Result<File> {
        File::open(&self.path)
    }

    /// Returns `None` if the namespace is gone, even if its path now leads to another.
    pub(crate) fn open_unchanged(&self) -> Option<File> {
        self.open().ok().filter(|file| file.metadata().is_ok_and(|metadata| metadata.ino() == self.inode))
    }

    /// Recreates the pod's veth pair if it was deleted, or corrects its MTU, provided that the namespace still exists.
    /// Returns whether it did.
    pub(crate) fn repair(
        &self,
        socket: &Socket,
        pod: &str,
        addresses: PodAddresses,
        uplink: Uplink,
    ) -> io::Result<bool> {
        let link = routing::find_link(socket, &link_name(pod))?;
        let is_intact = link.as_ref().is_some_and(|link| link.mtu == uplink.pod_mtu || uplink.index.is_none());
        if is_intact || Self::at(&self.path).as_ref() != Some(self) {
            return Ok(false);
        }
        match link {
            Some(link) => resize(socket, &link, &File::open(&self.path)?, uplink.pod_mtu),
            None => attach(pod, addresses, &self.path, uplink),
        }
        .map(|()| true)
    }
}

/// Sets the MTU of both ends of a veth pair. The host end never changes alone: a veth silently drops packets that
/// exceed the receiver's MTU, whereas a packet that reaches the host gets an ICMP error if it is too large.
fn resize(socket: &Socket, link: &Link, netns: &File, mtu: u32) -> io::Result<()> {
    in_namespace(netns, || set_pod_end_mtu(mtu))?;
    set_mtu(socket, link, mtu)
}

/// Must run in the pod's namespace.
fn set_pod_end_mtu(mtu: u32) -> io::Result<()> {
    let socket = Socket::route()?;
    routing::find_link(&socket, POD_LINK)?.map_or(Ok(()), |link| set_mtu(&socket, &link, mtu))
}

pub(crate) fn set_mtu(socket: &Socket, link: &Link, mtu: u32) -> io::Result<()> {
    socket.apply(&[rustix::io::Errno::NODEV], |batch| routing::set_mtu(batch, link.index, mtu))
}

/// Connects a pod's namespace to the host. Idempotent; completes an interrupted earlier call.
pub(crate) fn attach(pod: &str, addresses: PodAddresses, netns: &Path, uplink: Uplink) -> io::Result<()> {
    let netns = &File::open(netns).map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", netns.display())))?;
    let (socket, name) = (Socket::route()?, link_name(pod));
    if let Some(link) = routing::find_link(&socket, &name)? {
        if !link.alias.is_empty() && link.alias != pod {
            return Err(io::Error::other(format!("link {name} belongs to pod {}", link.alias)));
        }
        // First, because IPv6 needs a minimum.
        if link.mtu != uplink.pod_mtu && uplink.index.is_some() {
            resize(&socket, &link, netns, uplink.pod_mtu)?;
        }
        if in_namespace(netns, || configure_pod_end(addresses))? {
            return configure_host_end(&socket, pod, &link, addresses, uplink);
        }
        // The peer is in a namespace that the pod no longer uses, or that was only partly set up.

        remove(&socket, &[link])?;
    }
    create(&socket, &name, pod, addresses, netns, uplink)
}

/// Creates and configures a veth pair. `name` and `alias` apply to the host end.
pub(crate) fn create(
    socket: &Socket,
    name: &str,
    alias: &str,
    addresses: PodAddresses,
    netns: &File,
    uplink: Uplink,
) -> io::Result<()> {
    socket.apply(&[], |batch| {
        routing::add_veth(batch, (name, Some(GATEWAY_MAC)), (POD_LINK, pod_mac(addresses.ipv4)), netns.as_fd(), |_| {});
    })?;
    let link = routing::find_link(socket, name)?.ok_or(io::ErrorKind::NotFound)?;
    configure_host_end(socket, alias, &link, addresses, uplink)?;
    if !in_namespace(netns, || set_pod_end_mtu(uplink.pod_mtu).and_then(|()| configure_pod_end(addresses)))? {
        return Err(io::Error::other("eth0 disappeared from the pod's namespace"));
    }
    set_mtu(socket, &link, uplink.pod_mtu)?;
    // The host end now has carrier, but drops packets until the kernel processes the link event, which can take a while
    // when many links change. Querying the link makes the kernel process it first.
    routing::find_link(socket, name).map(drop)
}

/// Configures the host end of a veth pair.
pub(crate) fn configure_host_end(
    socket: &Socket,
    pod: &str,
    link: &Link,
    addresses: PodAddresses,
    uplink: Uplink,
) -> io::Result<()> {
    disable_ipv6_autoconf(socket, link.index)?;
    match addresses.ipv6 {
        Some(_) => ipv6::enable(&link.name)?,
        None => ipv6::disable(&link.name),
    }
    socket.apply(&[], |batch| {
        routing::set_alias(batch, link.index, pod);
        // A new link inherits net.ipv4.conf.default.forwarding, which may be off.
        routing::configure(batch, link.index, Setting::Forwarding, true);
        routing::bring_up(batch, link.index);
        for address in addresses.all() {
            routing::add_neighbour(batch, link.index, address, pod_mac(addresses.ipv4));
            routing::add_route(batch, single(address), &Via::Link(link.index, uplink.source(IpFamily::of(address))));
        }
    })
}

/// Configures the pod end. Must run in the pod's namespace. Returns false if the pod has no such link.
fn configure_pod_end(addresses: PodAddresses) -> io::Result<bool> {
    let socket = Socket::route()?;
    let Some(link) = routing::find_link(&socket, POD_LINK)? else { return Ok(false) };
    disable_ipv6_autoconf(&socket, link.index)?;
    // The ignored error means that the pod has turned IPv6 off with a sysctl.
    socket.apply(&[rustix::io::Errno::ACCESS], |batch| {
        routing::bring_up(batch, 1); // the first link of every namespace is its loopback
        routing::bring_up(batch, link.index);
        routing::add_route(batch, single(IPV4_GATEWAY), &Via::Link(link.index, None));
        for (address, gateway) in addresses.all().zip([IPV4_GATEWAY, IPV6_GATEWAY]) {
            routing::add_address(batch, link.index, address, libc::RT_SCOPE_UNIVERSE);
            routing::add_neighbour(batch, link.index, gateway, GATEWAY_MAC);
            routing::add_default_route(batch, link.index, gateway);
        }
    })?;
    Ok(true)
}

/// Keeps a link from generating an IPv6 address.
pub(crate) fn disable_ipv6_autoconf(socket: &Socket, link: u32) -> io::Result<()> {
    let mut batch = Batch::default();
    routing::disable_ipv6_autoconf(&mut batch, link);
    let _ = socket.call(&batch)?; // fails harmlessly on a kernel without IPv6
    Ok(())
}

/// Runs `work` in another network namespace, on a dedicated thread so that no other thread changes namespace.
pub(crate) fn in_namespace<T: Send>(netns: &File, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            move_into_link_name_space(netns.as_fd(), Some(LinkNameSpaceType::Network))?;
            work()
        });
        thread.join().unwrap_or_else(|_| Err(io::Error::other("the thread in the pod's namespace panicked")))
    })
}

/// Removes a pod's link, with its peer and route. False if there is none.
pub(crate) fn detach(pod: &str) -> io::Result<bool> {
    let socket = Socket::route()?;
    let Some(link) = routing::find_link(&socket, &link_name(pod))? else { return Ok(false) };
    remove(&socket, &[link])?;
    Ok(true)
}

/// Removes links, ignoring those that no longer exist.
pub(crate) fn remove(socket: &Socket, links: &[Link]) -> io::Result<()> {
    socket.apply(&[rustix::io::Errno::NODEV], |batch| {
        links.iter().for_each(|link| routing::delete_link(batch, link.index));
    })
}

/// Lists the host ends of all pod veth pairs, including partly configured ones, which have no alias.
pub(crate) fn pod_links(socket: &Socket) -> io::Result<Vec<Link>> {
    Ok(routing::links(socket)?.into_iter().filter(is_pod_link).collect())
}

/// Whether a link is the host end of a pod's veth pair.
pub(crate) fn is_pod_link(link: &Link) -> bool {
    if link.alias.is_empty() { is_link_name(&link.name) } else { link.name == link_name(&link.alias) }
}

/// Fills in the alias of partly configured links that belong to one of `pods`.
pub(crate) fn fill_missing_aliases<'a>(links: &mut [Link], pods: impl Iterator<Item = &'a str>) {
    if links.iter().all(|link| !link.alias.is_empty()) {
        return;
    }
    for pod in pods {
        let name = link_name(pod);
        if let Some(link) = links.iter_mut().find(|link| link.alias.is_empty() && link.name == name) {
            link.alias = pod.to_owned();
        }
    }
}

/// Lists the connected pods and their IPs.
pub(crate) fn pods(socket: &Socket, families: &[IpFamily]) -> io::Result<Vec<(String, PodAddresses)>> {
    let routes: BTreeMap<(u32, IpFamily), IpAddr> = routing::routes(socket, families)?
        .into_iter()
        .filter(|route| route.to == single(route.to.0) && route.protocol == routing::ROUTE_PROTOCOL)
        .map(|route| ((route.link, IpFamily::of(route.to.0)), route.to.0))
        .collect();
    let from_mac = |link: &Link| {
        let mac = routing::peer_mac(socket, link)?;
        Some(Ipv4Addr::from(*mac.last_chunk::<4>()?)).filter(|address| pod_mac(*address) == mac)
    };
    let pods = pod_links(socket)?.into_iter().filter(|link| !link.alias.is_empty()).filter_map(|link| {
        let routed = |family| routes.get(&(link.index, family)).copied();
        let ipv4 = routed(IpFamily::V4).and_then(ipv4).or_else(|| from_mac(&link))?;
        Some((link.alias, PodAddresses { ipv4, ipv6: routed(IpFamily::V6) }))
    });
    Ok(pods.collect())
}

/// Returns the name of the host end.
fn link_name(pod: &str) -> String {
    hashed_name(PREFIX, pod)
}

/// Returns a link name of 15 characters, the kernel's maximum: the prefix and a hash of the owner's ID.
pub(crate) fn hashed_name(prefix: &str, owner: &str) -> String {
    const DIGITS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
    // FNV-1a, because the name must be stable across releases: links outlive the process.
    let hash = owner
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    let digits = (0..libc::IFNAMSIZ - 1 - prefix.len()).map(|n| char::from(DIGITS[(hash >> (n * 5) & 31) as usize]));
    prefix.chars().chain(digits).collect()
}

fn is_link_name(name: &str) -> bool {
    let digit = |c: char| c.is_ascii_lowercase() || ('2'..='7').contains(&c);
    name.strip_prefix(PREFIX).is_some_and(|rest| rest.len() == 9 && rest.chars().all(digit))
}

/// Derives a pod's MAC address from its IP address.
fn pod_mac(address: Ipv4Addr) -> Mac {
    let [a, b, c, d] = address.octets();
    [0x0a, 0x58, a, b, c, d]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_fit_the_kernel_and_never_change() {
        let name = link_name("3d9a7a4e-5c0e-4c43-8f6f-0e8a4c9f2b11");
        assert_eq!(name.len(), 15);
        assert!(is_link_name(&name));
        assert_ne!(name, link_name("3d9a7a4e-5c0e-4c43-8f6f-0e8a4c9f2b12"));
        assert_eq!(link_name("a"), "cortenme3dadsj4");
        assert!(!is_link_name("corten-dns"));
    }
}
