//! Deletes the conntrack entries of deleted pods. Established connections skip the policies, so the next pod with the
//! same address could otherwise continue them.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use crate::family::from_octets;
use crate::netlink::{Socket, attribute};
use crate::{IpFamily, nftables};

/// Deletes the entries whose client or real server has one of these addresses.
pub(super) fn delete(socket: &Socket, family: IpFamily, addresses: &BTreeSet<IpAddr>) -> io::Result<()> {
    if addresses.is_empty() {
        return Ok(());
    }
    nftables::conntrack::delete(socket, family, |original, reply| {
        [original, reply].into_iter().filter_map(source).any(|address| addresses.contains(&address))
    })
}

fn source(tuple: &[u8]) -> Option<IpAddr> {
    const IPV4: u16 = 1;
    const IPV6: u16 = 3;
    let addresses = attribute(tuple, 1)?;
    from_octets(attribute(addresses, IPV4).or_else(|| attribute(addresses, IPV6))?)
}
