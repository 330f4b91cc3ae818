//! The wait loop of the commands. They poll, because a watch would not outlast the restart of a server.

use std::time::Duration;

use corten_base::Backoff;
use tokio::time::Instant;

/// A timeout, which runs from its creation, and the pauses between the checks.
pub struct Wait {
    timeout: Duration,
    pauses: Backoff,
    since: Instant,
}

impl Wait {
    /// Creates a wait with a constant pause.
    #[must_use]
    pub fn new(timeout: Duration, pause: Duration) -> Self {
        Self::with_backoff(timeout, Backoff::new(pause, 1, pause))
    }

    /// Creates a wait with growing pauses.
    #[must_use]
    pub fn with_backoff(timeout: Duration, pauses: Backoff) -> Self {
        Self { timeout, pauses, since: Instant::now() }
    }

    /// Returns the time since its creation or its last restart.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.since.elapsed()
    }

    /// Starts the timeout again, after progress.
    pub fn restart(&mut self) {
        self.since = Instant::now();
    }

    /// Pauses before the next check. Returns false at once if the time is up.
    pub async fn pause(&mut self) -> bool {
        let Some(pause) = self.next_pause() else { return false };
        tokio::time::sleep(pause).await;
        true
    }

    /// Like [`Self::pause`], outside a runtime.
    pub fn pause_blocking(&mut self) -> bool {
        self.next_pause().map(std::thread::sleep).is_some()
    }

    fn next_pause(&mut self) -> Option<Duration> {
        (self.elapsed() < self.timeout).then(|| self.pauses.next_delay())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is the result of one check: done, pending, or pending after progress.
    #[tokio::test(start_paused = true)]
    async fn progress_restarts_the_timeout() {
        for (checks, expected) in [("..d", Ok(2)), ("...d", Err(2)), ("..p.d", Ok(2)), ("p...d", Err(2))] {
            let mut wait = Wait::new(Duration::from_secs(2), Duration::from_secs(1));
            let mut results = checks.chars();
            let outcome = loop {
                match results.next() {
                    Some('d') => break Ok(wait.elapsed().as_secs()),
                    Some('p') => wait.restart(),
                    _ => {}
                }
                if !wait.pause().await {
                    break Err(wait.elapsed().as_secs());
                }
            };
            assert_eq!(outcome, expected, "{checks}");
        }
    }
}
