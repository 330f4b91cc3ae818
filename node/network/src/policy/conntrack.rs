//! Deletes the conntrack entries of deleted pods. Established connections skip the policies, so the next pod with the
//! same address could otherwise continue them.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use crate::family::from_octets;
use crate::netlink::{Batch, Socket, attribute, first_error};
use crate::{IpFamily, nftables};

/// Deletions per request; their acknowledgements have to fit the socket's buffer.
const BATCH_SIZE: usize = 128;
const GET: u16 = (libc::NFNL_SUBSYS_CTNETLINK as u16) << 8 | 1;
const DELETE: u16 = (libc::NFNL_SUBSYS_CTNETLINK as u16) << 8 | 2;
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;

/// Deletes the entries whose client or real server has one of these addresses.
pub(super) fn delete(socket: &Socket, family: IpFamily, addresses: &BTreeSet<IpAddr>) -> io::Result<()> {
    if addresses.is_empty() {
        return Ok(());
    }
    let header = [family as u8, 0, 0, 0];
    let mut stale = Vec::new();
    socket.for_each(GET, &header, |message| {
        let tuple = |direction| attribute(nftables::body(&message), direction);
        let mut sources = [ORIGINAL, REPLY].into_iter().filter_map(|direction| source(tuple(direction)?));
        if sources.any(|address| addresses.contains(&address)) {
            stale.extend(tuple(ORIGINAL).map(<[u8]>::to_vec));
        }
    })?;
    stale.chunks(BATCH_SIZE).try_for_each(|tuples| {
        let mut batch = Batch::default();
        for tuple in tuples {
            batch.push(DELETE, libc::NLM_F_REQUEST | libc::NLM_F_ACK, &header, |a| {
                a.nest_after(ORIGINAL, tuple, |_| {});
            });
        }
        first_error(socket.call(&batch)?, &[rustix::io::Errno::NOENT])
    })
}

fn source(tuple: &[u8]) -> Option<IpAddr> {
    const IPV4: u16 = 1;
    const IPV6: u16 = 3;
    let addresses = attribute(tuple, 1)?;
    from_octets(attribute(addresses, IPV4).or_else(|| attribute(addresses, IPV6))?)
}
