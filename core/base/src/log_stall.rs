//! Detection of stalled log output.
//!
//! Log lines are written synchronously, so blocked output (such as a pipe with no reader) blocks one thread after
//! another. A health check must be able to detect that without writing a line itself.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Number of writes in flight, and the time since which they have made no progress.
static PROGRESS: Mutex<WriteProgress> = Mutex::new(WriteProgress { in_flight: 0, since: None });

struct WriteProgress {
    in_flight: usize,
    since: Option<Instant>,
}

impl WriteProgress {
    fn begin(&mut self, now: Instant) {
        self.in_flight += 1;
        self.since.get_or_insert(now);
    }

    fn end(&mut self, now: Instant) {
        self.in_flight = self.in_flight.saturating_sub(1);
        self.since = (self.in_flight > 0).then_some(now);
    }
}

/// A log writer whose progress is tracked for [`log_stuck_for`].
pub struct MonitoredWriter<W>(pub W);

impl<W: Write> Write for MonitoredWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let _guard = WriteGuard::begin();
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        let _guard = WriteGuard::begin();
        self.0.flush()
    }
}

struct WriteGuard;

impl WriteGuard {
    fn begin() -> Self {
        PROGRESS.lock().begin(Instant::now());
        Self
    }
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        PROGRESS.lock().end(Instant::now());
    }
}

/// Returns how long pending log writes have made no progress, or `None` if no write is pending.
#[must_use]
pub fn log_stuck_for() -> Option<Duration> {
    PROGRESS.lock().since.map(|since| since.elapsed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unfinished_writes_count_as_stalled() {
        let (start, second) = (Instant::now(), Duration::from_secs(1));
        let mut progress = WriteProgress { in_flight: 0, since: None };
        progress.begin(start);
        progress.begin(start + second);
        assert_eq!(progress.since, Some(start), "the first waits longest");
        progress.end(start + second * 2);
        assert_eq!(progress.since, Some(start + second * 2), "one got through");
        progress.end(start + second * 3);
        assert_eq!(progress.since, None);
    }

    #[test]
    fn writes_pass_through() {
        let mut log = MonitoredWriter(Vec::new());
        log.write_all(b"line").expect("written");
        log.flush().expect("flushed");
        assert_eq!(log.0, b"line");
    }
}
