//! Finds the peer of each packet, and passes the packet to that peer's instance of the protocol. No I/O.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use boringtun::noise::handshake::parse_handshake_anon;
use boringtun::noise::rate_limiter::RateLimiter;
use boringtun::noise::{Packet, Tunn, TunnResult};
use boringtun::x25519::{self, StaticSecret};

use crate::in_range;
use crate::overlay::wireguard::device::{Device, Peer};
use crate::overlay::wireguard::keys::{PublicKey, Secret};

pub(super) const MAX_PACKET_BYTES: usize = 1 << 16;
/// The header and the authentication tag of a data packet.
const OVERHEAD_BYTES: usize = 32;
/// Handshake messages per second above which senders must prove their address.
const MAX_HANDSHAKE_RATE: u64 = 500;
/// In a packet's receiver index, the low bits number the sessions of a peer.
const SESSION_BITS: u32 = 8;

/// The receiver of the router's packets.
pub(super) trait Output {
    /// Sends a UDP datagram.
    fn send(&self, to: SocketAddr, datagram: &[u8]);
    /// Passes a decrypted IP packet to the host.
    fn deliver(&self, packet: &[u8]);
}

/// The peers of one private key.
pub(super) struct Router {
    secret: StaticSecret,
    public: x25519::PublicKey,
    limiter: Arc<RateLimiter>,
    /// By index.
    peers: BTreeMap<u32, (Peer, Box<Tunn>)>,
    indexes: BTreeMap<PublicKey, u32>,
    /// The prefix length and the peer of each allowed range, by its first address.
    ranges: BTreeMap<IpAddr, (u8, u32)>,
    buffer: Vec<u8>,
}

impl Router {
    pub(super) fn new(secret: &Secret) -> Self {
        let public = secret.public().0.into();
        Self {
            secret: secret.0.into(),
            public,
            limiter: Arc::new(RateLimiter::new(&public, MAX_HANDSHAKE_RATE)),
            peers: BTreeMap::new(),
            indexes: BTreeMap::new(),
            ranges: BTreeMap::new(),
            buffer: vec![0; MAX_PACKET_BYTES + OVERHEAD_BYTES],
        }
    }

    pub(super) fn key(&self) -> PublicKey {
        PublicKey(self.public.to_bytes())
    }

    pub(super) fn device(&self, port: u16) -> Device {
        Device { key: self.key(), port, peers: self.peers.values().map(|(peer, _)| peer.clone()).collect() }
    }

    /// Replaces the peers. Those that stay keep their sessions.
    pub(super) fn set_peers(&mut self, peers: Vec<Peer>, output: &impl Output) {
        let mut before = std::mem::take(&mut self.peers);
        let mut unused = Vec::from_iter((0..).filter(|index| !before.contains_key(index)).take(peers.len()));
        self.ranges.clear();
        for mut peer in peers {
            let index = self.indexes.get(&peer.key).copied().or_else(|| unused.pop()).unwrap_or_default();
            let kept = before.remove(&index).filter(|(old, _)| old.keepalive == peer.keepalive);
            peer.endpoint = peer.endpoint.or(kept.as_ref().and_then(|(old, _)| old.endpoint));
            let has_moved = kept.as_ref().is_none_or(|(old, _)| old.endpoint != peer.endpoint);
            let mut tunnel = kept.map_or_else(|| self.new_tunnel(&peer, index), |(_, tunnel)| tunnel);
            if has_moved && peer.endpoint.is_some() {
                // The peer may still use a session of the previous process, and would notice only after 15 seconds.
                transmit(&peer, tunnel.format_handshake_initiation(&mut self.buffer, true), output);
            }
            self.ranges.extend(peer.allowed.iter().map(|(network, length)| (*network, (*length, index))));
            self.peers.insert(index, (peer, tunnel));
        }
        self.indexes = self.peers.iter().map(|(index, (peer, _))| (peer.key, *index)).collect();
    }

    fn new_tunnel(&self, peer: &Peer, index: u32) -> Box<Tunn> {
        let limiter = Some(Arc::clone(&self.limiter));
        Box::new(Tunn::new(self.secret.clone(), peer.key.0.into(), None, Some(peer.keepalive), index, limiter))
    }

    /// Handles an IP packet of the host.
    pub(super) fn encrypt(&mut self, packet: &[u8], output: &impl Output) {
        if let Some(destination) = Tunn::dst_address(packet)
            && let Some((peer, tunnel)) = owner(&self.ranges, destination).and_then(|index| self.peers.get_mut(&index))
            && peer.endpoint.is_some()
        {
            transmit(peer, tunnel.encapsulate(packet, &mut self.buffer), output);
        }
    }

