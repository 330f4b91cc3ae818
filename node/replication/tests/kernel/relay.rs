//! A transport on loopback that carries one DRBD connection, which has two sockets, and can fall silent.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddrV4, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use anyhow::Result;
use corten_replication::{AttachmentId, Side};

/// Below the ephemeral range.
static NEXT_PORT: AtomicU16 = AtomicU16::new(10_000);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const SOCKETS: usize = 2;

/// The network between the two sides. A dials, and B listens.
#[derive(Default)]
pub(crate) struct Network {
    /// While it is set, no data and no end of a connection passes.
    pub(crate) is_cut: AtomicBool,
    listening: Mutex<Weak<Attempt>>,
}

/// One side's attempt to connect. It admits one connection, from any attempt between the same attachments.
pub(crate) struct Attempt {
    /// DRBD's own address, and that of its peer.
    pub(crate) addresses: (SocketAddrV4, SocketAddrV4),
    attachments: [AttachmentId; 2],
    sockets: AtomicUsize,
    has_closed: AtomicBool,
}

impl Attempt {
    pub(crate) fn start(network: &Arc<Network>, side: Side, attachments: [AttachmentId; 2]) -> Result<Arc<Self>> {
        let address = || SocketAddrV4::new(Ipv4Addr::LOCALHOST, NEXT_PORT.fetch_add(1, SeqCst));
        let addresses = (address(), address());
        let attempt = Arc::new(Self { addresses, attachments, sockets: 0.into(), has_closed: false.into() });
        if side == Side::B {
            network.listening.lock().iter_mut().for_each(|listening| **listening = Arc::downgrade(&attempt));
            return Ok(attempt);
        }
        let listener = TcpListener::bind(addresses.1)?;
        let (network, dialer) = (Arc::clone(network), Arc::clone(&attempt));
        std::thread::spawn(move || {
            listener.incoming().flatten().filter_map(|a| dialer.dial(&network, &a)).take(SOCKETS).count()
        });
        Ok(attempt)
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_closed.load(SeqCst)
    }

    fn dial(self: &Arc<Self>, network: &Arc<Network>, a: &TcpStream) -> Option<()> {
        let peer = network.listening.lock().ok()?.upgrade()?;
        if network.is_cut.load(SeqCst) || peer.attachments != self.attachments || peer.sockets.load(SeqCst) == SOCKETS {
            return None;
        }
        let b = TcpStream::connect(peer.addresses.0).ok()?;
        peer.sockets.fetch_add(1, SeqCst);
        for (attempt, from, to) in [(Arc::clone(self), a, &b), (peer, &b, a)] {
            let (from, to, network) = (from.try_clone().ok()?, to.try_clone().ok()?, Arc::clone(network));
            std::thread::spawn(move || forward(from, to, &network.is_cut, &attempt.has_closed));
        }
        Some(())
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream, is_cut: &AtomicBool, has_closed: &AtomicBool) {
    let _ = to.set_nodelay(true);
    let mut buffer = vec![0; 64 << 10];
    let mut has_dropped = false;
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        has_dropped = has_dropped || is_cut.load(SeqCst) || to.write_all(&buffer[..length]).is_err();
    }
    has_closed.store(true, SeqCst);
    while is_cut.load(SeqCst) {
        std::thread::sleep(POLL_INTERVAL);
    }
    let _ = to.shutdown(Shutdown::Both);
}
