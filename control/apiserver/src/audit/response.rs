//! A response body that keeps its request's trace open, and shows it the data.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;

use super::Trace;
use crate::http::response::Body;

/// Unlike `BodyExt::map_frame`, this keeps the size hint, on which compression and `Content-Length` depend.
pub(super) fn observe(body: Body, trace: Arc<Trace>) -> Body {
    Observed { body, trace }.boxed_unsync()
}

struct Observed {
    body: Body,
    trace: Arc<Trace>,
}

impl http_body::Body for Observed {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &polled
            && let Some(chunk) = frame.data_ref()
        {
            self.trace.record_response_chunk(chunk);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
