//! ARP packets (RFC 826) and the packet socket that carries them.
//!
//! Signals between nodes are ordinary ARP requests. Their target hardware address, which receivers of a request ignore,
//! holds the signal and the sender's priority. An announcement is a gratuitous ARP, so it also updates clients' caches.
//! The sender's [`Lineage`] takes the place of the padding, which earlier releases ignore.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::net::{AddressFamily, SocketFlags, SocketType, eth, socket_with};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::election::Signal;
use crate::Lineage;
use crate::routing::Mac;

pub(super) const BROADCAST: Mac = [0xff; 6];
/// Ethernet and IPv4, and the lengths of their addresses.
const HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];
const LENGTH: usize = 28;
/// Precedes the lineage, because some drivers pad a frame with arbitrary bytes.
const LINEAGE_TAG: [u8; 2] = [0xc6, 4];
const MAX_LENGTH: usize = LENGTH + LINEAGE_TAG.len() + 16;
/// The first two bytes of the target hardware address. Nodes of different releases must agree on them.
const SIGNALS: [(Signal, [u8; 2]); 3] =
    [(Signal::Probe, [0xc6, 1]), (Signal::Announce, [0xc6, 2]), (Signal::Release, [0xc6, 3])];

/// An ARP packet for IPv4 over Ethernet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Packet {
    pub(super) is_request: bool,
    pub(super) sender: (Mac, Ipv4Addr),
    pub(super) target: (Mac, Ipv4Addr),
    pub(super) lineage: Option<Lineage>,
}

impl Packet {
    /// Builds a signal about `address` from a node's MAC and IP address on the link.
    pub(super) fn from_signal(signal: Signal, priority: u32, address: Ipv4Addr, node: (Mac, Ipv4Addr)) -> Self {
        let [a, b] = SIGNALS.iter().find(|(known, _)| *known == signal).map_or([0; 2], |(_, tag)| *tag);
        let [c, d, e, f] = priority.to_be_bytes();
        let sender = if signal == Signal::Announce { (node.0, address) } else { node };
        Self { is_request: true, sender, target: ([a, b, c, d, e, f], address), lineage: None }
    }

    /// The signal and its sender's priority, if a node sent this packet.
    pub(super) fn signal(&self) -> Option<(Signal, u32)> {
        let [a, b, priority @ ..] = self.target.0;
        let (signal, _) = SIGNALS.iter().find(|(_, tag)| self.is_request && *tag == [a, b])?;
        Some((*signal, u32::from_be_bytes(priority)))
    }

    fn encode(&self) -> Vec<u8> {
        let (operation, (sender, target)) = ([0, if self.is_request { 1 } else { 2 }], (self.sender, self.target));
        let lineage =
            self.lineage.map(|it| [&LINEAGE_TAG[..], &it.cluster.to_be_bytes(), &it.epoch.to_be_bytes()].concat());
        let lineage = lineage.unwrap_or_default();
        [&HEADER[..], &operation, &sender.0, &sender.1.octets(), &target.0, &target.1.octets(), &lineage].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (operation, rest) = bytes.strip_prefix(&HEADER)?.split_first_chunk::<2>()?;
        let addresses = |bytes: &[u8]| {
            let (mac, rest) = bytes.split_first_chunk::<6>()?;
            Some((*mac, Ipv4Addr::from(*rest.first_chunk::<4>()?)))
        };
        let is_request = matches!(operation, [0, 1 | 2]).then_some(operation[1] == 1)?;
        let lineage = bytes.get(LENGTH..)?.strip_prefix(&LINEAGE_TAG).and_then(|bytes| {
            let (cluster, epoch) = bytes.split_first_chunk()?;
            Some(Lineage { cluster: u64::from_be_bytes(*cluster), epoch: u64::from_be_bytes(*epoch.first_chunk()?) })
        });
        Some(Self { is_request, sender: addresses(rest)?, target: addresses(rest.get(10..)?)?, lineage })
    }
}

/// A socket for the ARP packets of all links.
pub(super) struct ArpSocket(AsyncFd<OwnedFd>);

#[expect(unsafe_code, reason = "rustix has no type for link-layer socket addresses")]
impl ArpSocket {
    pub(super) fn open() -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::PACKET, SocketType::DGRAM, flags, Some(eth::ARP))?;
        // Best effort: announcements for many addresses arrive together.
        let _ = rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, 1 << 20);
        crate::sys::register(socket).map(Self)
    }

    pub(super) fn send(&self, link: u32, to: Mac, packet: &Packet) -> io::Result<()> {
        let (bytes, address) = (packet.encode(), link_address(link, to));
        let (name, len) = ((&raw const address).cast(), size_of_val(&address) as libc::socklen_t);
        // SAFETY: both pointers are valid for the given lengths during the call.
        let sent = unsafe { libc::sendto(self.0.as_raw_fd(), bytes.as_ptr().cast(), bytes.len(), 0, name, len) };
        if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    /// Returns the next packet and the index of its link. Cancel safe.
    pub(super) async fn receive(&self) -> io::Result<(u32, Packet)> {
        loop {
            if let Some(received) = self.0.async_io(Interest::READABLE, |_| self.read()).await? {
                return Ok(received);
            }
        }
    }

    /// Reads one frame; `None` if it is malformed or for another host.
    fn read(&self) -> io::Result<Option<(u32, Packet)>> {
        let (mut bytes, mut address) = ([0_u8; MAX_LENGTH], link_address(0, BROADCAST));
        let (name, mut len) = ((&raw mut address).cast(), size_of_val(&address) as libc::socklen_t);
        // SAFETY: the kernel writes at most `MAX_LENGTH` bytes to `bytes` and `len` bytes to `address`, their sizes.
        let read =
            unsafe { libc::recvfrom(self.0.as_raw_fd(), bytes.as_mut_ptr().cast(), MAX_LENGTH, 0, name, &raw mut len) };
        let read = usize::try_from(read).map_err(|_| io::Error::last_os_error())?;
        let packet = Packet::decode(&bytes[..read]).filter(|_| address.sll_pkttype != libc::PACKET_OTHERHOST);
        Ok(packet.map(|packet| (address.sll_ifindex as u32, packet)))
    }
}

fn link_address(link: u32, [a, b, c, d, e, f]: Mac) -> libc::sockaddr_ll {
    libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: (libc::ETH_P_ARP as u16).to_be(),
        sll_ifindex: link as i32,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [a, b, c, d, e, f, 0, 0],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_round_trip_and_truncated_packets_are_rejected() {
        let (address, node) = (Ipv4Addr::new(192, 0, 2, 240), ([2; 6], Ipv4Addr::new(192, 0, 2, 1)));
        for (signal, _) in SIGNALS {
            let packet = Packet::from_signal(signal, 7, address, node);
            let bytes = packet.encode();
            assert_eq!((bytes.len(), Packet::decode(&bytes)), (LENGTH, Some(packet)));
            assert_eq!(packet.signal(), Some((signal, 7)));
            assert_eq!(packet.sender.1 == address, signal == Signal::Announce, "only announcements update caches");
            assert_eq!(Packet { is_request: false, ..packet }.signal(), None);
            let with_lineage = Packet { lineage: Some(Lineage { cluster: 1, epoch: 2 }), ..packet };
            assert_eq!(Packet::decode(&with_lineage.encode()), Some(with_lineage));
            assert_eq!(Packet::decode(&[&bytes[..], &[0x55; 18]].concat()), Some(packet));
            assert!((0..LENGTH).all(|len| Packet::decode(&bytes[..len]).is_none()));
        }
    }
}
