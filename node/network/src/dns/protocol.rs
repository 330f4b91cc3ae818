//! The two channels of the DNS server process.
//!
//! The *feed* is its standard input, a socket to the daemon that started it. The daemon sends the listening sockets,
//! then JSON lines: a [`Setup`] and [`Update`]s. The server sends one line, [`READY`] or an error. Both ends are the
//! same binary, so the format is free to change.
//!
//! The *control socket* is for successors, which may be of a later version, so it must stay compatible: the server
//! sends the byte [`VERSION`] with the UDP and TCP sockets attached, and retires if the client sends any byte.

use std::io;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::RangeInclusive;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use corten_api::dns_rule::DnsRule;
use corten_supervisor::{Process, descriptors};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;

use super::records::Zone;
use crate::service_cache::Entry;

pub(super) const READY: &str = "ready\n";
const VERSION: u8 = 1;
/// The service rules redirect port 53 to one of these, which leaves 0.0.0.0:53 to the host. They are privileged, so no
/// user can take the server's place.
pub(super) const PORTS: RangeInclusive<u16> = 1001..=1009;
const CONTROL_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Serialize, Deserialize)]
pub(super) struct Setup {
    pub(super) zone: Zone,
    pub(super) resolv_conf: PathBuf,
    pub(super) control_socket: PathBuf,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Update {
    /// The new state of a service.
    Service(Box<Entry>),
    /// All rules of the options.
    Rules(Vec<DnsRule>),
    /// The end of the initial state.
    Synced,
}

/// The listening sockets. They pass from server to server, and queries queue in them in between.
pub(super) struct Sockets {
    pub(super) udp: UdpSocket,
    pub(super) tcp: TcpListener,
}

impl Sockets {
    /// Binds the first free port.
    pub(super) fn bind(address: Ipv4Addr) -> io::Result<Self> {
        let bind = |port| {
            io::Result::Ok(Self { udp: UdpSocket::bind((address, port))?, tcp: TcpListener::bind((address, port))? })
        };
        let is_taken = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
        let sockets =
            PORTS.map(bind).find(|bound| !bound.as_ref().is_err_and(is_taken)).ok_or(io::ErrorKind::AddrInUse)??;
        sockets.udp.set_nonblocking(true)?;
        sockets.tcp.set_nonblocking(true)?;
        Ok(sockets)
    }

    /// Whether they are bound to this address in the current network namespace.
    pub(super) fn are_bound_to(&self, address: Ipv4Addr) -> bool {
        self.udp.local_addr().is_ok_and(|local| local.ip() == address && UdpSocket::bind(local).is_err())
    }

    pub(super) async fn send(&self, stream: &mut UnixStream) -> io::Result<()> {
        descriptors::send(stream, &[VERSION], &[self.udp.as_fd(), self.tcp.as_fd()]).await
    }

    pub(super) async fn receive(stream: &mut UnixStream) -> io::Result<Self> {
        let mut version = [0];
        let mut fds = descriptors::receive(stream, &mut version).await?.into_iter();
        match (version, fds.next(), fds.next()) {
            ([VERSION], Some(udp), Some(tcp)) => Ok(Self { udp: udp.into(), tcp: tcp.into() }),
            _ => Err(io::Error::other("no listening sockets were received")),
        }
    }
}

/// The file that a server locks while it replaces the control socket.
pub(super) fn lock_file(control_socket: &Path) -> PathBuf {
    control_socket.with_extension("lock")
}

/// Fetches the listening sockets through the control socket. A server that does not send them is killed.
pub(super) async fn fetch_sockets(mut server: Process) -> Option<(Process, Sockets)> {
    match server.exchange(CONTROL_TIMEOUT, Sockets::receive).await {
        Ok(sockets) => Some((server, sockets)),
        Err(_) => {
            close(server).await;
            None
        }
    }
}

/// Makes a server stop reading queries. It exits after answering those it has.
pub(super) async fn retire(server: Process) {
    if let Some((server, _)) = fetch_sockets(server).await {
        close(server).await;
    }
}

/// Asks a server to retire, and waits for it to hang up. Unlike a signal, this reaches one in another PID namespace.
pub(super) async fn close(mut server: Process) {
    // An error means that it is gone already.
    let _ = server.exchange(CONTROL_TIMEOUT, |stream| stream.write_u8(0)).await;
    server.wait_or_kill(CONTROL_TIMEOUT).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_handover_keeps_its_released_format() {
        let (mut server, mut successor) = UnixStream::pair().unwrap();
        let udp = UdpSocket::bind("127.0.0.1:0").unwrap();
        let tcp = TcpListener::bind("127.0.0.2:0").unwrap();
        descriptors::send(&mut server, &[1], &[udp.as_fd(), tcp.as_fd()]).await.unwrap();
        let sockets = Sockets::receive(&mut successor).await.unwrap();
        assert_eq!(sockets.udp.local_addr().unwrap(), udp.local_addr().unwrap());
        assert_eq!(sockets.tcp.local_addr().unwrap(), tcp.local_addr().unwrap());

        descriptors::send(&mut server, &[2], &[udp.as_fd(), tcp.as_fd()]).await.unwrap();
        assert!(Sockets::receive(&mut successor).await.is_err());
    }
}
