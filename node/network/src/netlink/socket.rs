//! Netlink sockets. Calls block, but only for microseconds: the kernel handles a request during the send.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::netlink::{GENERIC, NETFILTER, SOCK_DIAG, SocketAddrNetlink};
use rustix::net::sockopt::{
    Timeout, set_socket_recv_buffer_size_force, set_socket_send_buffer_size_force, set_socket_timeout,
};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, recv, sendto, socket_with};

use super::message::{Attributes, Batch, Message, messages, u32_at};

const DUMP: i32 = libc::NLM_F_REQUEST | libc::NLM_F_DUMP;

/// Outside the range of process IDs and of the negative IDs that the kernel assigns.
pub(super) const UNREPORTED_PORT_ID: u32 = 0x636f_7274;

/// A netlink socket.
pub(crate) struct Socket(OwnedFd);

impl Socket {
    /// The dump request of sock_diag(7).
    pub(crate) const SOCK_DIAG_BY_FAMILY: u16 = 20;

    /// Opens an rtnetlink socket, for links, addresses, routes and neighbours.
    pub(crate) fn route() -> io::Result<Self> {
        Self::open(None, 0) // NETLINK_ROUTE is protocol 0
    }

    /// Opens a netfilter socket, for nftables and conntrack.
    pub(crate) fn netfilter() -> io::Result<Self> {
        Self::netfilter_with_port_id(0)
    }

    /// Like [`Self::netfilter`], for transactions that no [`super::Events`] of this network namespace should report.
    pub(crate) fn netfilter_unreported() -> io::Result<Self> {
        // A predecessor may still be closing its socket. Then the notifications only cost extra reconciles.
        Self::netfilter_with_port_id(UNREPORTED_PORT_ID).or_else(|_| Self::netfilter())
    }

    /// The kernel chooses the port ID if it is 0.
    fn netfilter_with_port_id(port_id: u32) -> io::Result<Self> {
        let socket = Self::open(Some(NETFILTER), port_id)?;
        // A transaction must fit in one send. Without the privilege to force the buffer sizes, the defaults apply.
        let _ = set_socket_send_buffer_size_force(&socket.0, 64 << 20);
        let _ = set_socket_recv_buffer_size_force(&socket.0, 8 << 20);
        Ok(socket)
    }

    /// Opens a sock_diag socket, for listing sockets.
    pub(crate) fn diagnostics() -> io::Result<Self> {
        Self::open(Some(SOCK_DIAG), 0)
    }

    /// Opens a generic netlink socket, for WireGuard.
    pub(crate) fn generic() -> io::Result<Self> {
        Self::open(Some(GENERIC), 0)
    }

    /// The ID that notifications carry for changes made through this socket.
    pub(crate) fn port_id(&self) -> io::Result<u32> {
        Ok(SocketAddrNetlink::try_from(rustix::net::getsockname(&self.0)?)?.pid())
    }

    fn open(protocol: Option<Protocol>, port_id: u32) -> io::Result<Self> {
        let fd = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
        // The kernel always responds. The timeout turns a bug in this crate into an error instead of a hang.
        set_socket_timeout(&fd, Timeout::Recv, Some(Duration::from_secs(10)))?;
        rustix::net::bind(&fd, &SocketAddrNetlink::new(port_id, 0))?;
        Ok(Self(fd))
    }

    /// Sends messages that all request an acknowledgement, and returns the result of each.
    pub(crate) fn call(&self, batch: &Batch) -> io::Result<Vec<Result<(), Errno>>> {
        if batch.len() == 0 {
            return Ok(Vec::new()); // the kernel rejects empty datagrams
        }
        self.send(batch)?;
        let mut results = vec![Ok(()); batch.len() as usize];
        let mut missing = batch.len();
        while missing > 0 {
            for message in self.receive()?.into_iter().filter(|m| i32::from(m.kind) == libc::NLMSG_ERROR) {
                if let Some(result) = results.get_mut(message.sequence as usize) {
                    *result = ack_result(&message);
                    missing = missing.saturating_sub(1);
                }
            }
        }
        Ok(results)
    }

