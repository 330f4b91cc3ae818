//! Passes file descriptors over a Unix socket.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;

/// The kernel's limit for one message.
const MAX_DESCRIPTORS: usize = 253;

/// Sends `bytes`, which must not be empty, with the descriptors attached.
pub async fn send(stream: &mut UnixStream, bytes: &[u8], fds: &[BorrowedFd<'_>]) -> io::Result<()> {
    let written = stream.async_io(Interest::WRITABLE, || send_once(&*stream, bytes, fds)).await?;
    stream.write_all(&bytes[written..]).await
}

/// Fills `bytes`, and returns the descriptors that were attached to their start.
pub async fn receive(stream: &mut UnixStream, bytes: &mut [u8]) -> io::Result<Vec<OwnedFd>> {
    let (count, fds) = stream.async_io(Interest::READABLE, || receive_once(&*stream, bytes)).await?;
    stream.read_exact(&mut bytes[count..]).await?;
    Ok(fds)
}

/// Like [`send`], with one system call. Returns the number of bytes that were sent.
pub fn send_once(socket: impl AsFd, bytes: &[u8], fds: &[BorrowedFd<'_>]) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if fds.len() > MAX_DESCRIPTORS || !control.push(SendAncillaryMessage::ScmRights(fds)) {
        return Err(io::Error::other("too many sockets"));
    }
    Ok(sendmsg(socket, &[IoSlice::new(bytes)], &mut control, SendFlags::NOSIGNAL)?)
}

/// Like [`receive`], with one system call. Also returns the number of bytes that were received.
pub fn receive_once(socket: impl AsFd, bytes: &mut [u8]) -> io::Result<(usize, Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = recvmsg(socket, &mut [IoSliceMut::new(bytes)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let mut fds = Vec::new();
    if let Some(RecvAncillaryMessage::ScmRights(attached)) = control.drain().next() {
        fds.extend(attached);
    }
    Ok((received.bytes, fds))
}
