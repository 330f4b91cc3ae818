//! The keys and peers of the WireGuard link, which the kernel implements, or else a process behind a TUN link.

mod device;
mod keys;
mod netlink;
mod userspace;

use std::io;

use corten_api::node_network::PUBLIC_KEY_ANNOTATION;
use corten_base::try_blocking;

use self::device::Device;
use self::keys::Keys;
pub(super) use self::keys::PublicKey;
pub use self::keys::WIREGUARD_KEY_FILE;
use self::userspace::Supervisor;
pub(crate) use self::userspace::stop_process;
pub use self::userspace::{WIREGUARD_PROGRAM, wireguard_main};
use super::Overlay;
use super::entries::Addresses;
use super::nodes::Local;
use super::plan::Mesh;
use crate::Config;
use crate::netlink::Socket;
use crate::routing::{self, Link};
use crate::state::State;

const LINK: &str = Overlay::Wireguard.link();

/// The implementation of a link.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Backend {
    Kernel,
    Userspace,
}

impl Backend {
    pub(super) fn of(link: &Link) -> Option<Self> {
        match link.kind().as_str() {
            "wireguard" => Some(Self::Kernel),
            "tun" => Some(Self::Userspace),
            _ => None,
        }
    }
}

/// Creates the link. A TUN link persists without its process, so the routes stay and their packets are dropped. Blocks.
pub(super) fn add_link(socket: &Socket) -> io::Result<()> {
    match socket.apply(&[], |batch| routing::add_link(batch, LINK, "wireguard", |_| {}, |_| {})) {
        Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => crate::sys::open_tun(LINK).map(drop),
        result => result,
    }
}

/// The state that lasts from one reconcile to the next.
#[derive(Default)]
pub(super) struct Wireguard {
    keys: Option<Keys>,
    /// The key in this node's Node.
    published: Option<PublicKey>,
    /// The last configuration, from which a new link or process learns the addresses of the peers behind NAT.
    last: Device,
    supervisor: Supervisor,
}

impl Wireguard {
    /// Creates or rotates the node's key, and offers it to the other nodes. A node with peers has one in every mode:
    /// after a switch, an admission webhook on another node could not be asked about the change of the Node.
    pub(super) async fn publish_key(
        &mut self,
        state: &State,
        local: Option<&Local>,
        has_peers: bool,
    ) -> io::Result<()> {
        if state.config.overlay == Overlay::Wireguard || has_peers || self.keys.is_some() {
            let file = state.config.data_dir.join(WIREGUARD_KEY_FILE);
            let published = local.and_then(|local| local.key);
            let retired = local.and_then(|local| local.retired_key);
            let known = self.keys.take();
            self.keys = Some(try_blocking(move || Keys::refresh(known, &file, published, retired)).await?);
            self.published = published;
        }
        state.annotate(PUBLIC_KEY_ANNOTATION, self.keys.as_ref().map(|keys| keys.newest.public().to_string()));
        Ok(())
    }

    /// Brings the link's key, port and peers to the desired state. Returns whether all of its sessions are new.
    pub(super) async fn configure(
        &mut self,
        config: &Config,
        backend: Backend,
        mesh: &Mesh,
        addresses: &Addresses,
    ) -> io::Result<bool> {
        // A new key is used from the watch event that also tells the other nodes. An earlier handshake would fail, and
        // be repeated only after five seconds.
        let keys = self.keys.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let known = keys.find(self.published);
        let secret = known.unwrap_or(&keys.newest).clone();
        let peers = if known.is_some() { mesh.peers.as_slice() } else { &[] };
        let mut desired = Device::plan(secret.public(), config.overlay_port, peers, addresses);
        let present = match backend {
            Backend::Kernel => try_blocking(netlink::read).await?,
            Backend::Userspace => self.supervisor.read(config).await,
        };
        if !present.peers.is_empty() {
            self.last = present.clone();
        }
        desired.keep_endpoints(&self.last);
        let is_new = present.key != desired.key || present.peers.is_empty() && !desired.peers.is_empty();
        match backend {
            Backend::Kernel => try_blocking(move || netlink::write(&secret, &present, &desired)).await?,
            Backend::Userspace => self.supervisor.write(config, secret, desired).await?,
        }
        Ok(is_new)
    }

    /// Stops the process, if there is one.
    pub(super) async fn stop(&mut self, config: &Config) {
        self.supervisor = Supervisor::default();
        stop_process(&config.processes.wireguard_socket()).await;
    }

    /// Returns when the process has exited. Cancel safe.
    pub(super) async fn exited(&mut self) {
        self.supervisor.exited().await;
    }
}
