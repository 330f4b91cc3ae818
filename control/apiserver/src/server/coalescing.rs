//! Joins the frames of an HTTP/2 connection into fewer writes.
//!
//! The library flushes after each data frame, which clients limit to 16 KiB. That is a system call per frame, and two
//! TLS records, because the frame's header does not fit into the first.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// With the overhead of TLS, this fits into one segment of 64 KiB.
const BUFFER_SIZE: usize = 63 << 10;
/// After a write of this size, more is likely to follow.
const LARGE_WRITE: usize = 16 << 10;

/// A stream that writes when its buffer is full, and when the connection has nothing more to send. The connection must
/// run in [`Self::drive`]. An idle stream has no buffer.
pub(super) struct Coalescing<S>(Arc<Mutex<Inner<S>>>);

struct Inner<S> {
    stream: S,
    is_enabled: bool,
    buffer: Vec<u8>,
    /// The part of the buffer that the stream has taken.
    written: usize,
    /// Whether anything was written since the last complete flush.
    is_dirty: bool,
}

impl<S> Clone for Coalescing<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S: AsyncWrite + Unpin> Coalescing<S> {
    /// Unless it is enabled, the stream passes everything through.
    pub(super) fn new(stream: S, is_enabled: bool) -> Self {
        Self(Arc::new(Mutex::new(Inner { stream, is_enabled, buffer: Vec::new(), written: 0, is_dirty: false })))
    }

    /// Runs the connection until it ends or a write fails.
    pub(super) async fn drive(&self, mut connection: Pin<&mut impl Future>) {
        poll_fn(|cx| {
            let has_failed = |cx: &mut Context<'_>| matches!(self.0.lock().poll_flush(cx), Poll::Ready(Err(_)));
            // The first flush cannot starve when the connection uses up the task's budget.
            if has_failed(cx) {
                return Poll::Ready(());
            }
            let has_ended = connection.as_mut().poll(cx).is_ready();
            if has_failed(cx) || has_ended { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

impl<S: AsyncWrite + Unpin> Inner<S> {
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.buffer.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.buffer[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
        }
        self.buffer.clear();
        self.written = 0;
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_dirty {
            ready!(self.poll_drain(cx))?;
            self.buffer = Vec::new();
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.is_dirty = false;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Coalescing<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Coalescing<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let inner = &mut *self.0.lock();
        if !inner.is_enabled {
            return Pin::new(&mut inner.stream).poll_write_vectored(cx, slices);
        }
        if inner.buffer.len() == BUFFER_SIZE {
            ready!(inner.poll_drain(cx))?;
        }
        let (start, length) = (inner.buffer.len(), slices.iter().map(|slice| slice.len()).sum::<usize>());
        if start + length >= LARGE_WRITE {
            inner.buffer.reserve_exact(BUFFER_SIZE - start);
        } else {
            inner.buffer.reserve(length);
        }
        for slice in slices {
            inner.buffer.extend_from_slice(&slice[..slice.len().min(BUFFER_SIZE - inner.buffer.len())]);
        }
        inner.is_dirty = true;
        Poll::Ready(Ok(inner.buffer.len() - start))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.0.lock();
        if inner.is_enabled { Poll::Ready(Ok(())) } else { Pin::new(&mut inner.stream).poll_flush(cx) }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut inner = self.0.lock();
        ready!(inner.poll_flush(cx))?;
        Pin::new(&mut inner.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::pin::pin;

    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    /// Records the length of each write.
    struct Lengths(Vec<usize>);

    impl AsyncWrite for Lengths {
        fn poll_write(mut self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
            self.0.push(bytes.len());
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    async fn send(mut stream: impl AsyncWrite + Unpin, bytes: &[u8]) {
        for frame in bytes.chunks(16_000) {
            stream.write_all(frame).await.expect("writes");
            stream.flush().await.expect("flushes");
        }
    }

    #[test]
    fn frames_are_joined_and_sent_before_the_connection_waits() {
        for (is_enabled, expected) in [(true, vec![BUFFER_SIZE, 80_000 - BUFFER_SIZE]), (false, vec![16_000; 5])] {
            let (stream, bytes) = (Coalescing::new(Lengths(Vec::new()), is_enabled), vec![0; 80_000]);
            let connection = pin!(send(stream.clone(), &bytes).then(|()| pending::<()>()));
            assert_eq!(stream.drive(connection).now_or_never(), None);
            let inner = stream.0.lock();
            assert_eq!((&inner.stream.0, inner.buffer.capacity()), (&expected, 0));
        }
    }

    #[tokio::test]
    async fn a_slow_reader_gets_every_byte_whether_the_connection_waits_or_ends() {
        for ends in [false, true] {
            let bytes: Vec<u8> = (0..=250).cycle().take(300_000).collect();
            let (near, mut far) = duplex(1000);
            let (stream, sent) = (Coalescing::new(near, true), bytes.clone());
            tokio::spawn(async move {
                let connection = async {
                    send(stream.clone(), &sent).await;
                    if ends { stream.clone().shutdown().await } else { pending().await }
                };
                stream.drive(pin!(connection)).await;
            });
            let mut received = vec![0; bytes.len()];
            far.read_exact(&mut received).await.expect("reads");
            assert!(received == bytes);
        }
    }

    #[tokio::test]
    async fn a_failed_write_ends_the_connection() {
        let stream = Coalescing::new(duplex(1000).0, true);
        let connection = pin!(send(stream.clone(), b"frame").then(|()| pending::<()>()));
        assert_eq!(stream.drive(connection).now_or_never(), Some(()));
    }
}
