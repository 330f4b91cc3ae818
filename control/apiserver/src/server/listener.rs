//! TLS and HTTP.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use corten_base::{ConnectionLimiter, ConnectionSlot, LingeringBody};
use futures::future::{BoxFuture, FutureExt};
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, VARY};
use http::{HeaderValue, Method};
use http_body::Body as _;
use http_body_util::BodyExt;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::Server;
use super::coalescing::Coalescing;
use crate::authn::Peer;
use crate::http::chunked::Gzip;
use crate::http::response::{Body, Response};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum body size for gzip compression, as upstream.
const GZIP_THRESHOLD: u64 = 128 << 10;

impl Server {
    /// Serves until `cancel` fires.
    pub fn serve(
        self: Arc<Self>,
        listener: TcpListener,
        tls: Arc<rustls::ServerConfig>,
        cancel: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        async move {
            let (acceptor, limiter) = (TlsAcceptor::from(tls), ConnectionLimiter::default());
            corten_base::accept(&listener, "the API server", &cancel, |stream| {
                limiter.spawn(stream, |stream, visit| {
                    Arc::clone(&self).connection(stream, visit, acceptor.clone(), cancel.clone())
                });
            })
            .await;
            self.stop();
        }
        .boxed()
    }

    async fn connection(
        self: Arc<Self>,
        stream: TcpStream,
        visit: Arc<ConnectionSlot>,
        acceptor: TlsAcceptor,
        cancel: CancellationToken,
    ) {
        let Ok(address) = stream.peer_addr().map(|address| address.ip().to_canonical()) else { return };
        let (stream, tracked) = self.revocations().track(stream);
        let Ok(Ok(stream)) = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await else { return };
        let peer = Arc::new(Peer::new(stream.get_ref().1.peer_certificates().unwrap_or_default(), address, tracked));
        let certificate = self.classify_certificate(stream.get_ref().1.peer_certificates());
        let service = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
            let (server, peer, visit) = (Arc::clone(&self), Arc::clone(&peer), Arc::clone(&visit));
            // Boxed, because a watch would keep this future's memory until it ends.
            async move {
                let mut request = LingeringBody::wrap(request);
                if let Some(certificate) = certificate {
                    request.extensions_mut().insert(certificate);
                }
                let (is_head, unread) = (request.method() == Method::HEAD, request.body_mut().unread());
                let response = server.respond(&peer, &visit, request).await;
                unread.discard_briefly().await;
                Ok::<_, Infallible>(if is_head { without_body(response) } else { response })
            }
            .boxed()
        });
        let mut builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
        builder.http2().max_concurrent_streams(250);
        // HTTP/1.1 makes large writes by itself, and an upgrade moves the stream to another task.
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
        let stream = Coalescing::new(stream, is_http2);
        let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream.clone()), service);
        tokio::pin!(connection);
        tokio::select! {
            () = stream.drive(connection.as_mut()) => {}
            () = cancel.cancelled() => {
                // Let in-flight requests finish; watches end because the server is stopping.
                connection.as_mut().graceful_shutdown();
                let _ = tokio::time::timeout(Duration::from_secs(1), stream.drive(connection)).await;
            }
        }
    }
}

/// Prepares the response to a HEAD request. hyper omits its body only over HTTP/1.1, and HTTP/2 clients reject one.
fn without_body(mut response: Response) -> Response {
    if let Some(length @ 1..) = response.body().size_hint().exact() {
        response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(length));
    }
    response.map(|_| Body::default())
}

/// Compresses a large response of known size. Streams such as watches are not compressed.
pub(super) fn compressed(response: Response) -> Response {
    let large = response.body().size_hint().exact().is_some_and(|size| size >= GZIP_THRESHOLD);
    if !large || response.headers().contains_key(CONTENT_ENCODING) {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    parts.headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    parts.headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    parts.headers.remove(CONTENT_LENGTH);
    Response::from_parts(parts, Gzip::new(body).boxed_unsync())
}
