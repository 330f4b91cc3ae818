//! The etcd v3 API of the store: KV, Watch, Lease, the member list, status and alarms.
//!
//! One module per gRPC service. `txn` validates and converts transactions, `range` evaluates reads, and `errors` has
//! the codes and messages that etcd's clients match on.
//!
//! Architecture invariant: this crate keeps no state beyond a stream's watches, and uses only the store's public API.

mod errors;
mod kv;
mod lease;
mod members;
mod range;
mod txn;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use corten_base::{ConnectionLimiter, accept};
use corten_grpc::etcd::cluster_server::ClusterServer;
use corten_grpc::etcd::kv_server::KvServer;
use corten_grpc::etcd::lease_server::LeaseServer;
use corten_grpc::etcd::maintenance_server::MaintenanceServer;
use corten_grpc::etcd::watch_server::WatchServer;
use corten_grpc::tonic::service::Routes;
use corten_revocation::Revocations;
use corten_revocation::certificate::Holder;
use corten_store::Store;
use futures::future::BoxFuture;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// etcd's default limit for a write, and the size of a watch response's fragments.
const MAX_REQUEST_BYTES: usize = 3 << 19;
const MAX_STREAMS: u32 = 4096;
/// Interval of the pings that detect a client which is gone.
const KEEPALIVE: Duration = Duration::from_secs(60);

/// This server, as the member list shows it.
#[derive(Clone, Debug)]
pub struct LocalMember {
    /// Its name.
    pub name: String,
    /// The URL at which clients reach this API.
    pub client_url: String,
}

/// Implements all the services.
#[derive(Clone)]
struct Server {
    store: Store,
    member: LocalMember,
}

/// Serves the API until `cancel` fires. `tls` must accept only authorized clients: they may read and write every key.
pub fn serve(
    store: Store,
    listener: TcpListener,
    tls: Arc<rustls::ServerConfig>,
    revocations: Arc<Revocations>,
    member: LocalMember,
    cancel: CancellationToken,
) -> BoxFuture<'static, ()> {
    let server = Arc::new(Server { store, member });
    let routes = Routes::new(KvServer::from_arc(Arc::clone(&server)))
        .add_service(WatchServer::from_arc(Arc::clone(&server)))
        .add_service(LeaseServer::from_arc(Arc::clone(&server)))
        .add_service(ClusterServer::from_arc(Arc::clone(&server)))
        .add_service(MaintenanceServer::from_arc(server))
        .prepare();
    let mut tls = Arc::unwrap_or_clone(tls);
    tls.alpn_protocols = vec![b"h2".to_vec()];
    let (acceptor, limiter) = (TlsAcceptor::from(Arc::new(tls)), ConnectionLimiter::default());
    Box::pin(async move {
        let handle = |stream: TcpStream| {
            let (acceptor, routes, cancel) = (acceptor.clone(), routes.clone(), cancel.clone());
            let revocations = Arc::clone(&revocations);
            limiter.spawn(stream, |stream, slot| async move {
                let _ = stream.set_nodelay(true);
                let (stream, tracked) = revocations.track(stream);
                let stream = match acceptor.accept(stream).await {
                    Ok(stream) => stream,
                    Err(error) => {
                        return tracing::debug!(%error, client = %slot.address(), "etcd API: handshake failed");
                    }
                };
                let holder = stream.get_ref().1.peer_certificates().and_then(|chain| Holder::from_der(chain.first()?));
                if holder.is_some_and(|holder| !revocations.admit(&tracked, &holder.name, holder.generation)) {
                    return tracing::debug!(client = %slot.address(), "etcd API: the certificate is revoked");
                }
                slot.mark_authenticated();
                let connection = http2::Builder::new(TokioExecutor::new())
                    .timer(TokioTimer::new())
                    .keep_alive_interval(KEEPALIVE)
                    .max_concurrent_streams(MAX_STREAMS)
                    .serve_connection(TokioIo::new(stream), TowerToHyperService::new(routes));
                if let Some(Err(error)) = cancel.run_until_cancelled(connection).await {
                    tracing::debug!(%error, client = %slot.address(), "etcd API: connection failed");
                }
            });
        };
        accept(&listener, "the etcd API", &cancel, handle).await;
    })
}
