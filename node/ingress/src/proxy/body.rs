//! Streams the bodies of requests and responses, within the route's limits.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use corten_base::{LingeringBody, chain};
use corten_routes::Limits;
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use parking_lot::Mutex;
use tokio::time::{Instant, Sleep};

use super::exchange::Exchange;
use super::pool::Upstream;
use super::response::Failure;

type Polled = Poll<Option<io::Result<Frame<Bytes>>>>;

/// The body of a request from a client.
pub(super) type ClientBody = LingeringBody<Incoming>;

/// The state of a request body, which is sent while the response is awaited.
struct Upload {
    last_progress: Instant,
    waits_for_client: bool,
    failure: Option<Failure>,
}

/// The body of a request to a backend.
#[derive(Default)]
pub(super) struct RequestBody(Option<Box<Uploading>>);

struct Uploading {
    body: ClientBody,
    received: u64,
    limit: u64,
    upload: Arc<Mutex<Upload>>,
}

/// The timeouts of an exchange with a backend.
pub(super) struct Deadline {
    idle: Duration,
    end: Option<Instant>,
    /// When the proxy began to wait for the backend; `None` while it does not.
    waiting_since: Option<Instant>,
    upload: Option<Arc<Mutex<Upload>>>,
    timer: Option<Pin<Box<Sleep>>>,
}

impl RequestBody {
    /// Returns the body, and the deadline that its progress extends.
    pub(super) fn new(
        body: ClientBody,
        limit: u64,
        limits: &Limits,
        now: Instant,
    ) -> Result<(Self, Deadline), Failure> {
        if body.size_hint().lower() > limit {
            return Err(too_large(limit));
        }
        let upload = || Arc::new(Mutex::new(Upload { last_progress: now, waits_for_client: false, failure: None }));
        let upload = (!body.is_end_stream()).then(upload);
        let body = Self(upload.clone().map(|upload| Box::new(Uploading { body, received: 0, limit, upload })));
        let end = limits.total.map(|total| now + total);
        Ok((body, Deadline { idle: limits.idle, end, waiting_since: Some(now), upload, timer: None }))
    }
}

fn too_large(limit: u64) -> Failure {
    Failure::new(413, format!("the request body is larger than the route's proxy-body-size of {limit} bytes"))
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let Some(Uploading { body, received, limit, upload }) = self.0.as_deref_mut() else { return Poll::Ready(None) };
        let (polled, mut upload) = (Pin::new(body).poll_frame(cx), upload.lock());
        upload.waits_for_client = polled.is_pending();
        upload.failure = Some(match ready!(polled).map(|frame| frame.map(Frame::into_data)) {
            // Trailers are dropped, because some backends merge them into the headers.
            None | Some(Ok(Err(_))) => return Poll::Ready(None),
            Some(Ok(Ok(data))) if *received + data.len() as u64 <= *limit => {
                *received += data.len() as u64;
                upload.last_progress = Instant::now();
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            Some(Ok(Ok(_))) => too_large(*limit),
            Some(Err(error)) => Failure::new(400, "the request body is incomplete or invalid").because(chain(&error)),
        });
        Poll::Ready(Some(Err(io::ErrorKind::InvalidData.into())))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|uploading| uploading.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or(SizeHint::with_exact(0), |uploading| uploading.body.size_hint())
    }
}

impl Deadline {
    /// Polls the timeouts while the backend is awaited.
    pub(super) fn poll_expired(&mut self, cx: &mut Context<'_>) -> Poll<Failure> {
        let since = *self.waiting_since.get_or_insert_with(Instant::now);
        let upload = self.upload.as_ref().map(|upload| upload.lock());
        let idle_end = upload.as_ref().map_or(since, |upload| since.max(upload.last_progress)) + self.idle;
        let end = self.end.map_or(idle_end, |end| end.min(idle_end));
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(end)));
        if timer.deadline() != end {
            timer.as_mut().reset(end);
        }
        ready!(timer.as_mut().poll(cx));
        Poll::Ready(match upload.is_some_and(|upload| upload.waits_for_client) {
            true => Failure::new(408, "the request body did not arrive in time"),
            false => Failure::new(504, "the backend did not respond in time"),
        })
    }

    pub(super) fn record_progress(&mut self) {
        self.waiting_since = None;
    }

    /// Returns the client's fault, if that is what ended the exchange.
    pub(super) fn upload_failure(&self) -> Option<Failure> {
        self.upload.as_ref()?.lock().failure.take()
    }
}

/// The source of a response body.
pub(super) enum Content {
    Local(Option<Bytes>),
    Backend(Box<Download>),
}

pub(super) struct Download {
    pub(super) body: Incoming,
    pub(super) deadline: Deadline,
    pub(super) upstream: Upstream,
    pub(super) has_ended: bool,
}

/// The body of a response to a client.
pub(super) struct ResponseBody {
    pub(super) content: Content,
    pub(super) exchange: Box<Exchange>,
}

impl Download {
    fn poll(&mut self, cx: &mut Context<'_>) -> Polled {
        let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(cx) else {
            return self.deadline.poll_expired(cx).map(|failure| Some(Err(io::Error::other(failure.message))));
        };
        self.deadline.record_progress();
        self.has_ended = frame.as_ref().is_none_or(|frame| frame.as_ref().is_ok_and(Frame::is_trailers));
        Poll::Ready(frame.map(|frame| frame.map_err(io::Error::other)))
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Polled {
        let polled = match &mut self.content {
            Content::Local(data) => Poll::Ready(data.take().map(Frame::data).map(Ok)),
            Content::Backend(download) => download.poll(cx),
        };
        self.exchange.set_waiting(polled.is_pending());
        match &polled {
            Poll::Ready(Some(Ok(frame))) => self.exchange.bytes += frame.data_ref().map_or(0, Bytes::len) as u64,
            Poll::Ready(Some(Err(error))) => self.exchange.error = Some(chain(error).into()),
            _ => {}
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Local(data) => data.is_none(),
            Content::Backend(download) => download.has_ended || download.body.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Local(data) => SizeHint::with_exact(data.as_ref().map_or(0, Bytes::len) as u64),
            Content::Backend(download) => download.body.size_hint(),
        }
    }
}

impl Drop for ResponseBody {
    fn drop(&mut self) {
        if self.is_end_stream()
            && let Content::Backend(download) = std::mem::replace(&mut self.content, Content::Local(None))
        {
            self.exchange.connection.worker.pool.release(download.upstream);
        }
    }
}
