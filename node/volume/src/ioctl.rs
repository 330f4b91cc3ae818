//! The ioctl calls of loop devices and Btrfs, whose structures are handled as bytes.

#![expect(unsafe_code, reason = "these calls have no safe wrapper")]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// A request whose argument is a structure of at most [`Buffer::BYTES`], without pointers.
#[derive(Clone, Copy)]
#[repr(u32)]
pub(crate) enum Request {
    LoopGetStatus = 0x4C05,
    LoopSetCapacity = 0x4C07,
    LoopConfigure = 0x4C0A,
    BtrfsSync = 0x9408,
    BtrfsResize = 0x5000_9403,
    BtrfsCreateSubvolume = 0x5000_940E,
    BtrfsDeleteSubvolume = 0x5000_940F,
    BtrfsCreateSnapshot = 0x5000_9417,
    BtrfsDeviceInfo = 0xD000_941E,
    BtrfsSubvolumeInfo = 0x81F8_943C,
    BtrfsChildSubvolumes = 0xD000_943D,
}

/// A request to `/dev/loop-control`, whose argument is the number of a device.
#[derive(Clone, Copy)]
#[repr(u32)]
pub(crate) enum Control {
    Add = 0x4C80,
    Remove = 0x4C81,
}

/// The argument of a [`Request`]. Offsets are those of the kernel's headers, which are the same on all architectures.
#[repr(C, align(8))]
pub(crate) struct Buffer([u8; Self::BYTES]);

impl Buffer {
    const BYTES: usize = 4096;

    pub(crate) fn new() -> Self {
        Self([0; Self::BYTES])
    }

    /// Sets a field. Text that is too long is cut, and the kernel then refuses it.
    pub(crate) fn with(mut self, offset: usize, bytes: &[u8]) -> Self {
        self.0[offset..].iter_mut().zip(bytes).for_each(|(target, byte)| *target = *byte);
        self
    }

    pub(crate) fn u64(&self, offset: usize) -> u64 {
        u64::from_ne_bytes(std::array::from_fn(|index| self.0[offset + index]))
    }

    pub(crate) fn u32(&self, offset: usize) -> u32 {
        u32::from_ne_bytes(std::array::from_fn(|index| self.0[offset + index]))
    }

    /// Returns the bytes from an offset to the next zero.
    pub(crate) fn text(&self, offset: usize) -> &[u8] {
        self.0[offset..].split(|byte| *byte == 0).next().unwrap_or_default()
    }

    pub(crate) fn call(mut self, file: &File, request: Request) -> io::Result<Self> {
        // SAFETY: each request accesses only its structure, which fits in the buffer and has no pointers.
        check(unsafe { libc::ioctl(file.as_raw_fd(), request as u32 as _, self.0.as_mut_ptr()) }).map(|()| self)
    }
}

pub(crate) fn control(file: &File, request: Control, number: u32) -> io::Result<()> {
    // SAFETY: these requests access no memory.
    check(unsafe { libc::ioctl(file.as_raw_fd(), request as u32 as _, libc::c_ulong::from(number)) })
}

fn check(result: libc::c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
