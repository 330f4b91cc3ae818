//! Deletes entries of the connection tracking table.

use std::io;

use crate::IpFamily;
use crate::netlink::{Socket, attribute};

/// Deletions per request; their acknowledgements have to fit the socket's buffer.
const BATCH_SIZE: usize = 128;
const GET: u16 = (libc::NFNL_SUBSYS_CTNETLINK as u16) << 8 | 1;
const DELETE: u16 = (libc::NFNL_SUBSYS_CTNETLINK as u16) << 8 | 2;
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;

/// Deletes the entries for whose encoded original and reply tuples `is_stale` holds.
pub(crate) fn delete(socket: &Socket, family: IpFamily, is_stale: impl Fn(&[u8], &[u8]) -> bool) -> io::Result<()> {
    let (header, mut stale) = ([family as u8, 0, 0, 0], Vec::new());
    socket.for_each(GET, &header, |message| {
        let [original, reply] =
            [ORIGINAL, REPLY].map(|kind| attribute(super::body(&message), kind).unwrap_or_default());
        stale.extend((!original.is_empty() && is_stale(original, reply)).then(|| original.to_vec()));
    })?;
    let flags = libc::NLM_F_REQUEST | libc::NLM_F_ACK;
    stale.chunks(BATCH_SIZE).try_for_each(|tuples| {
        socket.apply(&[rustix::io::Errno::NOENT], |batch| {
            tuples.iter().for_each(|it| batch.push(DELETE, flags, &header, |a| a.nest_after(ORIGINAL, it, |_| {})));
        })
    })
}
