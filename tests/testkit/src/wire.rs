//! Simulated network link from a machine or a control plane component to the API server.

use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use corten_base::Random;
use corten_client::Client;
use futures::StreamExt;
use futures::stream::BoxStream;
use http::{Method, Request};
use http_body::Frame;
use http_body_util::{BodyStream, StreamBody};
use kube::client::Body;
use tokio::sync::watch;
use tower::ServiceExt;

/// A link that a test can cut, restore or inject faults into, and that records the writes sent over it. Clones share
/// state.
#[derive(Clone, Default)]
pub struct Wire(Arc<Inner>);

#[derive(Default)]
struct Inner {
    cut: watch::Sender<bool>,
    writes: Mutex<Vec<String>>,
    trouble: Mutex<Option<Trouble>>,
}

/// Random faults on a link. Probabilities are per thousand.
#[derive(Clone)]
pub struct Trouble {
    /// Source of randomness.
    pub random: Random,
    /// Maximum delay of a request, and of each watch frame.
    pub delay: Duration,
    /// Probability that a write is applied but the client gets a connection error.
    pub unanswered: usize,
    /// Probability that the last event of a watch frame is delivered twice.
    pub repeated: usize,
    /// Probability that a watch frame is dropped and the watch ends.
    pub lost: usize,
}

impl Trouble {
    fn strikes(&self, chance: usize) -> bool {
        chance > 0 && self.random.below(1000) < chance
    }

    async fn hold_up(&self) {
        let most = usize::try_from(self.delay.as_millis()).unwrap_or(usize::MAX);
        if most > 0 {
            tokio::time::sleep(Duration::from_millis(self.random.below(most + 1) as u64)).await;
        }
    }
}

type Frames = BoxStream<'static, Result<Frame<bytes::Bytes>, Infallible>>;

impl Wire {
    /// Returns a client that uses this link. `service` is called for each request, so it follows server restarts.
    pub fn connect(&self, service: impl Fn() -> corten_apiserver::Service + Send + Sync + 'static) -> Client {
        let (inner, service) = (Arc::clone(&self.0), Arc::new(service));
        let call = tower::service_fn(move |request: Request<Body>| {
            let (inner, service) = (Arc::clone(&inner), Arc::clone(&service));
            async move {
                let trouble = lock(&inner.trouble).clone();
                if let Some(trouble) = &trouble {
                    trouble.hold_up().await;
                }
                let mut cut = inner.cut.subscribe();
                if *cut.borrow_and_update() {
                    return Err(io::Error::new(io::ErrorKind::ConnectionRefused, "the link is cut"));
                }
                let writes = request.method() != Method::GET;
                if writes {
                    let write = format!("{} {}", request.method(), request.uri().path());
                    lock(&inner.writes).push(write);
                }
                let watches = request.uri().query().is_some_and(|query| query.contains("watch="));
                let response = service().oneshot(request).await.map_err(io::Error::other)?;
                if writes && trouble.is_some_and(|trouble| trouble.strikes(trouble.unanswered)) {
                    return Err(io::Error::new(io::ErrorKind::ConnectionReset, "the link dropped the response"));
                }
                // Watches end when the link is cut.
                let gone = async move { drop(cut.wait_for(|cut| *cut).await) };
                Ok(response.map(|body| {
                    let frames = BodyStream::new(body).take_until(Box::pin(gone)).boxed();
                    StreamBody::new(if watches { troubled(frames, inner) } else { frames })
                }))
            }
        });
        Client::new(call, "default")
    }

    /// Fails all new requests and ends open watches.
    pub fn cut(&self) {
        self.0.cut.send_replace(true);
    }

    /// Restores a cut link.
    pub fn mend(&self) {
        self.0.cut.send_replace(false);
    }

    /// Returns whether the link is cut.
    #[must_use]
    pub fn is_cut(&self) -> bool {
        *self.0.cut.borrow()
    }

    /// Sets or clears the injected faults.
    pub fn disturb(&self, trouble: Option<Trouble>) {
        *lock(&self.0.trouble) = trouble;
    }

    /// Returns the method and path of every write since the last call.
    #[must_use]
    pub fn take_writes(&self) -> Vec<String> {
        std::mem::take(&mut *lock(&self.0.writes))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Injects the link's faults into a watch stream.
fn troubled(frames: Frames, inner: Arc<Inner>) -> Frames {
    let state = (frames, None, inner);
    let next = |(mut frames, again, inner): (Frames, Option<bytes::Bytes>, Arc<Inner>)| async move {
        if let Some(event) = again {
            return Some((Ok(Frame::data(event)), (frames, None, inner)));
        }
        let frame = frames.next().await?;
        let trouble = lock(&inner.trouble).clone();
        let Some(trouble) = trouble else { return Some((frame, (frames, None, inner))) };
        trouble.hold_up().await;
        if trouble.strikes(trouble.lost) {
            return None;
        }
        let repeated = trouble.strikes(trouble.repeated);
        let again = frame.as_ref().ok().and_then(Frame::data_ref).filter(|_| repeated).and_then(last_event);
        Some((frame, (frames, again, inner)))
    };
    futures::stream::unfold(state, next).boxed()
}

/// Returns the last line of a chunk, if it is complete.
fn last_event(piece: &bytes::Bytes) -> Option<bytes::Bytes> {
    let line = piece.strip_suffix(b"\n")?;
    let start = line.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    Some(piece.slice(start..))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_events_are_repeated() {
        for (piece, last) in [("a\nbc\n", Some("bc\n")), ("a\n", Some("a\n")), ("a\nb", None), ("", None)] {
            assert_eq!(last_event(&piece.into()).as_deref(), last.map(str::as_bytes), "{piece:?}");
        }
    }
}
