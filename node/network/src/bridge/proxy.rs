//! Relays the traffic that reaches the socket of a published port. That is IPv6, since containers have only IPv4
//! addresses and the rules redirect IPv4 before it gets here.

use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::Protocol;

/// TCP connections and UDP flows, of all ports together. Each holds up to two descriptors.
static FLOWS: Semaphore = Semaphore::const_new(2048);
const UDP_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_DATAGRAM: usize = 65_535;

/// A socket that can be closed while a task waits for it. Aborting the task would close it only later.
type Closable<T> = Arc<Mutex<Option<T>>>;

/// A running relay. Dropping it frees the port at once.
pub(super) struct Proxy {
    socket: Socket,
    _task: AbortOnDropHandle<()>,
}

enum Socket {
    Tcp(Closable<TcpListener>),
    Udp(Closable<UdpSocket>),
}

impl Proxy {
    pub(super) fn start(socket: OwnedFd, protocol: Protocol, target: SocketAddr) -> io::Result<Self> {
        let (socket, task) = if protocol == Protocol::Tcp {
            let listener = Arc::new(Mutex::new(Some(TcpListener::from_std(socket.into())?)));
            (Socket::Tcp(Arc::clone(&listener)), tokio::spawn(relay_tcp(listener, target)))
        } else {
            let socket = Arc::new(Mutex::new(Some(UdpSocket::from_std(socket.into())?)));
            (Socket::Udp(Arc::clone(&socket)), tokio::spawn(relay_udp(socket, target)))
        };
        Ok(Self { socket, _task: AbortOnDropHandle::new(task) })
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        match &self.socket {
            Socket::Tcp(listener) => *listener.lock() = None,
            Socket::Udp(socket) => *socket.lock() = None,
        }
    }
}

/// Polls a socket. Never returns once it is closed.
async fn when_ready<S, T>(socket: &Closable<S>, poll: impl Fn(&S, &mut Context<'_>) -> Poll<T>) -> T {
    poll_fn(|context| socket.lock().as_ref().map_or(Poll::Pending, |socket| poll(socket, context))).await
}

async fn relay_tcp(listener: Closable<TcpListener>, target: SocketAddr) {
    loop {
        let Ok((mut client, _)) = when_ready(&listener, TcpListener::poll_accept).await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        let Ok(permit) = FLOWS.try_acquire() else { continue };
        // Not tied to the port: a container's last response must reach the client after it has exited.
        tokio::spawn(async move {
            let _permit = permit;
            let mut server = TcpStream::connect(target).await?;
            for stream in [&client, &server] {
                stream.set_nodelay(true)?;
                rustix::net::sockopt::set_socket_keepalive(stream, true)?;
            }
            tokio::io::copy_bidirectional(&mut client, &mut server).await
        });
    }
}

async fn relay_udp(socket: Closable<UdpSocket>, target: SocketAddr) {
    let (mut flows, mut tasks) = (HashMap::<SocketAddr, Arc<UdpSocket>>::new(), JoinSet::new());
    loop {
        tokio::select! {
            Some(Ok(client)) = tasks.join_next() => drop(flows.remove(&client)),
            _ = when_ready(&socket, UdpSocket::poll_recv_ready) => {
                let mut datagram = Vec::with_capacity(MAX_DATAGRAM);
                let received = socket.lock().as_ref().map(|socket| socket.try_recv_buf_from(&mut datagram));
                let Some(Ok((_, client))) = received else { continue };
                if !flows.contains_key(&client)
                    && let (Ok(permit), Ok(server)) = (FLOWS.try_acquire(), connect_udp(target))
                {
                    flows.insert(client, Arc::clone(&server));
                    let socket = Arc::clone(&socket);
                    tasks.spawn(async move {
                        let _permit = permit;
                        relay_replies(&server, &socket, client).await;
                        client
                    });
                }
                if let Some(server) = flows.get(&client) {
                    let _ = server.send(&datagram).await; // as any router may drop it
                }
            }
        }
    }
}

fn connect_udp(target: SocketAddr) -> io::Result<Arc<UdpSocket>> {
    let socket = std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect(target)?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket).map(Arc::new)
}

/// Returns when the container has been silent for a while, or refuses the port.
async fn relay_replies(server: &UdpSocket, socket: &Closable<UdpSocket>, client: SocketAddr) {
    while let Ok(Ok(())) = timeout(UDP_IDLE_TIMEOUT, server.readable()).await {
        let mut datagram = Vec::with_capacity(MAX_DATAGRAM);
        match server.try_recv_buf(&mut datagram) {
            Ok(_) => drop(socket.lock().as_ref().map(|socket| socket.try_send_to(&datagram, client))),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => return,
        }
    }
}
