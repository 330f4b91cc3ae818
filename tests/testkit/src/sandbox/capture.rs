//! A packet capture on all links of a machine.

use std::os::fd::OwnedFd;

use anyhow::{Result, ensure};
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, eth, recv, socket_with, sockopt};

use super::Sandbox;

const BUFFER_BYTES: usize = 256 << 20;
/// An upper bound of what the kernel charges for a packet besides its content.
const PACKET_OVERHEAD_BYTES: usize = 2048;

/// The packets wait in the kernel until they are searched.
pub struct Capture(OwnedFd);

impl Capture {
    /// Starts capturing.
    pub fn start(machine: &Sandbox) -> Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket =
            machine.enter(|| Ok(socket_with(AddressFamily::PACKET, SocketType::RAW, flags, Some(eth::ALL))?))?;
        sockopt::set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES)?;
        Ok(Self(socket))
    }

    /// Returns how many packets since the last call contain this text. Fails if some may have been missed.
    pub fn count(&self, text: &str) -> Result<usize> {
        let mut packet = vec![0; 1 << 17];
        let mut matching = 0;
        let mut bytes = 0;
        while let Ok((length, _)) = recv(&self.0, &mut packet[..], RecvFlags::empty()) {
            matching += usize::from(packet[..length].windows(text.len()).any(|window| window == text.as_bytes()));
            bytes += length + PACKET_OVERHEAD_BYTES;
            ensure!(bytes < BUFFER_BYTES, "the capture has overflowed");
        }
        Ok(matching)
    }
}
