//! A request body whose unread rest is read and discarded.
//!
//! Dropping an unread body closes its HTTP/1 connection or resets its HTTP/2 stream. A client that is still sending
//! would report that instead of the response, which usually says why its request was refused.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::EXPECT;
use http_body::{Body, Frame, SizeHint};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The defaults of nginx's `lingering_time` and `lingering_timeout`.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(30);
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_RESPONSE_DELAY: Duration = Duration::from_secs(1);
/// Limits of the discarded data. Some clients first send a manifest of up to 4 MiB without credentials.
const MAX_ANONYMOUS_BYTES: u64 = 16 << 20;
const MAX_AUTHENTICATED_BYTES: u64 = 32 << 30;

/// A request body that a handler may drop at any time. A task then discards the rest.
pub struct LingeringBody<B: Body<Data = Bytes> + Send + Unpin + 'static> {
    /// `None` only while it is dropped.
    body: Option<B>,
    /// False after the end, and while the client waits for `100 Continue`, which the first read sends.
    is_arriving: bool,
    max_discarded: u64,
    /// Returns the rest to [`UnreadBody`].
    unread: Option<oneshot::Sender<Self>>,
}

/// Receives what the handler left of a [`LingeringBody`].
pub struct UnreadBody<B: Body<Data = Bytes> + Send + Unpin + 'static>(Option<oneshot::Receiver<LingeringBody<B>>>);

impl<B: Body<Data = Bytes> + Send + Unpin + 'static> LingeringBody<B> {
    /// Wraps the body of a request, with the limit for anonymous clients.
    pub fn wrap(request: http::Request<B>) -> http::Request<Self> {
        // hyper sends `100 Continue` only in HTTP/1.1.
        let is_arriving = !request.body().is_end_stream()
            && (request.version() != http::Version::HTTP_11 || !request.headers().contains_key(EXPECT));
        request.map(|body| Self { body: Some(body), is_arriving, max_discarded: MAX_ANONYMOUS_BYTES, unread: None })
    }

    /// Raises the limit to the size of the largest image layer.
    pub fn mark_authenticated(&mut self) {
        self.max_discarded = MAX_AUTHENTICATED_BYTES;
    }

    /// Returns the receiver of the rest, for a server that speaks HTTP/2. A body of unknown length, such as a gRPC
    /// stream, never delays the response.
    pub fn unread(&mut self) -> UnreadBody<B> {
        let has_length = self.size_hint().exact().is_some_and(|length| length > 0);
        let (sender, receiver) = has_length.then(oneshot::channel).unzip();
        self.unread = sender;
        UnreadBody(receiver)
    }
}

impl<B: Body<Data = Bytes> + Send + Unpin + 'static> UnreadBody<B> {
    /// Gives a short upload time to end before the response. After an early error, curl 7.88 ends its HTTP/2 stream
    /// short of the `Content-Length`, and the resulting reset sometimes costs it the error's text.
    pub async fn discard_briefly(self) {
        if let Some(Ok(mut rest)) = self.0.map(|mut receiver| receiver.try_recv()) {
            // The other half is for the data in flight when the client sees the response.
            rest.max_discarded /= 2;
            let max_bytes = rest.max_discarded;
            let _ = Box::pin(timeout(MAX_RESPONSE_DELAY, discard(&mut rest, max_bytes))).await;
        }
    }
}

impl<B: Body<Data = Bytes> + Send + Unpin + 'static> Body for LingeringBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let Self { body: Some(body), is_arriving, .. } = self.get_mut() else { return Poll::Ready(None) };
        *is_arriving = true;
        let frame = ready!(Pin::new(body).poll_frame(cx));
        *is_arriving = matches!(frame, Some(Ok(_)));
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(B::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(B::size_hint).unwrap_or_default()
    }
}

