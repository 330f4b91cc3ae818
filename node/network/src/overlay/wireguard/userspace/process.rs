//! The WireGuard process: one thread moves packets between the TUN link and the UDP socket, and one serves the daemon.

use std::convert::Infallible;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with, sockopt};
use rustix::thread::{Gid, Uid};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::router::{MAX_PACKET_BYTES, Output, Router};
use super::{MAX_MESSAGE_BYTES, Request, Setup, Status, WIREGUARD_PROGRAM};
use crate::overlay::wireguard::LINK;

/// The process reads packets from the internet, so it keeps no privilege. No account has this ID.
const USER_ID: u32 = 65_528;
/// The resolution of the protocol's timers.
const TICK: Duration = Duration::from_millis(250);
/// Time for a predecessor to release the link and the port.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// Packets in one direction before the other has its turn.
const BURST: usize = 64;
const SOCKET_BUFFER_BYTES: usize = 2 << 20;

/// Runs the WireGuard process until its link is deleted. Must be called before anything opens a file.
pub fn wireguard_main() -> ExitCode {
    corten_supervisor::detach(WIREGUARD_PROGRAM);
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    let Err(_) = run(); // the daemon reports the exit
    ExitCode::FAILURE
}

struct Tunnel {
    link: OwnedFd,
    socket: UdpSocket,
    router: Mutex<Option<Router>>,
}

fn run() -> io::Result<Infallible> {
    let mut daemon = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    daemon.set_nonblocking(false)?;
    daemon.write_all(b"\n")?; // the predecessor can go
    let setup: Setup = receive(&daemon)?;
    let opened = open(&setup);
    send(&daemon, &opened.as_ref().map_or_else(|error| error.raw_os_error().unwrap_or(libc::EIO), |_| 0))?;
    let (tunnel, listener) = opened?;
    let shared = Arc::clone(&tunnel);
    std::thread::Builder::new().spawn(move || {
        for daemon in std::iter::once(daemon).chain(listener.incoming().map_while(Result::ok)) {
            let Err(_) = shared.serve(&daemon, &setup); // it has hung up
        }
    })?;
    tunnel.forward()
}

fn open(setup: &Setup) -> io::Result<(Arc<Tunnel>, UnixListener)> {
    let socket = when_released(|| bind(setup.address))?;
    socket.set_nonblocking(true)?;
    // As in the kernel's WireGuard, routers may fragment the packets.
    sockopt::set_ip_mtu_discover(&socket, sockopt::Ipv4PathMtuDiscovery::DONT)?;
    // Without the privilege to force the sizes, the defaults apply.
    let _ = sockopt::set_socket_recv_buffer_size_force(&socket, SOCKET_BUFFER_BYTES);
    let _ = sockopt::set_socket_send_buffer_size_force(&socket, SOCKET_BUFFER_BYTES);
    let link = when_released(|| crate::sys::open_tun(LINK))?;
    let _ = std::fs::remove_file(&setup.control_socket); // `bind` reports a file that stays
    let listener = UnixListener::bind(&setup.control_socket)?;
    // The process has one thread so far.
    rustix::thread::set_thread_groups(&[])?;
    rustix::thread::set_thread_gid(Gid::from_raw(USER_ID))?;
    rustix::thread::set_thread_uid(Uid::from_raw(USER_ID))?;
    rustix::thread::set_no_new_privs(true)?;
    rustix::process::set_dumpable_behavior(rustix::process::DumpableBehavior::NotDumpable)?;
    Ok((Arc::new(Tunnel { link, socket, router: Mutex::default() }), listener))
}

/// Linux lets an IPv6 socket send to IPv4 addresses as they are.
fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    if address.is_ipv4() {
        return UdpSocket::bind(address);
    }
    let socket = socket_with(AddressFamily::INET6, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
    sockopt::set_ipv6_v6only(&socket, false)?;
    rustix::net::bind(&socket, &address)?;
    Ok(socket.into())
}

fn when_released<T>(open: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let start = Instant::now();
    let is_busy = |error: &io::Error| matches!(error.raw_os_error(), Some(libc::EBUSY | libc::EADDRINUSE));
    loop {
        match open() {
            Err(error) if is_busy(&error) && start.elapsed() < RELEASE_TIMEOUT => {
                std::thread::sleep(Duration::from_millis(2));
            }
            result => return result,
        }
    }
}

impl Tunnel {
    fn serve(&self, daemon: &UnixStream, setup: &Setup) -> io::Result<Infallible> {
        loop {
            let request: Request = receive(daemon)?;
            let mut router = self.router.lock();
            if let Some((secret, device)) = request {
                router.take_if(|router| router.key() != device.key);
                router.get_or_insert_with(|| Router::new(&secret)).set_peers(device.peers, self);
            }
            let device = router.as_ref().map(|router| router.device(setup.address.port())).unwrap_or_default();
            drop(router);
            send(daemon, &Status { setup: setup.clone(), device })?;
        }
    }

    fn forward(&self) -> io::Result<Infallible> {
        let mut buffer = vec![0; MAX_PACKET_BYTES];
        let mut ticked_at = Instant::now();
        loop {
            let mut ready = [PollFd::new(&self.link, PollFlags::IN), PollFd::new(&self.socket, PollFlags::IN)];
            rustix::io::retry_on_intr(|| poll(&mut ready, Timespec::try_from(TICK).ok().as_ref()))?;
            let [from_link, from_peers] = ready.map(|it| if it.revents().is_empty() { 0 } else { BURST });
            let mut router = self.router.lock();
            for _ in 0..from_link {
                match rustix::io::read(&self.link, &mut buffer[..]) {
                    Ok(length) => router.iter_mut().for_each(|router| router.encrypt(&buffer[..length], self)),
                    Err(Errno::AGAIN | Errno::INTR) => break,
                    Err(error) => return Err(error.into()),
                }
            }
            for _ in 0..from_peers {
                let Ok((length, from)) = self.socket.recv_from(&mut buffer) else { break };
                let from = SocketAddr::new(from.ip().to_canonical(), from.port());
                router.iter_mut().for_each(|router| router.decrypt(from, &buffer[..length], self));
            }
            if ticked_at.elapsed() >= TICK {
                ticked_at = Instant::now();
                router.iter_mut().for_each(|router| router.tick(self));
            }
        }
    }
}

/// A failure counts as a lost packet.
impl Output for Tunnel {
    fn send(&self, to: SocketAddr, datagram: &[u8]) {
        let _ = self.socket.send_to(datagram, to);
    }

    fn deliver(&self, packet: &[u8]) {
        let _ = rustix::io::write(&self.link, packet);
    }
}

/// The daemon sends nothing more until it has the response, so the buffer holds one line.
fn receive<T: DeserializeOwned>(stream: &UnixStream) -> io::Result<T> {
    let mut line = String::new();
    BufReader::new(stream.take(MAX_MESSAGE_BYTES)).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

fn send(mut stream: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all((serde_json::to_string(message)? + "\n").as_bytes())
}
