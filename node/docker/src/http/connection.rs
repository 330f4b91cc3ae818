//! A client's connection, whose first request may have characters in its URL that hyper rejects.
//!
//! Go accepts them, so scripts send `curl -g '...?filters={"status":["running"]}'`. Clients that reuse a connection encode
//! their URLs.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;

/// A longer request line is passed on as it is.
const MAX_LINE_BYTES: usize = 64 << 10;

pub(crate) struct Connection {
    pub(crate) socket: UnixStream,
    /// Bytes that were read from the socket, and not yet from this.
    pub(crate) unread: Bytes,
}

impl Connection {
    /// Reads the first request line, and percent-encodes it.
    pub(crate) async fn new(mut socket: UnixStream) -> io::Result<Self> {
        let mut bytes = Vec::with_capacity(1024);
        while !bytes.contains(&b'\n') && bytes.len() < MAX_LINE_BYTES && socket.read_buf(&mut bytes).await? > 0 {}
        Ok(Self { socket, unread: encode_first_line(&bytes).into() })
    }
}

fn encode_first_line(bytes: &[u8]) -> Vec<u8> {
    let (line, rest) = bytes.split_at(bytes.iter().position(|byte| *byte == b'\n').unwrap_or(0));
    let mut encoded = Vec::with_capacity(bytes.len());
    for &byte in line {
        match byte {
            b'"' | b'<' | b'>' => encoded.extend(percent_encoding::percent_encode_byte(byte).bytes()),
            _ => encoded.push(byte),
        }
    }
    encoded.extend(rest);
    encoded
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            return Pin::new(&mut self.socket).poll_read(cx, buffer);
        }
        let count = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_request_line_is_encoded() {
        let request = b"POST /a?f={\"b\":[\"<c>\"]} HTTP/1.1\r\n\r\n{\"d\":1}";
        assert_eq!(encode_first_line(request), b"POST /a?f={%22b%22:[%22%3Cc%3E%22]} HTTP/1.1\r\n\r\n{\"d\":1}");
    }
}
