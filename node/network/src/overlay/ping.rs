//! Measures the path MTU with ICMP echo requests. A link with a smaller MTU on the same segment drops large frames
//! without an ICMP error, so the kernel cannot discover it.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::sockopt::{Ipv4PathMtuDiscovery, set_ip_mtu_discover};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, ipproto, recv, send, socket_with};
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, timeout_at};

/// Time to wait for a response.
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);
/// Time by which a large reply may trail a small one that was requested later.
const REORDERING: Duration = Duration::from_millis(50);
/// Requests per size, so that one lost packet does not lower the result.
const COPIES: usize = 3;
/// Every IPv4 host accepts packets of this size.
const MIN_PATH_MTU: u32 = 576;
const IP_HEADER: u32 = 20;
const SMALL: u32 = IP_HEADER + 8;
pub(super) const ECHO_REPLY: u8 = 0;
pub(super) const ECHO_REQUEST: u8 = 8;
const IDENTIFIER: [u8; 2] = *b"co";

/// Returns the size of the largest packet, up to `max`, that an address responds to. Fails if it responds to none,
/// or if the path changes.
pub(super) async fn path_mtu(from: Ipv4Addr, to: Ipv4Addr, max: u32) -> io::Result<u32> {
    let mut pinger = Pinger::open(from, to)?;
    // The first response shows that the path is set up, so that later losses are due to size.
    pinger.fits(SMALL).await?;
    if pinger.fits(max).await? {
        return Ok(max);
    }
    let (mut fitting, mut too_large) = (MIN_PATH_MTU.min(max), max);
    while too_large - fitting > 1 {
        let size = fitting.midpoint(too_large);
        *if pinger.fits(size).await? { &mut fitting } else { &mut too_large } = size;
    }
    // The result is kept for long, so it must not come from a limit or from losses that have ended meanwhile.
    if pinger.fits(too_large).await? {
        return Err(io::Error::other("the path changed during the measurement"));
    }
    // A filter that limits the size or rate of echo requests says nothing about other packets.
    Ok(if fitting > MIN_PATH_MTU { fitting } else { max })
}

struct Pinger {
    socket: AsyncFd<OwnedFd>,
    sequence: u16,
}

impl Pinger {
    fn open(from: Ipv4Addr, to: Ipv4Addr) -> io::Result<Self> {
        let socket = raw_socket()?;
        // Forbids fragmentation, and ignores the result of an earlier measurement in the route.
        set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?;
        rustix::net::bind(&socket, &SocketAddrV4::new(from, 0))?;
        rustix::net::connect(&socket, &SocketAddrV4::new(to, 0))?;
        Ok(Self { socket: crate::sys::register(socket)?, sequence: 0 })
    }

    /// Sends requests of a size, then a small one. A reply to only the latter shows that the size is too large, sooner
    /// than a timeout would.
    async fn fits(&mut self, size: u32) -> io::Result<bool> {
        self.sequence += 2;
        let (large, small) = (self.sequence, self.sequence + 1);
        for (sequence, size) in std::iter::repeat_n((large, size), COPIES).chain([(small, SMALL)]) {
            let packet = request(IDENTIFIER, sequence, &vec![0; (size - SMALL) as usize]);
            match send(&self.socket, &packet, SendFlags::empty()) {
                Ok(_) | Err(Errno::MSGSIZE | Errno::NOBUFS | Errno::AGAIN) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let (mut deadline, mut result) = (Instant::now() + TIMEOUT, Err(io::ErrorKind::TimedOut.into()));
        while let Ok(reply) = timeout_at(deadline, self.receive()).await {
            match reply? {
                sequence if sequence == large => return Ok(true),
                sequence if sequence == small => (deadline, result) = (Instant::now() + REORDERING, Ok(false)),
                _ => {}
            }
        }
        result
    }

    /// Returns the sequence number of the next reply.
    async fn receive(&self) -> io::Result<u16> {
        loop {
            let (mut ready, mut packet) = (self.socket.readable().await?, [0; 68]);
            match recv(&self.socket, &mut packet[..], RecvFlags::empty()) {
                Ok(_) => {
                    let icmp = &packet[usize::from(packet[0] & 0xf) * 4..];
                    if icmp[0] == ECHO_REPLY && icmp[4..6] == IDENTIFIER {
                        return Ok(u16::from_be_bytes([icmp[6], icmp[7]]));
                    }
                }
                Err(Errno::AGAIN) => ready.clear_ready(),
                Err(_) => {} // an ICMP error, which is reported once
            }
        }
    }
}

/// Opens a non-blocking socket that receives all ICMP packets, with their IP header.
pub(super) fn raw_socket() -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(socket_with(AddressFamily::INET, SocketType::RAW, flags, Some(ipproto::ICMP))?)
}

/// Encodes an echo request.
pub(super) fn request(identifier: [u8; 2], sequence: u16, data: &[u8]) -> Vec<u8> {
    let mut packet = [&[ECHO_REQUEST, 0, 0, 0], &identifier[..], &sequence.to_be_bytes(), data].concat();
    let word = |bytes: &[u8]| u32::from(u16::from_be_bytes([bytes[0], bytes.get(1).copied().unwrap_or(0)]));
    let fold = |sum: u32| (sum & 0xffff) + (sum >> 16);
    let checksum = !fold(fold(packet.chunks(2).map(word).sum())) as u16;
    packet[2..4].copy_from_slice(&checksum.to_be_bytes());
    packet
}
