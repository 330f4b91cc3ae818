//! Supervision of long-running tasks.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The long-running tasks of a process. Clones share one set.
///
/// Every task gets the cancellation token and is expected to return soon after it fires. A task that
/// ends before that, or panics, is logged and cancels all the others: a half-working process is worse
/// than one that its supervisor restarts.
#[derive(Clone, Default)]
pub struct Tasks {
    cancel: CancellationToken,
    set: Arc<Mutex<JoinSet<()>>>,
}

impl Tasks {
    /// Creates an empty set.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the token that is cancelled on shutdown.
    #[must_use]
    pub fn cancelled(&self) -> CancellationToken {
        self.cancel.clone()
    }

    /// Starts a task that runs until the process stops.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let guard = EndGuard { name, cancel: self.cancel.clone() };
        self.set.lock().spawn(async move {
            let _guard = guard;
            task.await;
        });
    }

    /// Starts a task that needs no cleanup: it is dropped when the process stops.
    pub fn spawn_until_stopped<T>(&self, name: &'static str, task: impl Future<Output = T> + Send + 'static) {
        let task = self.cancelled().run_until_cancelled_owned(Box::pin(task));
        self.spawn(name, async move { drop(task.await) });
    }

    /// Asks all tasks to stop and waits up to `grace` for them; those still running are aborted.
    pub async fn stop(&self, grace: Duration) {
        self.cancel.cancel();
        let mut set = std::mem::take(&mut *self.set.lock());
        let all = async { while set.join_next().await.is_some() {} };
        if tokio::time::timeout(grace, all).await.is_err() {
            tracing::warn!("tasks did not stop within {grace:?}: aborting them");
            set.abort_all();
        }
    }
}

/// Logs an unexpected task exit, including a panic, and triggers shutdown.
struct EndGuard {
    name: &'static str,
    cancel: CancellationToken,
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        if !self.cancel.is_cancelled() {
            tracing::error!(task = self.name, "a task ended unexpectedly; stopping");
            self.cancel.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn task_exit_cancels_the_others() {
        let tasks = Tasks::new();
        tasks.spawn("short", async {});
        tasks.cancelled().cancelled().await;
        tasks.stop(Duration::from_secs(1)).await;
    }
}
