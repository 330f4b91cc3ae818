//! The control socket of the proxy process. The supervisor sends requests, and each gets a text as its response.
//!
//! A message is a 32-bit big-endian length, which can have descriptors attached, and then JSON. That framing,
//! [`Request::Hello`] and [`Request::Retire`] must stay compatible, because a new release uses them to replace the
//! running proxy. The other requests pass only between processes of one build.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};

use corten_routes::Update;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;

/// The kernel's limit for one message.
const MAX_DESCRIPTORS: usize = 253;

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    /// Returns the build, with the listening sockets attached.
    Hello,
    /// Stops accepting connections, and exits when the open ones have ended.
    Retire,
    /// The first request to a new process. The directory of the access log is attached, if there is one.
    Start { build: String, internal_ranges: Vec<ipnet::IpNet> },
    /// Changes the table.
    Update(Box<Update>),
    /// Replaces the listening sockets with the attached ones.
    Listen,
    /// Returns the metrics.
    Metrics,
}

pub(crate) async fn send(stream: &mut UnixStream, message: &impl Serialize, fds: &[BorrowedFd<'_>]) -> io::Result<()> {
    let body = serde_json::to_vec(message)?;
    let length = (body.len() as u32).to_be_bytes();
    let write = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !control.push(SendAncillaryMessage::ScmRights(fds)) {
            return Err(io::Error::other("too many sockets"));
        }
        Ok(sendmsg(&*stream, &[IoSlice::new(&length)], &mut control, SendFlags::NOSIGNAL)?)
    };
    let written = stream.async_io(Interest::WRITABLE, write).await?;
    stream.write_all(&length[written..]).await?;
    stream.write_all(&body).await
}

pub(crate) async fn receive<T: DeserializeOwned>(stream: &mut UnixStream) -> io::Result<(T, Vec<OwnedFd>)> {
    let (mut length, mut fds) = ([0; 4], Vec::new());
    let read = || {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let received = recvmsg(&*stream, &mut [IoSliceMut::new(&mut length)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
        if let Some(RecvAncillaryMessage::ScmRights(attached)) = control.drain().next() {
            fds.extend(attached);
        }
        Ok(received.bytes)
    };
    let count = stream.async_io(Interest::READABLE, read).await?;
    stream.read_exact(&mut length[count..]).await?;
    let length = u32::from_be_bytes(length) as usize;
    if length > Update::MAX_BYTES {
        return Err(io::Error::other(format!("a message has {length} bytes")));
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    Ok((serde_json::from_slice(&body)?, fds))
}
