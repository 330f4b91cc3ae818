//! Commands that wait to be committed, and the limit on their memory.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::command::Command;
use crate::error::StoreError;
use crate::machine::Applied;

/// Time that a request waits for other members. It covers an election.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A batch is closed when it has this many commands or bytes.
pub(crate) const MAX_BATCH_COMMANDS: usize = 1024;
pub(crate) const MAX_BATCH_BYTES: usize = 2 << 20;
const QUEUE_BYTES: u32 = 32 << 20;

/// Limits the bytes in a queue.
#[derive(Clone, Debug)]
pub(crate) struct Budget(Arc<Semaphore>);

impl Default for Budget {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(QUEUE_BYTES as usize)))
    }
}

impl Budget {
    /// Waits until the queue has room.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, StoreError> {
        let bytes = u32::try_from(bytes).unwrap_or(QUEUE_BYTES).min(QUEUE_BYTES);
        Arc::clone(&self.0).acquire_many_owned(bytes).await.map_err(|_| StoreError::Closed)
    }

    /// Passes a command to `enqueue`, which returns whether its queue is open, and waits for the result.
    pub(crate) async fn propose(&self, command: Command, enqueue: impl FnOnce(Proposal) -> bool) -> Applied {
        let (permit, (sender, result)) = (self.reserve(command.size()).await?, oneshot::channel());
        if !enqueue(Proposal { command, responder: Responder { sender, permit } }) {
            return Err(StoreError::Closed);
        }
        result.await.unwrap_or_else(|_| Err(StoreError::Unknown("the store was closed".to_owned())))
    }
}

/// A queued command.
pub(crate) struct Proposal {
    pub(crate) command: Command,
    pub(crate) responder: Responder,
}

/// Returns a command's result to its proposer.
pub(crate) struct Responder {
    sender: oneshot::Sender<Applied>,
    permit: OwnedSemaphorePermit,
}

impl Responder {
    /// Returns the size of the command.
    pub(crate) fn bytes(&self) -> usize {
        self.permit.num_permits()
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.sender.is_closed()
    }

    pub(crate) fn send(self, result: Applied) {
        // A write is committed even if the proposer has stopped waiting.
        let _ = self.sender.send(result);
    }
}
