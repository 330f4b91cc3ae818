//! Connects the standard streams of a process to clients.
//!
//! Without a terminal, output is multiplexed: each frame is the stream's number, three zeros, a 32-bit big-endian
//! length, and the data.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use bytes::Bytes;
use corten_streams::{AsyncFile, peer_closed, peer_has_read};
use futures::future::join_all;
use http::{HeaderValue, header};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::error::{Error, Result};
use crate::http::connection::{self, Connection};
use crate::http::response::{self, Sender};
use crate::http::{Request, Response, Version};

pub(super) const STDOUT: u8 = 1;
pub(super) const STDERR: u8 = 2;
const CHUNK_BYTES: usize = 64 << 10;
/// Ctrl-P, Ctrl-Q.
const DEFAULT_DETACH_KEYS: [u8; 2] = [16, 17];

/// The streams that a client asks for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Selection {
    pub(super) stdin: bool,
    pub(super) stdout: bool,
    pub(super) stderr: bool,
    /// Whether the process has a terminal, whose output is not multiplexed.
    pub(super) tty: bool,
}

/// A connected client. Its connection is closed on drop, after the queued output.
pub(super) struct Client {
    pub(super) selection: Selection,
    pub(super) output: Sender,
    pub(super) input: Option<mpsc::Receiver<Bytes>>,
}

impl Selection {
    pub(super) fn content_type(self, version: Version) -> &'static str {
        if self.tty || version < Version(1, 42) {
            "application/vnd.docker.raw-stream"
        } else {
            "application/vnd.docker.multiplexed-stream"
        }
    }

    /// Appends output, if its stream is selected.
    pub(super) fn encode(self, out: &mut Vec<u8>, stream: u8, parts: &[&[u8]]) {
        if !(if stream == STDERR { self.stderr } else { self.stdout }) {
            return;
        }
        if !self.tty {
            let length = u32::try_from(parts.iter().map(|part| part.len()).sum::<usize>()).unwrap_or(0);
            out.extend([stream, 0, 0, 0].into_iter().chain(length.to_be_bytes()));
        }
        parts.iter().for_each(|part| out.extend_from_slice(part));
    }
}

/// Parses a key sequence such as `ctrl-p,q`.
pub(super) fn detach_keys(text: &str) -> Result<Vec<u8>> {
    let key = |name: &str| match name.as_bytes() {
        [key] => Some(*key),
        b"DEL" => Some(127),
        [b'c', b't', b'r', b'l', b'-', key @ (b'a'..=b'z' | b'@' | b'['..=b'_')] => Some(key & 0x1f),
        _ => None,
    };
    let keys = if text.is_empty() { Some(DEFAULT_DETACH_KEYS.to_vec()) } else { text.split(',').map(key).collect() };
    keys.ok_or_else(|| Error::bad_request(format!("Invalid detach keys ({text}) provided")))
}

/// Returns the response to an attach or exec request, and the client. Only a hijacked connection has input.
pub(super) fn connect(request: &mut Request, selection: Selection, detach_keys: Vec<u8>) -> (Response, Client) {
    let content_type = selection.content_type(request.version);
    if request.header("upgrade").is_none() {
        let (response, output) = response::stream(content_type);
        return (response, Client { selection, output, input: None });
    }
    let ((output, chunks), (keys, input)) = (response::channel(), mpsc::channel(4));
    let detacher = Detacher::new(selection, detach_keys);
    tokio::spawn(serve_connection(hyper::upgrade::on(&mut request.inner), chunks, keys, detacher));
    let mut response = response::upgrade("tcp");
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    (response, Client { selection, output, input: selection.stdin.then_some(input) })
}

