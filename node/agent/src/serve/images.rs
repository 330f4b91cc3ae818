//! Serves imported images to other nodes: authentication, concurrency limits and streaming. The image service decides
//! what may be read.
//!
//! Only a node's client certificate is accepted. The API server is not asked, so this works while it is unreachable.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_base::ConnectionSlot;
use http::header::{ALLOW, CONTENT_LENGTH, RANGE};
use http::{HeaderValue, Method, Request, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use tokio::io::AsyncReadExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;

use super::auth::User;
use super::{Body, HttpResponse, Node, text};
use crate::ports::SharedResponse;

/// Path of the kubelet API below which a node serves its imported images.
pub const SHARED_IMAGES_PATH: &str = "/corten/images";

/// Requests that read the store's references at a time.
const MAX_LOOKUPS: usize = 8;
/// Bodies longer than one chunk that are sent at a time.
const MAX_TRANSFERS: usize = 16;
const CHUNK_BYTES: usize = 128 << 10;
/// Time that a request waits for its turn; shorter than the client's timeout.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(20);
/// Time after which a client that reads nothing loses its turn.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Concurrency limits of the image endpoints.
pub(super) struct Limits {
    lookups: Semaphore,
    transfers: Arc<Semaphore>,
}

impl Default for Limits {
    fn default() -> Self {
        Self { lookups: Semaphore::new(MAX_LOOKUPS), transfers: Semaphore::new(MAX_TRANSFERS).into() }
    }
}

/// Returns the path and query below [`SHARED_IMAGES_PATH`]; `None` for a request to another endpoint.
pub(super) fn target<B>(request: &Request<B>) -> Option<&str> {
    request.uri().path_and_query()?.as_str().strip_prefix(SHARED_IMAGES_PATH).filter(|rest| rest.starts_with('/'))
}

/// Responds to a request for `target`. `user` comes from the connection's client certificate.
pub(super) async fn handle(
    node: &Node,
    user: Option<&User>,
    slot: &ConnectionSlot,
    target: &str,
    request: &Request<impl Sync>,
) -> HttpResponse {
    let Some(user) = user else { return text(StatusCode::UNAUTHORIZED, "Unauthorized") };
    let images = &node.config.images;
    match user.node_name() {
        Some(name) if images.is_peer(name).await => slot.mark_authenticated(),
        _ => return text(StatusCode::FORBIDDEN, "Forbidden: images are served only to the cluster's current nodes"),
    }
    if ![Method::GET, Method::HEAD].contains(request.method()) {
        let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "images are read-only");
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return response;
    }
    let busy = || text(StatusCode::SERVICE_UNAVAILABLE, "too many image requests");
    let range = request.headers().get(RANGE).and_then(|range| range.to_str().ok());
    let Ok(Ok(permit)) = timeout(QUEUE_TIMEOUT, node.image_limits.lookups.acquire()).await else { return busy() };
    let SharedResponse { status, headers, body } = match images.serve_shared(target, range).await {
        Ok(response) => response,
        Err(error) => {
            tracing::warn!(%error, "cannot serve an image to another node");
            return text(StatusCode::INTERNAL_SERVER_ERROR, error.message);
        }
    };
    drop(permit);
    let mut response = text(StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), "");
    for (name, value) in headers {
        if let Ok(value) = HeaderValue::try_from(value) {
            response.headers_mut().insert(name, value);
        }
    }
    let Some((file, length)) = body else { return response };
    response.headers_mut().insert(CONTENT_LENGTH, length.into());
    if request.method() == Method::GET {
        let mut permit = None;
        if length > CHUNK_BYTES as u64 {
            let turn = Arc::clone(&node.image_limits.transfers).acquire_owned();
            let Ok(Ok(granted)) = timeout(QUEUE_TIMEOUT, turn).await else { return busy() };
            permit = Some(granted);
        }
        *response.body_mut() = stream(file, permit);
    }
    response
}

/// Streams the rest of a file. A separate task holds the permit, so that a stalled client cannot keep it.
fn stream(file: std::fs::File, permit: Option<OwnedSemaphorePermit>) -> Body {
    let (sender, mut receiver) = mpsc::channel::<io::Result<Frame<Bytes>>>(1);
    tokio::spawn(async move {
        let (mut file, _permit) = (tokio::fs::File::from_std(file), permit);
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let frame = match file.read_buf(&mut chunk).await {
                Ok(0) => return,
                read => read.map(|_| Frame::data(Bytes::from(chunk))),
            };
            let is_last = frame.is_err();
            if sender.send_timeout(frame, STALL_TIMEOUT).await.is_err() || is_last {
                return;
            }
        }
    });
    BodyExt::boxed(StreamBody::new(futures::stream::poll_fn(move |context| receiver.poll_recv(context))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalled_client_loses_its_turn() {
        let file = tempfile::tempfile().expect("a file");
        file.set_len(8 * CHUNK_BYTES as u64).expect("a length");
        let transfers = Arc::new(Semaphore::new(1));
        let start = tokio::time::Instant::now();
        let body = stream(file, Arc::clone(&transfers).acquire_owned().await.ok());
        let _permit = transfers.acquire().await.expect("the permit");
        assert!(start.elapsed() >= STALL_TIMEOUT);
        assert_eq!(body.collect().await.expect("a body").to_bytes().len(), CHUNK_BYTES);
    }
}
