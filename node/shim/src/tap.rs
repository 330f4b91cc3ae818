//! A copy of a container's output stream for an attached client.

use std::fs::File;
use std::io::Write;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// How long a reader may stall before it is dropped, in nanoseconds.
const STALL_TIMEOUT_NANOS: i64 = 10_000_000_000;

/// One stream of one container, for one connection.
///
/// A slow reader applies backpressure to the container, as in other runtimes, so no output is lost. A stalled reader is
/// dropped.
pub(crate) struct Tap {
    container: String,
    stream: usize,
    pub(crate) connection: u64,
    writer: File,
    pending: Vec<u8>,
    /// Time of the last progress.
    stuck_since: i64,
    ended: bool,
    broken: bool,
    /// Whether a stalled reader is dropped.
    pub(crate) times_out: bool,
}

impl Tap {
    /// `writer` must be a non-blocking pipe.
    pub(crate) fn new(container: &str, stream: usize, connection: u64, writer: OwnedFd) -> Self {
        let (container, writer) = (container.to_owned(), File::from(writer));
        let (pending, stuck_since, ended, broken) = (Vec::new(), 0, false, false);
        Self { container, stream, connection, writer, pending, stuck_since, ended, broken, times_out: true }
    }

    pub(crate) fn matches(&self, container: &str, stream: usize) -> bool {
        self.stream == stream && self.container == container
    }

    /// Returns whether output is waiting for the reader.
    pub(crate) fn is_blocked(&self) -> bool {
        !self.pending.is_empty() && !self.broken
    }

    /// Returns whether reading this stream must pause, to avoid buffering without bound.
    pub(crate) fn blocks_stream(&self, container: &str, stream: usize) -> bool {
        self.is_blocked() && self.matches(container, stream)
    }

    pub(crate) fn write(&mut self, bytes: &[u8], now: i64) {
        if self.broken {
            return;
        }
        if self.pending.is_empty() {
            self.stuck_since = now;
        }
        self.pending.extend_from_slice(bytes);
        self.flush(now);
    }

    pub(crate) fn flush(&mut self, now: i64) {
        while !self.pending.is_empty() {
            match self.writer.write(&self.pending) {
                Ok(count) => {
                    self.pending.drain(..count);
                    self.stuck_since = now;
                }
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(_) => {
                    self.broken = true;
                    return;
                }
            }
        }
    }

    /// Records that the container's stream reached EOF.
    pub(crate) fn end(&mut self) {
        self.ended = true;
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.ended
    }

    /// Returns whether the tap can be dropped.
    pub(crate) fn is_done(&self, now: i64) -> bool {
        self.broken
            || (self.ended && self.pending.is_empty())
            || (self.times_out && self.is_blocked() && now - self.stuck_since > STALL_TIMEOUT_NANOS)
    }
}

impl AsFd for Tap {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.writer.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn nothing_is_lost_for_a_slow_reader_and_a_stuck_one_is_dropped() {
        let (reader, writer) = crate::sys::pipe().expect("a pipe");
        crate::sys::set_nonblocking(writer.as_fd()).expect("set");
        let mut tap = Tap::new("c", 0, 1, writer);
        let sent: Vec<u8> = (0..300_000_u32).map(|number| u8::try_from(number % 251).expect("small")).collect();
        tap.write(&sent, 0);
        assert!(tap.blocks_stream("c", 0) && !tap.blocks_stream("c", 1) && !tap.is_done(STALL_TIMEOUT_NANOS));
        assert!(tap.is_done(STALL_TIMEOUT_NANOS + 1), "a stalled reader times out");
        tap.end();
        let mut reader = File::from(reader);
        let (mut received, mut buffer) = (Vec::new(), [0; 4096]);
        while !tap.is_done(1) {
            let count = reader.read(&mut buffer).expect("read");
            received.extend_from_slice(&buffer[..count]);
            tap.flush(1);
        }
        drop(tap);
        reader.read_to_end(&mut received).expect("read");
        assert!(received == sent);
    }
}
