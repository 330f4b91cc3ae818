//! Batches the confirmations that linearizable reads need.

use tokio::sync::{mpsc, oneshot};

use crate::error::StoreError;

const QUEUE_CAPACITY: usize = 4096;

/// Returns to each reader a position that covers every write acknowledged before its call. Readers that wait together
/// share one request for it.
#[derive(Clone, Debug)]
pub(crate) struct ReadBarrier(mpsc::Sender<oneshot::Sender<u64>>);

/// The readers that wait at a [`ReadBarrier`].
pub(crate) struct Readers(mpsc::Receiver<oneshot::Sender<u64>>);

impl ReadBarrier {
    pub(crate) fn new() -> (Self, Readers) {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        (Self(sender), Readers(receiver))
    }

    pub(crate) async fn position(&self) -> Result<u64, StoreError> {
        let (sender, position) = oneshot::channel();
        self.0.send(sender).await.map_err(|_| StoreError::Closed)?;
        position.await.map_err(|_| StoreError::Closed)
    }
}

impl Readers {
    /// Serves the readers. `fetch` returns `None`, after a pause, if it must be called again.
    pub(crate) async fn serve<F: Future<Output = Option<u64>>>(mut self, fetch: impl Fn() -> F) {
        let mut waiting = Vec::new();
        while !waiting.is_empty() || self.0.recv_many(&mut waiting, QUEUE_CAPACITY).await > 0 {
            // A reader that arrives during a request must not use its result.
            while let Ok(reader) = self.0.try_recv() {
                waiting.push(reader);
            }
            match fetch().await {
                Some(position) => waiting.drain(..).for_each(|reader| reader.send(position).unwrap_or(())),
                None => waiting.retain(|reader| !reader.is_closed()),
            }
        }
    }
}
