//! The bounded queue of progress updates between a build and its response.

use corten_build::{ErrorKind, Event, Location, Outcome, Step};
use corten_image::ImageRef;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::error::Result;

/// An event has at most 64 KiB.
const QUEUE_LENGTH: usize = 128;

pub(super) enum Update {
    Event(Event),
    /// Files of a context have arrived from a session.
    Transferred {
        context: String,
        bytes: u64,
    },
    /// The last step has stored an image.
    Stored {
        id: String,
        tags: Vec<ImageRef>,
    },
}

/// Creates a queue that ends when `done` fires.
pub(super) fn channel(done: CancellationToken) -> (Reporter, Updates) {
    let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
    (Reporter(sender), Updates { receiver, done })
}

/// The writing end. It discards updates once the reader is gone.
#[derive(Clone)]
pub(super) struct Reporter(mpsc::Sender<Update>);

impl Reporter {
    pub(super) async fn send(&self, update: Update) {
        let _ = self.0.send(update).await;
    }

    pub(super) async fn event(&self, event: Event) {
        self.send(Update::Event(event)).await;
    }

    pub(super) async fn warn(&self, message: String) {
        self.event(Event::Warning { message, location: None }).await;
    }

    /// Shows work outside the builder as a step.
    pub(super) async fn step<T>(&self, name: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
        let step = Step { id: name.to_owned(), name: name.to_owned(), instruction: None, is_metadata: false };
        self.event(Event::Started(step)).await;
        let result = Box::pin(work).await;
        let outcome = result.as_ref().map_or_else(|error| Outcome::Failed(error.message.clone()), |_| Outcome::Done);
        self.event(Event::Finished { step: name.to_owned(), outcome }).await;
        result
    }
}

pub(super) struct Updates {
    receiver: mpsc::Receiver<Update>,
    done: CancellationToken,
}

impl Updates {
    /// Returns `None` when the build has ended and all its updates have been read.
    pub(super) async fn next(&mut self) -> Option<Update> {
        self.done.run_until_cancelled(self.receiver.recv()).await.unwrap_or_else(|| self.receiver.try_recv().ok())
    }
}

/// Returns an error's message in Docker's words.
pub(super) fn error_text(error: &corten_build::Error) -> String {
    match (&error.kind, &error.location) {
        (ErrorKind::Syntax, Some(at)) => format!("dockerfile parse error on line {}: {}", at.line, error.message),
        _ => error.message.clone(),
    }
}

/// Returns a warning with its line number.
pub(super) fn warning_text(message: &str, location: Option<&Location>) -> String {
    location.map_or_else(|| message.to_owned(), |location| format!("{message} (line {})", location.line))
}
