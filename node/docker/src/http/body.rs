//! A request body that is read to its end even if the handler does not need it.
//!
//! Otherwise the connection would be closed with the response, and a client that is still sending would report a broken
//! pipe instead of the response.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::Frame;
use http_body_util::BodyExt;
use hyper::body::Incoming;

/// Time for discarding the rest of a body.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Body(Option<Incoming>);

impl Body {
    pub(super) fn new(body: Incoming) -> Self {
        Self(Some(body))
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        self.0.as_mut().map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(Incoming::is_end_stream)
    }
}

impl Drop for Body {
    fn drop(&mut self) {
        let unread = self.0.take().filter(|body| !http_body::Body::is_end_stream(body));
        if let Some((mut body, runtime)) = unread.zip(tokio::runtime::Handle::try_current().ok()) {
            let discard = async move { while let Some(Ok(_)) = body.frame().await {} };
            runtime.spawn(async move { tokio::time::timeout(DISCARD_TIMEOUT, discard).await });
        }
    }
}
