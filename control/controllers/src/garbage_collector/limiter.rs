//! Limits the concurrent requests to one API group, so that a conversion webhook or an aggregated API server that hangs
//! cannot occupy all workers.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

use crate::context::Error;

/// Equal to upstream's number of workers.
pub(super) const MAX_REQUESTS: usize = 20;
/// A group is stalled when it has been at its limit for this long without completing a request.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Limiter {
    permits: Semaphore,
    last_acquired: Mutex<Instant>,
}

impl Limiter {
    pub(super) fn new() -> Self {
        Self { permits: Semaphore::new(MAX_REQUESTS), last_acquired: Mutex::new(Instant::now()) }
    }

    /// Waits for a permit to send a request. Fails without waiting while the group is stalled.
    pub(super) async fn acquire(&self) -> Result<SemaphorePermit<'_>, Error> {
        let deadline = *self.last_acquired.lock() + STALL_TIMEOUT;
        let Ok(Ok(permit)) = timeout_at(deadline, self.permits.acquire()).await else {
            return Err("the API group is not responding".to_owned().into());
        };
        *self.last_acquired.lock() = Instant::now();
        Ok(permit)
    }
}
