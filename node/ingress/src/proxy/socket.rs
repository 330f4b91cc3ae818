//! A client's byte stream, below HTTP.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use super::connection::{BUFFER_BYTES, Connection};

/// Time for which input is discarded before closing. Unread input would reset the connection, and the client could
/// lose the response that tells it to stop sending.
const LINGER: Duration = Duration::from_secs(2);

pub(super) trait Stream: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> Stream for T {}

/// The bytes that arrived since the last HTTP/1 response.
///
/// hyper removes the `Content-Length` of a chunked request, so only these show that it had both. A pipelined request
/// is not among them. That is still safe: hyper reads it as chunked, and then closes the connection.
#[derive(Default)]
pub(super) struct RawHead(Mutex<Recording>);

#[derive(Default)]
struct Recording {
    bytes: Vec<u8>,
    is_paused: bool,
}

impl RawHead {
    pub(super) fn pause(&self) {
        self.0.lock().is_paused = true;
    }

    pub(super) fn restart(&self) {
        let mut recording = self.0.lock();
        recording.bytes.clear();
        recording.bytes.shrink_to(2048);
        recording.is_paused = false;
    }

    pub(super) fn has_content_length(&self) -> bool {
        let recording = self.0.lock();
        let lines = recording.bytes.trim_ascii_start().split(|byte| *byte == b'\n');
        let mut names = lines.take_while(|line| line.len() > 1).filter_map(|line| line.first_chunk::<15>());
        names.any(|name| name.eq_ignore_ascii_case(b"content-length:"))
    }
}

pub(super) struct Socket {
    stream: Pin<Box<dyn Stream>>,
    connection: Arc<Connection>,
    linger: Option<Pin<Box<Sleep>>>,
}

impl Socket {
    pub(super) fn new(stream: Pin<Box<dyn Stream>>, connection: Arc<Connection>) -> Self {
        Self { stream, connection, linger: None }
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let start = buffer.filled().len();
        ready!(self.stream.as_mut().poll_read(cx, buffer))?;
        let mut recording = self.connection.raw_head.0.lock();
        if !recording.is_paused && recording.bytes.len() < BUFFER_BYTES as usize {
            recording.bytes.extend_from_slice(&buffer.filled()[start..]);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, linger, .. } = self.get_mut();
        if linger.is_none() {
            ready!(stream.as_mut().poll_shutdown(cx))?;
        }
        let (linger, mut discarded) = (linger.get_or_insert_with(|| Box::pin(tokio::time::sleep(LINGER))), [0; 4096]);
        while linger.as_mut().poll(cx).is_pending() {
            let mut buffer = ReadBuf::new(&mut discarded);
            if ready!(stream.as_mut().poll_read(cx, &mut buffer)).is_err() || buffer.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}
