//! Change notifications from the kernel.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SocketFlags, SocketType, bind, recv, socket_with};
use tokio::io::unix::AsyncFd;

use super::message::{Message, messages};

/// Changes come in bursts, such as a firewall reload; those within this time are reported once.
const DEBOUNCE: Duration = Duration::from_millis(100);

/// A subscription to netlink multicast groups.
pub(crate) struct Events {
    socket: AsyncFd<OwnedFd>,
    /// When a change that was read is due to be reported.
    due: Option<tokio::time::Instant>,
}

impl Events {
    /// Subscribes to routing groups (`RTNLGRP_*`).
    pub(crate) fn route(groups: &[u32]) -> io::Result<Self> {
        Self::open(None, groups)
    }

    /// Subscribes to nftables changes, except those made through the socket with port ID `ignored`. The kernel drops
    /// these, so a large transaction of ours cannot overflow the queue and pass for a foreign change.
    pub(crate) fn nftables(ignored: u32) -> io::Result<Self> {
        Self::nftables_except(&[ignored])
    }

    /// Like [`Self::nftables`], for several sockets.
    pub(crate) fn nftables_except(ignored: &[u32]) -> io::Result<Self> {
        const PORT_ID_OFFSET: u32 = 12;
        let events = Self::open(Some(NETFILTER), &[libc::NFNLGRP_NFTABLES as u32])?;
        let step = |code: u32, jf, k| libc::sock_filter { code: code as u16, jt: 0, jf, k };
        let mut filter = vec![step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, PORT_ID_OFFSET)];
        for port_id in ignored.iter().chain([&super::socket::UNREPORTED_PORT_ID]) {
            filter.extend([step(libc::BPF_JMP | libc::BPF_JEQ, 1, port_id.to_be()), step(libc::BPF_RET, 0, 0)]);
        }
        filter.push(step(libc::BPF_RET, 0, u32::MAX));
        crate::sys::attach_filter(events.socket.as_fd(), &mut filter)?;
        Ok(events)
    }

    fn open(protocol: Option<Protocol>, groups: &[u32]) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, protocol)?;
        // Best effort: an overflow only costs an extra reconcile.
        let _ = rustix::net::sockopt::set_socket_recv_buffer_size_force(&socket, 1 << 20);
        bind(&socket, &SocketAddrNetlink::new(0, groups.iter().fold(0, |mask, group| mask | 1 << (group - 1))))?;
        Ok(Self { socket: crate::sys::register(socket)?, due: None })
    }

    /// Returns after a relevant notification, or after notifications were lost. Cancel safe.
    pub(crate) async fn changed(&mut self, is_relevant: impl Fn(&Message) -> bool) {
        let due = loop {
            if let Some(due) = self.due {
                break due;
            }
            // Fails only while the runtime shuts down.
            let Ok(mut ready) = self.socket.readable().await else { return std::future::pending().await };
            if self.drain(&is_relevant) {
                self.due = Some(tokio::time::Instant::now() + DEBOUNCE);
            }
            ready.clear_ready();
        };
        tokio::time::sleep_until(due).await;
        self.drain(&is_relevant);
        self.due = None;
    }

    fn drain(&self, is_relevant: &impl Fn(&Message) -> bool) -> bool {
        let (mut buffer, mut found) = ([0; 8192], false);
        loop {
            match recv(&self.socket, &mut buffer[..], RecvFlags::empty()) {
                Ok((len, _)) => found = found || messages(&buffer[..len]).iter().any(is_relevant),
                Err(Errno::AGAIN) => return found,
                Err(Errno::NOBUFS | Errno::INTR) => found = true,
                Err(_) => return true,
            }
        }
    }
}
