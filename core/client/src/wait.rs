//! The wait loop of the commands. They poll, because a watch would not outlast the restart of a server.

use std::ops::ControlFlow;
use std::time::Duration;

use corten_base::Backoff;
use tokio::time::Instant;

/// The result of one check of a condition.
pub enum Check<T, E> {
    /// The condition is met.
    Done(T),
    /// It is not met yet. The wait fails with this error if its time is up.
    Pending(E),
    /// It is not met yet, but something has changed, so the timeout starts again.
    Progressed,
}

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

    /// Repeats a check until it is done, fails, or is still pending after the timeout. The check gets the time since
    /// the last progress. It runs at least once, and is never cancelled.
    pub async fn until<T, E>(
        &mut self,
        mut check: impl AsyncFnMut(Duration) -> Result<Check<T, E>, E>,
    ) -> Result<T, E> {
        loop {
            let result = check(self.since.elapsed()).await?;
            match self.decide(result) {
                ControlFlow::Break(result) => return result,
                ControlFlow::Continue(pause) => tokio::time::sleep(pause).await,
            }
        }
    }

    /// Like [`Self::until`], outside a runtime.
    pub fn until_blocking<T, E>(&mut self, mut check: impl FnMut(Duration) -> Result<Check<T, E>, E>) -> Result<T, E> {
        loop {
            match self.decide(check(self.since.elapsed())?) {
                ControlFlow::Break(result) => return result,
                ControlFlow::Continue(pause) => std::thread::sleep(pause),
            }
        }
    }

    fn decide<T, E>(&mut self, check: Check<T, E>) -> ControlFlow<Result<T, E>, Duration> {
        match check {
            Check::Done(value) => return ControlFlow::Break(Ok(value)),
            Check::Pending(error) if self.since.elapsed() >= self.timeout => return ControlFlow::Break(Err(error)),
            Check::Pending(_) => {}
            Check::Progressed => self.since = Instant::now(),
        }
        ControlFlow::Continue(self.pauses.next_delay())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is the result of one check, a second after the previous one.
    #[tokio::test(start_paused = true)]
    async fn progress_restarts_the_timeout_and_a_failure_ends_the_wait() {
        for (checks, expected) in [("..d", Ok(2)), ("...d", Err(2)), ("..p.d", Ok(2)), (".fd", Err(1))] {
            let mut results = checks.chars();
            let check = async |elapsed: Duration| match results.next() {
                Some('d') => Ok(Check::Done(elapsed.as_secs())),
                Some('.') => Ok(Check::Pending(elapsed.as_secs())),
                Some('p') => Ok(Check::Progressed),
                _ => Err(elapsed.as_secs()),
            };
            let mut wait = Wait::new(Duration::from_secs(2), Duration::from_secs(1));
            assert_eq!(wait.until(check).await, expected, "{checks}");
        }
    }
}
