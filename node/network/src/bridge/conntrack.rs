//! Deletes the UDP conntrack entries that disagree with the table. A client with a fixed source port would keep them.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};

use super::Subnet;
use super::table::Contents;
use crate::netlink::Socket;
use crate::services::{Tuple, delete_entries};
use crate::{IpFamily, Protocol, in_range, routing};

pub(super) fn delete_stale(socket: &Socket, contents: &Contents) -> io::Result<()> {
    let local: Vec<IpAddr> =
        routing::addresses(&Socket::route()?, &[IpFamily::V4])?.into_iter().map(|(_, it)| it).collect();
    let ports: HashMap<SocketAddr, _> = contents.udp_ports().map(|forward| (forward.from.into(), forward.to)).collect();
    let (subnets, masqueraded) = (Vec::from_iter(contents.subnets()), Vec::from_iter(contents.masqueraded()));
    let contains = |ranges: &[Subnet], address| ranges.iter().any(|range| in_range(*range, address));
    delete_entries(socket, IpFamily::V4, Protocol::Udp, |original: &Tuple, reply: &Tuple| {
        let ((address, port), is_redirected) = (original.destination, original.destination != reply.source);
        if !address.is_loopback() && !local.contains(&address) {
            // Left the host without masquerading, while the table was missing.
            return contains(&masqueraded, reply.destination.0) && !contains(&subnets, reply.source.0);
        }
        let is_to_container = contains(&subnets, reply.source.0) && is_redirected;
        let target = [address, IpFamily::V4.unspecified()].iter().find_map(|it| ports.get(&SocketAddr::new(*it, port)));
        match target {
            // The service rules come first, so their entries stay.
            Some(target) => {
                (IpAddr::V4(*target.ip()), target.port()) != reply.source && (is_to_container || !is_redirected)
            }
            None => is_to_container,
        }
    })
}
