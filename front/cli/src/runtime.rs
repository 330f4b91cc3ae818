//! The asynchronous runtime of a command.

use std::time::Duration;

use anyhow::Context;

/// Runs a command without waiting for its background work, such as a write to a full pipe.
pub fn block_on<T>(command: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(command);
    runtime.shutdown_background();
    result
}

/// Like [`block_on`], with one timeout for all requests of the command.
pub(crate) fn block_on_within<T>(
    timeout: Duration,
    command: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    block_on(async { tokio::time::timeout(timeout, command).await.context("the request timed out")? })
}
