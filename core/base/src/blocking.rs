//! Running blocking disk I/O from async code.

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{JoinError, spawn_blocking};

/// Runs `work` on the blocking thread pool. On a current-thread runtime it runs inline, so that execution order is
/// deterministic. Returns an error if `work` panicked on a pool thread.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => Ok(work()),
        _ => spawn_blocking(work).await,
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[tokio::test]
    async fn current_thread_runtime_runs_inline() {
        assert_eq!(blocking(|| thread::current().id()).await.expect("done"), thread::current().id());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn multi_thread_runtime_uses_blocking_pool() {
        assert_ne!(blocking(|| thread::current().id()).await.expect("done"), thread::current().id());
    }
}
