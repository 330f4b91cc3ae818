//! One gRPC connection to one etcd member.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_grpc::etcd::kv_client::KvClient;
use corten_grpc::etcd::lease_client::LeaseClient;
use corten_grpc::etcd::watch_client::WatchClient;
use corten_grpc::etcd::{KeyValue, RangeRequest, ResponseHeader};
use corten_grpc::tonic::metadata::MetadataValue;
use corten_grpc::tonic::transport::{self, Channel};
use corten_grpc::tonic::{Request, Response, Status};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;

use super::record;
use crate::endpoint::Endpoint;

/// Time for connecting or for a small read, after which the next member is tried.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1500);
/// Time for a page of keys or a batch of writes.
pub(super) const BULK_TIMEOUT: Duration = Duration::from_secs(30);
/// etcd closes a connection that pings more often than every 5 s.
const KEEPALIVE: Duration = Duration::from_secs(10);
const WINDOW_BYTES: u32 = 4 << 20;
/// Room for a page of the largest values.
const MAX_RESPONSE_BYTES: usize = 1 << 30;

/// A connection. It never reconnects, because the mirror must first check what the member holds.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    channel: Channel,
    /// Cancelled when a request failed, so that the mirror moves on to the next member.
    pub(super) broken: CancellationToken,
}

/// The connection was closed before the request.
#[derive(Debug, thiserror::Error)]
#[error("the connection is closed")]
struct Closed;

impl Connection {
    pub(super) async fn open(endpoint: &Endpoint, tls: Option<&Arc<rustls::ClientConfig>>) -> Result<Self, String> {
        let connect = async {
            let tcp = TcpStream::connect((&*endpoint.host.to_str(), endpoint.port)).await?;
            tcp.set_nodelay(true)?;
            let mut stream = Some(match tls.filter(|_| endpoint.is_tls()) {
                Some(tls) => {
                    let handshake = TlsConnector::from(Arc::clone(tls)).connect(endpoint.host.clone(), tcp).await;
                    Either::Left(handshake.map_err(|error| io::Error::other(format!("TLS handshake failed: {error}")))?)
                }
                None => Either::Right(tcp),
            });
            let connector =
                tower::service_fn(move |_| std::future::ready(stream.take().map(TokioIo::new).ok_or(Closed)));
            let channel = transport::Endpoint::from_shared(format!("http://{}", endpoint.authority()))?
                .http2_keep_alive_interval(KEEPALIVE)
                .keep_alive_timeout(KEEPALIVE)
                .initial_stream_window_size(WINDOW_BYTES)
                .initial_connection_window_size(2 * WINDOW_BYTES);
            Ok::<_, Box<dyn Error + Send + Sync>>(channel.connect_with_connector(connector).await?)
        };
        match tokio::time::timeout(ATTEMPT_TIMEOUT, Box::pin(connect)).await {
            Ok(Ok(channel)) => Ok(Self { channel, broken: CancellationToken::new() }),
            Ok(Err(error)) => Err(root_cause(&*error).to_string()),
            Err(_) => Err("timed out connecting".to_owned()),
        }
    }

    pub(super) fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(MAX_RESPONSE_BYTES)
    }

    pub(super) fn watch(&self) -> WatchClient<Channel> {
        WatchClient::new(self.channel.clone()).max_decoding_message_size(MAX_RESPONSE_BYTES)
    }

    pub(super) fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel.clone())
    }

    /// Reads the cluster record and etcd's revision. The read is linearizable.
    pub(super) async fn record(&self) -> Result<(i64, Option<KeyValue>), Status> {
        let range = RangeRequest { key: Bytes::from_static(record::KEY), ..RangeRequest::default() };
        let mut response = within(ATTEMPT_TIMEOUT, self.kv().range(request(range))).await?;
        Ok((revision(response.header), response.kvs.pop()))
    }
}

/// Wraps a message. A member without a leader rejects it at once, and ends it if it is a stream.
pub(super) fn request<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    request
}

/// Waits for a response.
pub(super) async fn within<T>(
    timeout: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    let response = tokio::time::timeout(timeout, call).await.map_err(|_| Status::deadline_exceeded("timed out"))?;
    response.map(Response::into_inner)
}

pub(super) fn revision(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// Whether a request certainly did not reach etcd's log, so that it may be sent again.
pub(super) fn was_not_proposed(status: &Status) -> bool {
    matches!(status.message(), "etcdserver: no leader" | "etcdserver: too many requests" | "raft proposal dropped")
        || root_cause(status).is::<Closed>()
}

/// Returns etcd's message, or the cause of a transport error.
pub(super) fn describe(status: &Status) -> String {
    status.source().map_or_else(|| status.message().to_owned(), |source| root_cause(source).to_string())
}

fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error)
}
