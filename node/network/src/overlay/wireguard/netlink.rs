//! Reads and writes the configuration of the kernel's WireGuard. Numbers are those of linux/wireguard.h. Blocks.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;

use super::device::{Device, Peer};
use super::keys::Secret;
use super::{LINK, PublicKey};
use crate::IpFamily;
use crate::family::{from_octets, octets};
use crate::netlink::{Attributes, Socket, attribute, attributes, u16_at};
use crate::routing::ACK;

// Generic netlink headers: the command and the version.
const GET_DEVICE: [u8; 4] = [0, 1, 0, 0];
const SET_DEVICE: [u8; 4] = [1, 1, 0, 0];

const DEVICE_NAME: u16 = 2;
const DEVICE_PRIVATE_KEY: u16 = 3;
const DEVICE_PUBLIC_KEY: u16 = 4;
const DEVICE_PORT: u16 = 6;
const DEVICE_PEERS: u16 = 8;
const PEER_KEY: u16 = 1;
const PEER_FLAGS: u16 = 3;
const PEER_ENDPOINT: u16 = 4;
const PEER_KEEPALIVE: u16 = 5;
const PEER_ALLOWED: u16 = 9;
const RANGE_FAMILY: u16 = 1;
const RANGE_ADDRESS: u16 = 2;
const RANGE_LENGTH: u16 = 3;
const REMOVE_PEER: u32 = 1;
const REPLACE_ALLOWED: u32 = 2;
/// An attribute's length has 16 bits.
const MAX_RANGES_PER_MESSAGE: usize = 1000;

pub(super) fn read() -> io::Result<Device> {
    let (socket, family) = open()?;
    let mut device = Device::default();
    let mut peers = BTreeMap::new();
    // A large device, and even a peer, continues in the next message.
    socket.dump(
        family,
        &GET_DEVICE,
        |a| a.text(DEVICE_NAME, LINK),
        |message| {
            let body = message.body.get(4..).unwrap_or_default();
            device.key = key(body, DEVICE_PUBLIC_KEY).unwrap_or(device.key);
            device.port = attribute(body, DEVICE_PORT).map_or(device.port, |port| u16_at(port, 0));
            for (_, fields) in attributes(attribute(body, DEVICE_PEERS).unwrap_or_default()) {
                let key = key(fields, PEER_KEY).unwrap_or_default();
                read_peer(fields, peers.entry(key).or_insert(Peer { key, ..Peer::default() }));
            }
        },
    )?;
    Ok(Device { peers: peers.into_values().collect(), ..device })
}

fn read_peer(fields: &[u8], peer: &mut Peer) {
    peer.endpoint = attribute(fields, PEER_ENDPOINT).and_then(read_endpoint).or(peer.endpoint);
    peer.keepalive = attribute(fields, PEER_KEEPALIVE).map_or(peer.keepalive, |seconds| u16_at(seconds, 0));
    let range = |(_, it)| Some((from_octets(attribute(it, RANGE_ADDRESS)?)?, *attribute(it, RANGE_LENGTH)?.first()?));
    peer.allowed.extend(attributes(attribute(fields, PEER_ALLOWED).unwrap_or_default()).filter_map(range));
}

/// Decodes a `sockaddr_in` or a `sockaddr_in6`.
fn read_endpoint(bytes: &[u8]) -> Option<SocketAddr> {
    let family = IpFamily::from_number(u16_at(bytes, 0) as u8)?;
    Some(SocketAddr::new(from_octets(bytes.get(family.select(4..8, 8..24))?)?, u16::from_be(u16_at(bytes, 2))))
}

fn endpoint_bytes(endpoint: SocketAddr) -> Vec<u8> {
    let family = IpFamily::of(endpoint.ip());
    let (before, after) = family.select((0, 8), (4, 4));
    let header = [(family as u16).to_ne_bytes(), endpoint.port().to_be_bytes()].concat();
    [header, vec![0; before], octets(endpoint.ip()), vec![0; after]].concat()
}

fn key(fields: &[u8], kind: u16) -> Option<PublicKey> {
    attribute(fields, kind)?.try_into().ok().map(PublicKey)
}

/// Writes the differences, so that the sessions with the other peers continue.
pub(super) fn write(secret: &Secret, present: &Device, desired: &Device) -> io::Result<()> {
    let (socket, family) = open()?;
    let set = |fill: &dyn Fn(&mut Attributes<'_>)| {
        socket.apply(&[], |batch| {
            batch.push(family, ACK, &SET_DEVICE, |a| {
                a.text(DEVICE_NAME, LINK);
                fill(a);
            });
        })
    };
    let set_peer = |key: PublicKey, flags: u32, fill: &dyn Fn(&mut Attributes<'_>)| {
        let peer = |a: &mut Attributes<'_>| {
            a.put(PEER_KEY, &key.0);
            a.number(PEER_FLAGS, flags);
            fill(a);
        };
        set(&|a| a.nest(DEVICE_PEERS, |a| a.nest(0, peer)))
    };
    let wanted = desired.by_key();
    for peer in present.peers.iter().filter(|peer| !wanted.contains_key(&peer.key)) {
        set_peer(peer.key, REMOVE_PEER, &|_| {})?;
    }
    if (present.key, present.port) != (desired.key, desired.port) {
        set(&|a| {
            a.put(DEVICE_PRIVATE_KEY, &secret.0);
            a.put(DEVICE_PORT, &desired.port.to_ne_bytes());
        })?;
    }
    let existing = present.by_key();
    for peer in desired.peers.iter().filter(|peer| existing.get(&peer.key) != Some(peer)) {
        let mut replace = existing.get(&peer.key).is_some_and(|old| !old.allowed.is_subset(&peer.allowed));
        for ranges in Vec::from_iter(peer.allowed.iter().copied()).chunks(MAX_RANGES_PER_MESSAGE) {
            let flags = if std::mem::take(&mut replace) { REPLACE_ALLOWED } else { 0 };
            set_peer(peer.key, flags, &|a| write_peer(a, peer, ranges))?;
        }
    }
    Ok(())
}

fn write_peer(a: &mut Attributes<'_>, peer: &Peer, ranges: &[crate::Range]) {
    if let Some(endpoint) = peer.endpoint {
        a.put(PEER_ENDPOINT, &endpoint_bytes(endpoint));
    }
    a.put(PEER_KEEPALIVE, &peer.keepalive.to_ne_bytes());
    a.nest(PEER_ALLOWED, |a| {
        for (network, length) in ranges {
            a.nest(0, |a| {
                a.put(RANGE_FAMILY, &(IpFamily::of(*network) as u16).to_ne_bytes());
                a.put(RANGE_ADDRESS, &octets(*network));
                a.put(RANGE_LENGTH, &[*length]);
            });
        }
    });
}

/// Returns a socket, and the message type that the kernel has assigned to WireGuard.
fn open() -> io::Result<(Socket, u16)> {
    let socket = Socket::generic()?;
    let response = socket.get(libc::GENL_ID_CTRL as u16, &[libc::CTRL_CMD_GETFAMILY as u8, 1, 0, 0], |a| {
        a.text(libc::CTRL_ATTR_FAMILY_NAME as u16, "wireguard");
    })?;
    let family = attribute(response.body.get(4..).unwrap_or_default(), libc::CTRL_ATTR_FAMILY_ID as u16);
    Ok((socket, u16_at(family.ok_or(io::ErrorKind::InvalidData)?, 0)))
}