    /// Sends the messages that `fill` adds, and returns the first error that is not in `ignored`.
    pub(crate) fn apply(&self, ignored: &[Errno], fill: impl FnOnce(&mut Batch)) -> io::Result<()> {
        let mut batch = Batch::default();
        fill(&mut batch);
        first_error(self.call(&batch)?, ignored)
    }

    /// Sends a transaction in which only one message requests an acknowledgement.
    pub(crate) fn commit(&self, batch: &Batch) -> io::Result<()> {
        self.send(batch)?;
        let last = batch.acknowledged;
        loop {
            for message in self.receive()?.into_iter().filter(|m| i32::from(m.kind) == libc::NLMSG_ERROR) {
                ack_result(&message).map_err(|errno| {
                    let error = io::Error::from(errno);
                    io::Error::new(error.kind(), format!("{error} (message {} of {last})", message.sequence))
                })?;
                if message.sequence == last {
                    return Ok(());
                }
            }
        }
    }

    /// Sends a dump request and collects the responses.
    pub(crate) fn list(&self, kind: u16, header: &[u8]) -> io::Result<Vec<Message>> {
        let mut all = Vec::new();
        self.for_each(kind, header, |message| all.push(message))?;
        Ok(all)
    }

    /// Sends a dump request and passes each response to `visit`, for dumps too large to collect.
    pub(crate) fn for_each(&self, kind: u16, header: &[u8], visit: impl FnMut(Message)) -> io::Result<()> {
        self.dump(kind, header, |_| {}, visit)
    }

    /// Like [`Self::for_each`], for a request with attributes.
    pub(crate) fn dump(
        &self,
        kind: u16,
        header: &[u8],
        fill: impl FnOnce(&mut Attributes<'_>),
        mut visit: impl FnMut(Message),
    ) -> io::Result<()> {
        let mut batch = Batch::default();
        batch.push(kind, DUMP, header, fill);
        self.send(&batch)?;
        loop {
            for message in self.receive()? {
                match i32::from(message.kind) {
                    // A kernel that cannot list the sockets of a protocol says so here.
                    libc::NLMSG_DONE if kind == Self::SOCK_DIAG_BY_FAMILY => return Ok(ack_result(&message)?),
                    libc::NLMSG_DONE => return Ok(()),
                    libc::NLMSG_ERROR => ack_result(&message)?,
                    _ => visit(message),
                }
            }
        }
    }

    /// Sends a request that has a single response.
    pub(crate) fn get(&self, kind: u16, header: &[u8], fill: impl FnOnce(&mut Attributes<'_>)) -> io::Result<Message> {
        let mut batch = Batch::default();
        batch.push(kind, libc::NLM_F_REQUEST, header, fill);
        self.send(&batch)?;
        let message = self.receive()?.into_iter().next().ok_or(io::ErrorKind::UnexpectedEof)?;
        if i32::from(message.kind) == libc::NLMSG_ERROR {
            ack_result(&message)?;
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(message)
    }

    fn send(&self, batch: &Batch) -> io::Result<()> {
        // A request that failed may have left responses behind.
        while matches!(recv(&self.0, &mut [0; 16][..], RecvFlags::DONTWAIT), Ok(_) | Err(Errno::NOBUFS)) {}
        let kernel = SocketAddrNetlink::new(0, 0);
        sendto(&self.0, batch.bytes(), SendFlags::empty(), &kernel)?;
        Ok(())
    }

    fn receive(&self) -> io::Result<Vec<Message>> {
        let mut buffer = vec![0; 1 << 16];
        loop {
            match recv(&self.0, &mut buffer[..], RecvFlags::empty()) {
                Ok((len, _)) => return Ok(messages(&buffer[..len.min(buffer.len())])),
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
}

/// Decodes the result from an acknowledgement.
fn ack_result(message: &Message) -> Result<(), Errno> {
    match u32_at(&message.body, 0) as i32 {
        0 => Ok(()),
        error => Err(Errno::from_raw_os_error(-error)),
    }
}

/// Returns the first error that is not in `ignored`.
pub(crate) fn first_error(results: Vec<Result<(), Errno>>, ignored: &[Errno]) -> io::Result<()> {
    results
        .into_iter()
        .find_map(|result| result.err().filter(|e| !ignored.contains(e)))
        .map_or(Ok(()), |e| Err(e.into()))
}
