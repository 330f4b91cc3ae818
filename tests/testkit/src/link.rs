//! Simulated network link from a machine or a control plane component to the API server.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use corten_base::Random;
use corten_client::Client;
use futures::StreamExt;
use futures::stream::BoxStream;
use http::{Method, Request};
use http_body::Frame;
use http_body_util::{BodyStream, StreamBody};
use kube::client::Body;
use parking_lot::Mutex;
use tokio::sync::watch;
use tower::ServiceExt;

/// A link that a test can cut, restore or inject faults into, and that records the writes sent over it. Clones share
/// state.
#[derive(Clone, Default)]
pub struct Link(Arc<Inner>);

#[derive(Default)]
struct Inner {
    cut: watch::Sender<bool>,
    writes: Mutex<Vec<String>>,
    faults: Mutex<Option<LinkFaults>>,
}

/// Random faults on a link. Probabilities are per thousand.
#[derive(Clone)]
pub struct LinkFaults {
    /// Source of randomness.
    pub random: Random,
    /// Maximum delay of a request, and of each watch frame.
    pub delay: Duration,
    /// Probability that a write is applied but the client gets a connection error.
    pub lost_responses: usize,
    /// Probability that the last event of a watch frame is delivered twice.
    pub duplicate_events: usize,
    /// Probability that a watch frame is dropped and the watch ends.
    pub broken_watches: usize,
}

impl LinkFaults {
    fn occurs(&self, chance: usize) -> bool {
        chance > 0 && self.random.below(1000) < chance
    }

    async fn sleep_random_delay(&self) {
        let max_millis = usize::try_from(self.delay.as_millis()).unwrap_or(usize::MAX);
        if max_millis > 0 {
            tokio::time::sleep(Duration::from_millis(self.random.below(max_millis + 1) as u64)).await;
        }
    }
}

type Frames = BoxStream<'static, Result<Frame<bytes::Bytes>, Infallible>>;

impl Link {
    /// Returns a client that uses this link. `service` is called for each request, so it follows server restarts.
    pub fn connect(&self, service: impl Fn() -> corten_apiserver::Service + Send + Sync + 'static) -> Client {
        let (inner, service) = (Arc::clone(&self.0), Arc::new(service));
        let call = tower::service_fn(move |request: Request<Body>| {
            let (inner, service) = (Arc::clone(&inner), Arc::clone(&service));
            async move {
                let faults = inner.faults.lock().clone();
                if let Some(faults) = &faults {
                    faults.sleep_random_delay().await;
                }
                let mut cut = inner.cut.subscribe();
                if *cut.borrow_and_update() {
                    return Err(io::Error::new(io::ErrorKind::ConnectionRefused, "the link is cut"));
                }
                let writes = request.method() != Method::GET;
                if writes {
                    let write = format!("{} {}", request.method(), request.uri().path());
                    inner.writes.lock().push(write);
                }
                let watches = request.uri().query().is_some_and(|query| query.contains("watch="));
                let response = service().oneshot(request).await.map_err(io::Error::other)?;
                if writes && faults.is_some_and(|faults| faults.occurs(faults.lost_responses)) {
                    return Err(io::Error::new(io::ErrorKind::ConnectionReset, "the link dropped the response"));
                }
                // Watches end when the link is cut.
                let disconnected = async move { drop(cut.wait_for(|cut| *cut).await) };
                Ok(response.map(|body| {
                    let frames = BodyStream::new(body).take_until(Box::pin(disconnected)).boxed();
                    StreamBody::new(if watches { with_faults(frames, inner) } else { frames })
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
    pub fn restore(&self) {
        self.0.cut.send_replace(false);
    }

    /// Returns whether the link is cut.
    #[must_use]
    pub fn is_cut(&self) -> bool {
        *self.0.cut.borrow()
    }

    /// Sets or clears the injected faults.
    pub fn set_faults(&self, faults: Option<LinkFaults>) {
        *self.0.faults.lock() = faults;
    }

    /// Returns the method and path of every write since the last call.
    #[must_use]
    pub fn take_writes(&self) -> Vec<String> {
        std::mem::take(&mut *self.0.writes.lock())
    }
}

/// Injects the link's faults into a watch stream.
fn with_faults(frames: Frames, inner: Arc<Inner>) -> Frames {
    let state = (frames, None, inner);
    let next = |(mut frames, again, inner): (Frames, Option<bytes::Bytes>, Arc<Inner>)| async move {
        if let Some(event) = again {
            return Some((Ok(Frame::data(event)), (frames, None, inner)));
        }
        let frame = frames.next().await?;
        let faults = inner.faults.lock().clone();
        let Some(faults) = faults else { return Some((frame, (frames, None, inner))) };
        faults.sleep_random_delay().await;
        if faults.occurs(faults.broken_watches) {
            return None;
        }
        let repeated = faults.occurs(faults.duplicate_events);
        let again = frame.as_ref().ok().and_then(Frame::data_ref).filter(|_| repeated).and_then(last_event);
        Some((frame, (frames, again, inner)))
    };
    futures::stream::unfold(state, next).boxed()
}

/// Returns the last line of a chunk, if it is complete.
fn last_event(chunk: &bytes::Bytes) -> Option<bytes::Bytes> {
    let line = chunk.strip_suffix(b"\n")?;
    let start = line.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1);
    Some(chunk.slice(start..))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_events_are_repeated() {
        for (chunk, last) in [("a\nbc\n", Some("bc\n")), ("a\n", Some("a\n")), ("a\nb", None), ("", None)] {
            assert_eq!(last_event(&chunk.into()).as_deref(), last.map(str::as_bytes), "{chunk:?}");
        }
    }
}