impl<B: Body<Data = Bytes> + Send + Unpin + 'static> Drop for LingeringBody<B> {
    fn drop(&mut self) {
        let Some(body) = self.body.take().filter(|body| self.is_arriving && !body.is_end_stream()) else { return };
        if let Some(unread) = self.unread.take() {
            // Without a receiver, the rest is dropped again, and goes to a task.
            let _ = unread.send(Self { body: Some(body), unread: None, ..*self });
        } else if let Ok(runtime) = Handle::try_current() {
            // The request stays open while its task runs, so the limits on connections and streams bound these tasks.
            runtime.spawn(timeout(TOTAL_TIMEOUT, discard(body, self.max_discarded)));
        }
    }
}

async fn discard(mut body: impl Body<Data = Bytes> + Unpin, max_bytes: u64) {
    let mut discarded = 0;
    while discarded <= max_bytes {
        let next = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx));
        let Ok(Some(Ok(frame))) = timeout(IDLE_TIMEOUT, next).await else { return };
        discarded += frame.data_ref().map_or(0, Bytes::len) as u64;
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use tokio::sync::mpsc;
    use tokio::time::{Instant, sleep};

    use super::*;

    struct Upload(mpsc::Receiver<Bytes>);

    impl Body for Upload {
        type Data = Bytes;
        type Error = Infallible;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
            self.0.poll_recv(cx).map(|chunk| chunk.map(Frame::data).map(Ok))
        }

        fn size_hint(&self) -> SizeHint {
            SizeHint::with_exact(1 << 30)
        }
    }

    fn upload(head: http::request::Builder) -> (mpsc::Sender<Bytes>, LingeringBody<Upload>) {
        let (sender, receiver) = mpsc::channel(1);
        (sender, LingeringBody::wrap(head.body(Upload(receiver)).unwrap()).into_body())
    }

    #[tokio::test(start_paused = true)]
    async fn discarding_is_limited_by_size_and_time() {
        for (case, chunk_bytes, pause, expected) in
            [("large", 4 << 20, 4, 16), ("authenticated", 4 << 20, 4, 30), ("slow", 1, 4, 30), ("stalled", 1, 60, 5)]
        {
            let (sender, mut body) = upload(http::Request::builder());
            if case == "authenticated" {
                body.mark_authenticated();
            }
            drop(body);
            let start = Instant::now();
            while sender.send(vec![0; chunk_bytes].into()).await.is_ok() {
                let _ = timeout(Duration::from_secs(pause), sender.closed()).await;
            }
            assert_eq!(start.elapsed().as_secs(), expected, "{case}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_request_stays_open_after_the_response_has_waited() {
        for (case, chunk_bytes, expected) in [("slow", 1, 1), ("large", 9 << 20, 0)] {
            let (sender, mut body) = upload(http::Request::builder());
            let unread = body.unread();
            drop(body);
            sender.send(vec![0; chunk_bytes].into()).await.unwrap();
            let start = Instant::now();
            unread.discard_briefly().await;
            assert_eq!(start.elapsed().as_secs(), expected, "{case}");
            for _ in 0..4 {
                sender.send(vec![0; 1 << 20].into()).await.expect(case);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_is_still_in_use_does_not_delay_the_response() {
        let (sender, mut body) = upload(http::Request::builder());
        let start = Instant::now();
        body.unread().discard_briefly().await;
        assert_eq!(start.elapsed(), Duration::ZERO);
        drop(body);
        sender.closed().await;
        assert_eq!(start.elapsed(), IDLE_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_waits_for_100_continue_is_not_asked_to_send() {
        for was_read in [false, true] {
            let (sender, mut body) = upload(http::Request::builder().header(EXPECT, "100-continue"));
            if was_read {
                let _ = timeout(Duration::ZERO, poll_fn(|cx| Pin::new(&mut body).poll_frame(cx))).await;
            }
            drop(body);
            sleep(Duration::from_secs(1)).await;
            assert_eq!(sender.is_closed(), !was_read);
        }
    }
}
