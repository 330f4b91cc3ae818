//! Retries and failover between endpoints, for one manifest or blob.
//!
//! A failed endpoint gives way to the next at once. Those whose failure may be temporary are retried with backoff.

use std::time::Duration;

use tokio::time::Instant;

use crate::{Client, Failure, Retry};

/// Consecutive failures without progress after which an endpoint is given up.
const MAX_ATTEMPTS: u32 = 6;
const INITIAL_BACKOFF: Duration = Duration::from_millis(250);
/// A longer `Retry-After` fails the pull, so that the user sees the cause.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(60);

/// The endpoints of one request, with their failures and next attempts.
pub struct Failover<'a> {
    candidates: Vec<Candidate<'a>>,
    current: usize,
}

struct Candidate<'a> {
    client: &'a Client,
    /// For a TLS fallback, the plain HTTP client of the same registry.
    alternative: Option<&'a Client>,
    /// Earliest time of the next attempt; `None` once given up.
    due: Option<Instant>,
    failures: u32,
    last_error: Option<String>,
}

impl<'a> Failover<'a> {
    /// The clients are in order of preference.
    pub fn new(clients: impl IntoIterator<Item = &'a Client>) -> Self {
        let (mut candidates, due) = (Vec::<Candidate<'a>>::new(), Some(Instant::now()));
        for client in clients {
            let alternative = candidates.last().filter(|_| client.is_tls_fallback()).map(|previous| previous.client);
            candidates.push(Candidate { client, alternative, due, failures: 0, last_error: None });
        }
        // A mirror that is down should cost one timeout per pull, not one per layer.
        candidates.sort_by_key(|candidate| !candidate.client.has_worked());
        Self { candidates, current: 0 }
    }

    /// Waits for the next endpoint to try. If none is left, returns the last error of each.
    pub async fn next(&mut self) -> Result<&'a Client, String> {
        let usable = self
            .candidates
            .iter()
            .enumerate()
            .filter(|(_, candidate)| !candidate.alternative.is_some_and(Client::has_responded));
        let Some((due, index)) = usable.filter_map(|(index, candidate)| Some((candidate.due?, index))).min() else {
            let errors: Vec<_> =
                self.candidates.iter().filter_map(|candidate| candidate.last_error.as_deref()).collect();
            return Err(errors.join("; "));
        };
        tokio::time::sleep_until(due).await;
        self.current = index;
        Ok(self.candidates[index].client)
    }

    /// Records a failure of the endpoint that `next` returned.
    pub fn failed(&mut self, Failure { mut message, retry }: Failure) {
        let candidate = &mut self.candidates[self.current];
        let backoff = INITIAL_BACKOFF * 2_u32.pow(candidate.failures);
        candidate.failures = if retry == Retry::Resume { 0 } else { candidate.failures + 1 };
        candidate.due = match retry {
            Retry::Resume => candidate.due,
            Retry::After(delay) if delay > MAX_RETRY_AFTER => {
                message += &format!(" (retry after {} s)", delay.as_secs());
                None
            }
            _ if candidate.failures == MAX_ATTEMPTS => {
                message += &format!(" ({MAX_ATTEMPTS} attempts)");
                None
            }
            Retry::After(delay) => Some(Instant::now() + delay.max(backoff)),
            Retry::IfItWorked if candidate.client.has_worked() => Some(Instant::now() + backoff),
            Retry::IfItWorked | Retry::Never => None,
        };
        let error = format!("{}: {message}", candidate.client);
        tracing::debug!(error, will_retry = candidate.due.is_some(), "registry request failed");
        candidate.last_error = Some(error);
    }

    /// Runs `attempt` until it succeeds or no endpoint is left.
    pub async fn run<T, F>(mut self, mut attempt: impl FnMut(&'a Client) -> F) -> Result<T, String>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        loop {
            match attempt(self.next().await?).await {
                Ok(value) => return Ok(value),
                Err(failure) => self.failed(failure),
            }
        }
    }

    /// Logs the endpoints that were passed over: a broken mirror would otherwise go unnoticed.
    pub fn log_skipped(&self) {
        let used = self.candidates[self.current].client;
        let skipped = self.candidates[..self.current].iter().filter_map(|candidate| candidate.last_error.as_deref());
        for error in skipped.filter(|_| !used.is_tls_fallback()) {
            tracing::warn!(error, "mirror failed; pulling from {used}");
        }
    }
}
