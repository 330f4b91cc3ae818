//! The detector's packets. Probes and alerts are ICMP echo requests, so they need no port, and the kernel of any
//! release responds to a probe.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsFd, OwnedFd};

use rustix::net::{RecvFlags, SendFlags, recv, sendto};

use super::detector::MAX_ALERT;
use crate::overlay::ping::{self, ECHO_REPLY, ECHO_REQUEST};

const PROBE: [u8; 2] = *b"cp";
/// Its data is a list of gateway addresses.
const ALERT: [u8; 2] = *b"ca";
const MAX_IP_HEADER: usize = 60;
const ICMP_HEADER: usize = 8;
/// Bounds the time that a flood can take from one round.
const MAX_READS: usize = 1024;

/// A received packet, with its sender.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Packet {
    Response(Ipv4Addr),
    Alert(Ipv4Addr, Vec<Ipv4Addr>),
}

/// Not registered with the runtime: packets wait in it until the next round, and wake no thread.
pub(super) struct ProbeSocket(OwnedFd);

impl ProbeSocket {
    pub(super) fn open() -> io::Result<Self> {
        let socket = ping::raw_socket()?;
        crate::sys::attach_filter(socket.as_fd(), &mut filter())?;
        Ok(Self(socket))
    }

    /// Sets the source address, which the route to a peer's gateway address does not always give.
    pub(super) fn bind(&self, gateway: Ipv4Addr) {
        let _ = rustix::net::bind(&self.0, &SocketAddrV4::new(gateway, 0)); // the repair of the link calls this again
    }

    pub(super) fn probe(&self, to: Ipv4Addr) {
        self.send(to, &ping::request(PROBE, 0, &[]));
    }

    pub(super) fn alert(&self, receivers: impl Iterator<Item = Ipv4Addr>, suspects: &[Ipv4Addr]) {
        let packet = ping::request(ALERT, 0, &Vec::from_iter(suspects.iter().flat_map(Ipv4Addr::octets)));
        receivers.for_each(|to| self.send(to, &packet));
    }

    /// Returns the packets that have arrived.
    pub(super) fn receive(&self) -> impl Iterator<Item = Packet> {
        let mut buffer = [0; MAX_IP_HEADER + ICMP_HEADER + 4 * MAX_ALERT];
        let read = move || recv(&self.0, &mut buffer[..], RecvFlags::empty()).ok().map(|(n, _)| decode(&buffer[..n]));
        std::iter::from_fn(read).take(MAX_READS).flatten()
    }

    /// A failure counts as a lost packet.
    fn send(&self, to: Ipv4Addr, packet: &[u8]) {
        let _ = sendto(&self.0, packet, SendFlags::empty(), &SocketAddrV4::new(to, 0));
    }
}

fn decode(packet: &[u8]) -> Option<Packet> {
    let from = crate::routing::address(packet.get(12..16)?)?;
    let (header, data) = packet.get(usize::from(packet[0] & 0xf) * 4..)?.split_at_checked(ICMP_HEADER)?;
    match (header[0], [header[4], header[5]]) {
        (ECHO_REPLY, PROBE) => Some(Packet::Response(from)),
        (ECHO_REQUEST, ALERT) => {
            Some(Packet::Alert(from, data.chunks(4).filter_map(crate::routing::address).collect()))
        }
        _ => None,
    }
}

/// Keeps the host's other ICMP traffic from filling the socket's buffer.
fn filter() -> [libc::sock_filter; 6] {
    use libc::{BPF_B, BPF_H, BPF_IND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET};
    let instruction = |code: u32, jt, k| libc::sock_filter { code: code as u16, jt, jf: 0, k };
    [
        instruction(BPF_LDX | BPF_B | BPF_MSH, 0, 0), // the length of the IP header
        instruction(BPF_LD | BPF_H | BPF_IND, 0, 4),  // the identifier
        instruction(BPF_JMP | BPF_JEQ, 2, u16::from_be_bytes(PROBE).into()),
        instruction(BPF_JMP | BPF_JEQ, 1, u16::from_be_bytes(ALERT).into()),
        instruction(BPF_RET, 0, 0),
        instruction(BPF_RET, 0, u32::MAX),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of different releases exchange alerts.
    #[test]
    fn an_alert_keeps_its_format() {
        let icmp = ping::request(ALERT, 0, &[10, 42, 7, 1]);
        assert_eq!(icmp, [8, 0, 0x83, 0x73, b'c', b'a', 0, 0, 10, 42, 7, 1]);
        let packet = [&[0x45, 0, 0, 0, 0, 0, 0, 0, 64, 1, 0, 0, 10, 42, 1, 1, 10, 42, 0, 1], &icmp[..]].concat();
        assert_eq!(decode(&packet), Some(Packet::Alert([10, 42, 1, 1].into(), vec![[10, 42, 7, 1].into()])));
        assert!((0..28).all(|length| decode(&packet[..length]).is_none()));
    }
}
