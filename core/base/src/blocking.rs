//! Running blocking I/O from async code.

use std::cell::Cell;

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{JoinError, spawn_blocking};

thread_local! {
    static INLINE: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` on the blocking thread pool. Returns an error if it panics.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    if INLINE.get() && Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread {
        return Ok(work());
    }
    spawn_blocking(work).await
}

/// [`blocking`] for work that can fail. A panic becomes an error of the same type.
pub async fn try_blocking<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
where
    T: Send + 'static,
    E: From<JoinError> + Send + 'static,
{
    blocking(work).await?
}

/// Makes [`blocking`] run its work inline in current-thread runtimes on this thread, so that the order of events in a
/// simulation is deterministic.
pub fn run_blocking_inline() {
    INLINE.set(true);
}

#[cfg(test)]
mod tests {
    use std::{io, thread};

    use super::*;

    async fn runs_inline() -> bool {
        blocking(|| thread::current().id()).await.expect("no panic") == thread::current().id()
    }

    #[tokio::test]
    async fn work_runs_inline_only_on_request() {
        assert!(!runs_inline().await);
        run_blocking_inline();
        assert!(runs_inline().await);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_multi_threaded_runtime_is_never_blocked() {
        run_blocking_inline();
        assert!(!runs_inline().await);
    }

    #[tokio::test]
    async fn a_panic_becomes_an_error() {
        let result: io::Result<()> = try_blocking(|| panic!("disk on fire")).await;
        assert!(result.expect_err("an error").to_string().contains("panic"));
    }
}
