//! The queue of events, and the thread that writes them.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, mpsc};

use corten_base::metrics::{Exposition, MetricType};
use tokio::sync::oneshot;

/// Events are dropped while this much waits to be written.
const MAX_QUEUED_BYTES: usize = 32 << 20;

enum Message {
    Line(Vec<u8>),
    Flush(oneshot::Sender<()>),
}

#[derive(Default)]
struct Counters {
    queued_bytes: AtomicUsize,
    events: AtomicU64,
    lost: AtomicU64,
}

impl Counters {
    /// Counts a lost event. The warnings become rarer, so that they do not flood the server's log.
    fn lose(&self, why: &dyn std::fmt::Display) {
        let lost = self.lost.fetch_add(1, Relaxed) + 1;
        if lost.is_power_of_two() || lost.is_multiple_of(10_000) {
            tracing::error!(lost, error = %why, "cannot write an audit event");
        }
    }
}

/// The sending side of the queue. The thread ends when it is dropped.
pub(super) struct Sink {
    queue: mpsc::Sender<Message>,
    counters: Arc<Counters>,
}

impl Sink {
    pub(super) fn start(mut write: impl FnMut(&[u8]) -> io::Result<()> + Send + 'static) -> io::Result<Self> {
        let (queue, messages) = mpsc::channel();
        let counters = Arc::<Counters>::default();
        let sink = Self { queue, counters: Arc::clone(&counters) };
        std::thread::Builder::new().name("audit-log".to_owned()).spawn(move || {
            for message in messages {
                match message {
                    Message::Line(line) => {
                        write(&line).unwrap_or_else(|error| counters.lose(&error));
                        counters.queued_bytes.fetch_sub(line.len(), Relaxed);
                    }
                    Message::Flush(done) => done.send(()).unwrap_or_default(),
                }
            }
        })?;
        Ok(sink)
    }

    pub(super) fn push(&self, line: Vec<u8>) {
        let Counters { queued_bytes, events, .. } = &*self.counters;
        events.fetch_add(1, Relaxed);
        if queued_bytes.load(Relaxed) >= MAX_QUEUED_BYTES {
            return self.counters.lose(&"the queue is full");
        }
        queued_bytes.fetch_add(line.len(), Relaxed);
        self.queue.send(Message::Line(line)).unwrap_or_else(|error| self.counters.lose(&error));
    }

    pub(super) async fn flush(&self) {
        let (done, written) = oneshot::channel();
        if self.queue.send(Message::Flush(done)).is_ok() {
            written.await.unwrap_or_default();
        }
    }

    pub(super) fn collect(&self, out: &mut Exposition) {
        out.family("apiserver_audit_event_total", MetricType::Counter, "Audit events that were generated.");
        out.count(&[], self.counters.events.load(Relaxed));
        out.family("apiserver_audit_error_total", MetricType::Counter, "Audit events that could not be written.");
        out.count(&[("plugin", "log")], self.counters.lost.load(Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stalled_writer_loses_events_beyond_the_queue_limit() {
        let (resume, stalled) = mpsc::channel::<()>();
        let sink = Sink::start(move |_| {
            let _ = stalled.recv();
            Ok(())
        })
        .unwrap();
        (0..40).for_each(|_| sink.push(vec![0; 1 << 20]));
        assert_eq!(sink.counters.lost.load(Relaxed), 8);
        drop(resume);
        sink.flush().await;
        assert_eq!(sink.counters.queued_bytes.load(Relaxed), 0);
    }
}