    /// Handles a datagram from anywhere.
    pub(super) fn decrypt(&mut self, from: SocketAddr, datagram: &[u8], output: &impl Output) {
        let source = Some(from.ip());
        let index = match self.limiter.verify_packet(source, datagram, &mut self.buffer) {
            Ok(Packet::HandshakeInit(packet)) => {
                let sender = parse_handshake_anon(&self.secret, &self.public, &packet).ok();
                sender.and_then(|sender| self.indexes.get(&PublicKey(sender.peer_static_public)).copied())
            }
            Ok(Packet::HandshakeResponse(packet)) => Some(packet.receiver_idx >> SESSION_BITS),
            Ok(Packet::PacketCookieReply(packet)) => Some(packet.receiver_idx >> SESSION_BITS),
            Ok(Packet::PacketData(packet)) => Some(packet.receiver_idx >> SESSION_BITS),
            Err(TunnResult::WriteToNetwork(cookie)) => return output.send(from, cookie),
            Err(_) => None,
        };
        let Some((peer, tunnel)) = index.and_then(|index| self.peers.get_mut(&index)) else { return };
        match tunnel.decapsulate(source, datagram, &mut self.buffer) {
            // The first three do not prove that the peer is the sender.
            TunnResult::Err(_) => return,
            TunnResult::Done if is_cookie(datagram) => return,
            TunnResult::WriteToNetwork(response) if is_cookie(response) => return output.send(from, response),
            TunnResult::WriteToNetwork(response) => output.send(from, response),
            TunnResult::WriteToTunnelV4(packet, source) if owner(&self.ranges, source.into()) == index => {
                output.deliver(packet);
            }
            TunnResult::WriteToTunnelV6(packet, source) if owner(&self.ranges, source.into()) == index => {
                output.deliver(packet);
            }
            TunnResult::Done | TunnResult::WriteToTunnelV4(..) | TunnResult::WriteToTunnelV6(..) => {}
        }
        peer.endpoint = Some(from);
        // The packets that have waited for a session. A responder has none until the initiator has used it.
        if !matches!(Tunn::parse_incoming_packet(datagram), Ok(Packet::HandshakeInit(_))) {
            while let TunnResult::WriteToNetwork(queued) = tunnel.decapsulate(None, &[], &mut self.buffer) {
                output.send(from, queued);
            }
        }
    }

    /// Repeats handshakes, renews sessions and sends keepalives.
    pub(super) fn tick(&mut self, output: &impl Output) {
        self.limiter.reset_count();
        for (peer, tunnel) in self.peers.values_mut() {
            transmit(peer, tunnel.update_timers(&mut self.buffer), output);
            // boringtun gives up after 90 seconds, but only this side can open the way through its NAT.
            if peer.keepalive > 0 && tunnel.is_expired() {
                transmit(peer, tunnel.format_handshake_initiation(&mut self.buffer, false), output);
            }
        }
    }
}

fn transmit(peer: &Peer, result: TunnResult<'_>, output: &impl Output) {
    if let (TunnResult::WriteToNetwork(datagram), Some(endpoint)) = (result, peer.endpoint) {
        output.send(endpoint, datagram);
    }
}

fn owner(ranges: &BTreeMap<IpAddr, (u8, u32)>, address: IpAddr) -> Option<u32> {
    let (network, (length, index)) = ranges.range(..=address).next_back()?;
    in_range((*network, *length), address).then_some(*index)
}

fn is_cookie(datagram: &[u8]) -> bool {
    matches!(Tunn::parse_incoming_packet(datagram), Ok(Packet::PacketCookieReply(_)))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[derive(Default)]
    struct Wire {
        sent: RefCell<Vec<(SocketAddr, Vec<u8>)>>,
        delivered: RefCell<Vec<Vec<u8>>>,
    }

    impl Output for Wire {
        fn send(&self, to: SocketAddr, datagram: &[u8]) {
            self.sent.borrow_mut().push((to, datagram.to_vec()));
        }

        fn deliver(&self, packet: &[u8]) {
            self.delivered.borrow_mut().push(packet.to_vec());
        }
    }

    fn endpoint(node: u8) -> SocketAddr {
        ([192, 0, 2, node], 4789).into()
    }

    fn packet(from: u8, to: u8) -> Vec<u8> {
        vec![0x45, 0, 0, 20, 0, 0, 0, 0, 64, 17, 0, 0, 10, 42, from, 5, 10, 42, to, 5]
    }

    fn pair(wire: &Wire) -> [Router; 2] {
        [0, 1].map(|node| {
            let other = 1 - node;
            let allowed = [([10, 42, other, 0].into(), 24)].into();
            let peer =
                Peer { key: Secret([other; 32]).public(), endpoint: Some(endpoint(other)), allowed, keepalive: 0 };
            let mut router = Router::new(&Secret([node; 32]));
            router.set_peers(vec![peer], wire);
            router
        })
    }

    /// Carries datagrams until there are none, and returns those for the first node.
    fn settle(routers: &mut [Router; 2], wire: &Wire) -> Vec<Vec<u8>> {
        let mut captured = Vec::new();
        while !wire.sent.borrow().is_empty() {
            for (to, datagram) in wire.sent.take() {
                let node = u8::from(to == endpoint(1));
                routers[usize::from(node)].decrypt(endpoint(1 - node), &datagram, wire);
                captured.extend((node == 0).then_some(datagram));
            }
        }
        captured
    }

    #[test]
    fn a_peer_sends_only_from_its_own_ranges_and_only_until_it_is_removed() {
        let wire = Wire::default();
        let mut routers = pair(&wire);
        routers[1].encrypt(&packet(1, 0), &wire);
        routers[1].encrypt(&packet(2, 0), &wire);
        settle(&mut routers, &wire);
        assert_eq!(wire.delivered.take(), [packet(1, 0)]);
        routers[0].set_peers(Vec::new(), &wire);
        routers[1].encrypt(&packet(1, 0), &wire);
        assert_eq!(settle(&mut routers, &wire).len(), 1);
        assert!(wire.delivered.take().is_empty());
    }

    #[test]
    fn replayed_and_damaged_datagrams_change_nothing() {
        let wire = Wire::default();
        let mut routers = pair(&wire);
        routers[1].encrypt(&packet(1, 0), &wire);
        let captured = settle(&mut routers, &wire);
        for datagram in &captured {
            for position in 0..datagram.len() {
                let mut damaged = datagram.clone();
                damaged[position] ^= 1;
                for variant in [datagram, &damaged, &datagram[..position]] {
                    routers[0].decrypt(endpoint(9), variant, &wire);
                }
            }
        }
        assert_eq!(wire.delivered.take(), [packet(1, 0)]);
        assert_eq!(routers[0].device(0).peers[0].endpoint, Some(endpoint(1)));
    }
}