async fn serve_connection(
    upgrade: OnUpgrade,
    mut output: mpsc::Receiver<io::Result<Bytes>>,
    input: mpsc::Sender<Bytes>,
    mut detacher: Detacher,
) -> Option<()> {
    let parts = upgrade.await.ok()?.downcast::<TokioIo<Connection>>().ok()?;
    let (mut socket, unread) = connection::into_parts(parts.io.into_inner())?;
    let early = [parts.read_buf, unread].concat();
    let closed = peer_closed(socket.as_fd().try_clone_to_owned().ok()?);
    // Python's client loses output that arrives together with the response headers.
    peer_has_read(socket.as_fd()).await;
    let (reader, mut writer) = socket.split();
    let read = async move {
        let (mut reader, mut buffer) = (AsyncReadExt::chain(&early[..], reader), Vec::new());
        loop {
            buffer.reserve(CHUNK_BYTES);
            if !matches!(reader.read_buf(&mut buffer).await, Ok(1..)) {
                break;
            }
            let (bytes, is_detached) = detacher.filter(std::mem::take(&mut buffer));
            // Input that the process does not take is discarded.
            let _ = input.send(bytes.into()).await;
            if is_detached {
                return;
            }
        }
        drop(input);
        let _ = closed.await;
    };
    let write = async move {
        while let Some(Ok(chunk)) = output.recv().await {
            if writer.write_all(&chunk).await.is_err() {
                // The input that the client sent before it left is still delivered.
                drop(output);
                return std::future::pending().await;
            }
        }
    };
    tokio::select! {
        () = read => {}
        () = write => {}
    }
    Some(())
}

/// Finds the detach keys in a terminal's input.
pub(super) struct Detacher {
    keys: Vec<u8>,
    /// The number of keys that have been typed and held back.
    matched: usize,
}

impl Detacher {
    /// Only a terminal has detach keys.
    pub(super) fn new(selection: Selection, keys: Vec<u8>) -> Self {
        Self { keys: if selection.tty { keys } else { Vec::new() }, matched: 0 }
    }

    /// Returns the input for the process, and whether the client has detached.
    pub(super) fn filter(&mut self, bytes: Vec<u8>) -> (Vec<u8>, bool) {
        if self.keys.is_empty() {
            return (bytes, false);
        }
        let mut passed = Vec::new();
        for byte in bytes {
            if byte != self.keys[self.matched] {
                passed.extend(&self.keys[..std::mem::take(&mut self.matched)]);
            }
            if byte == self.keys[self.matched] {
                self.matched += 1;
            } else {
                passed.push(byte);
            }
            if self.matched == self.keys.len() {
                return (passed, true);
            }
        }
        (passed, false)
    }
}

/// Copies each client's input to `stdin`. Returns when one of them ends, or never if no client has input.
pub(super) fn copy_input(stdin: Option<OwnedFd>, clients: &mut [Client]) -> impl Future<Output = ()> + use<> {
    let inputs: Vec<_> = clients.iter_mut().filter_map(|client| client.input.take()).collect();
    let stdin = stdin.filter(|_| !inputs.is_empty()).and_then(|stdin| AsyncFile::new(stdin).ok());
    async move {
        let Some(mut stdin) = stdin else { return std::future::pending().await };
        let mut inputs = inputs;
        loop {
            let next = futures::future::select_all(inputs.iter_mut().map(|input| Box::pin(input.recv()))).await.0;
            let Some(bytes) = next else { return };
            // The process may have closed its stdin.
            let _ = stdin.write_all(&bytes).await;
        }
    }
}

/// Copies stdout and stderr to the clients. Returns at their end; or, once `finish` has fired, when they have no more
/// data. Output for clients that have left is discarded.
pub(super) async fn copy_output(outputs: [Option<OwnedFd>; 2], clients: &[Client], finish: &CancellationToken) {
    let copy = async |(file, stream): (Option<OwnedFd>, u8)| {
        let Some(Ok(mut file)) = file.map(AsyncFile::new) else { return };
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let count = tokio::select! {
                biased;
                read = file.read(&mut buffer) => read.unwrap_or(0),
                () = finish.cancelled() => 0,
            };
            if count == 0 {
                return;
            }
            for client in clients {
                let mut frame = Vec::new();
                client.selection.encode(&mut frame, stream, &[&buffer[..count]]);
                if !frame.is_empty() {
                    client.output.send(frame).await;
                }
            }
        }
    };
    join_all(outputs.into_iter().zip([STDOUT, STDERR]).map(copy)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detach_keys_are_found_across_reads() {
        let mut detacher = Detacher { keys: detach_keys("ctrl-a,x").unwrap(), matched: 0 };
        assert_eq!(detacher.filter(b"a\x01b\x01\x01".to_vec()), (b"a\x01b\x01".to_vec(), false));
        assert_eq!(detacher.filter(b"xy".to_vec()), (Vec::new(), true));
        assert!(detach_keys("ctrl-A").is_err() && detach_keys("ab").is_err());
    }
}
