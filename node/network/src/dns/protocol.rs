//! The two channels of the DNS server process.
//!
//! The *feed* is its standard input, a socket to the daemon that started it. The daemon sends the listening sockets,
//! then JSON lines: a [`Setup`] and [`Update`]s. The server sends one line, [`READY`] or an error. Both ends are the
//! same binary, so the format is free to change.
//!
//! The *control socket* is for successors, which may be of a later version, so it must stay compatible: the server
//! sends the byte [`VERSION`] with the UDP and TCP sockets attached, and retires if the client sends any byte.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::RangeInclusive;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use rustix::process::{Pid, Signal, kill_process};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::UnixStream;
use tokio::time::timeout;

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

/// The new state of a service; `None` ends the initial list.
pub(super) type Update = Option<Entry>;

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

    pub(super) async fn send(&self, stream: &UnixStream) -> io::Result<()> {
        let send = || {
            let (fds, mut space) =
                ([self.udp.as_fd(), self.tcp.as_fd()], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))]);
            let mut control = SendAncillaryBuffer::new(&mut space);
            control.push(SendAncillaryMessage::ScmRights(&fds));
            Ok(sendmsg(stream, &[IoSlice::new(&[VERSION])], &mut control, SendFlags::NOSIGNAL)?)
        };
        stream.async_io(Interest::WRITABLE, send).await.map(drop)
    }

    pub(super) async fn receive(stream: &UnixStream) -> io::Result<Self> {
        let receive = || {
            let (mut version, mut space) = ([0], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))]);
            let mut control = RecvAncillaryBuffer::new(&mut space);
            recvmsg(stream, &mut [IoSliceMut::new(&mut version)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
            if let Some(RecvAncillaryMessage::ScmRights(mut fds)) = control.drain().next()
                && let (Some(udp), Some(tcp), [VERSION]) = (fds.next(), fds.next(), version)
            {
                return Ok(Self { udp: udp.into(), tcp: tcp.into() });
            }
            Err(io::Error::other("no listening sockets were received"))
        };
        stream.async_io(Interest::READABLE, receive).await
    }
}

/// The file that a server locks while it replaces the control socket.
pub(super) fn lock_file(control_socket: &Path) -> PathBuf {
    control_socket.with_extension("lock")
}

/// A connection to the control socket of a running server.
pub(super) struct Control {
    stream: UnixStream,
    /// `None` if the server is in another PID namespace.
    pub(super) pid: Option<Pid>,
}

impl Control {
    /// `None` if no server runs.
    pub(super) async fn connect(path: &Path) -> Option<Self> {
        let stream = UnixStream::connect(path).await.ok()?;
        let pid = stream.peer_cred().ok()?.pid().and_then(Pid::from_raw);
        Some(Self { stream, pid })
    }

    /// Fetches the listening sockets. A server that does not send them is killed.
    pub(super) async fn sockets(&mut self) -> Option<Sockets> {
        let sockets = timeout(CONTROL_TIMEOUT, Sockets::receive(&self.stream)).await.ok().and_then(Result::ok);
        if sockets.is_none() {
            self.kill().await;
        }
        sockets
    }

    /// Makes the server stop reading queries. It exits after answering those it has.
    pub(super) async fn retire(mut self) {
        if self.sockets().await.is_some() {
            self.close().await;
        }
    }

    pub(super) async fn kill(&mut self) {
        if let Some(pid) = self.pid {
            let _ = kill_process(pid, Signal::KILL); // it may have exited
        }
        self.close().await;
    }

    /// Asks the server to retire and waits for it to hang up. An error means that it is gone already.
    async fn close(&mut self) {
        let _ = self.stream.write_u8(0).await;
        let _ = timeout(CONTROL_TIMEOUT, tokio::io::copy(&mut self.stream, &mut tokio::io::sink())).await;
    }
}
