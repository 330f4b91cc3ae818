//! Sends a server's own requests to the other servers while it cannot use the store.
//!
//! Its clients are in process, and would otherwise keep a stale view of the cluster for as long as the fault lasts.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_api::status::Status;
use corten_base::Clock;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, BodyStream, Full, Limited, StreamBody};
use hyper::body::Body;
use tokio::sync::watch;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, Service, ServiceExt};

use crate::ServerUrl;
use crate::connection::{Connection, EpochRule, RESPONSE_TIMEOUT};

/// Reading it needs a quorum.
const PROBE_PATH: &str = "/api/v1/namespaces/default";
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Above the API server's own limit.
const MAX_REQUEST_BYTES: usize = 4 << 20;

type ResponseBody = UnsyncBoxBody<Bytes, BoxError>;

/// The credentials with which a request reaches another server.
#[derive(Clone, Copy)]
pub enum Caller {
    /// This machine's node.
    Node,
    /// The administrator.
    Admin,
}

/// Chooses between this server and the others.
pub struct Fallback {
    own: ServerUrl,
    /// By [`Caller`].
    tls: [Arc<rustls::ClientConfig>; 2],
    clock: Clock,
    others: watch::Sender<Vec<ServerUrl>>,
    /// The connections in use, by [`Caller`].
    remote: watch::Sender<Option<[Arc<Connection>; 2]>>,
}

impl Fallback {
    /// Creates the fallback of the server at `own`. It connects to nothing while that is healthy.
    #[must_use]
    pub fn new(
        own: ServerUrl,
        node_tls: Arc<rustls::ClientConfig>,
        admin_tls: Arc<rustls::ClientConfig>,
        clock: Clock,
    ) -> Arc<Self> {
        let tls = [node_tls, admin_tls];
        Arc::new(Self { own, tls, clock, others: watch::Sender::default(), remote: watch::Sender::default() })
    }

    /// Sets the cluster's servers.
    pub fn set_servers(&self, mut servers: Vec<ServerUrl>) {
        servers.retain(|url| *url != self.own);
        self.others.send_replace(servers.clone());
        self.remote.borrow().iter().flatten().for_each(|connection| connection.set_alternatives(servers.clone()));
    }

    /// Follows the health of this server until that channel closes. `epoch` returns the epoch of its store.
    pub async fn run(&self, mut is_healthy: watch::Receiver<bool>, epoch: impl Fn() -> Option<u64>) {
        while is_healthy.wait_for(|is_healthy| !is_healthy).await.is_ok() {
            let switch = async {
                let (url, epoch) = self.find_server(&epoch).await;
                tracing::warn!(%url, "this server cannot use the store; its node now uses the other servers");
                let connections = [Caller::Node, Caller::Admin].map(|caller| self.connection(&url, caller, epoch));
                connections.iter().for_each(|connection| connection.set_alternatives(self.others.borrow().clone()));
                self.remote.send_replace(Some(connections));
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = switch => {}
                () = is_healthy.wait_for(|is_healthy| *is_healthy).map(drop) => {}
            }
            if self.remote.send_if_modified(|remote| remote.take().is_some()) {
                tracing::info!("the node uses this server again");
            }
        }
    }

    /// Waits for a server that has a quorum. Without one, the local copy is as current as any.
    async fn find_server(&self, epoch: impl Fn() -> Option<u64>) -> (ServerUrl, u64) {
        loop {
            let probe = async |url: ServerUrl| {
                let epoch = epoch()?;
                let connection = self.connection(&url, Caller::Admin, epoch);
                let request = connection.send(PROBE_PATH, Request::new(kube::client::Body::empty()));
                let response = tokio::time::timeout(RESPONSE_TIMEOUT, request).await.ok()?.ok()?;
                response.status().is_success().then_some((url, epoch))
            };
            let others = self.others.borrow().clone();
            let mut probes: FuturesUnordered<_> = others.into_iter().map(probe).collect();
            while let Some(result) = probes.next().await {
                if let Some(found) = result {
                    return found;
                }
            }
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }

    fn connection(&self, url: &ServerUrl, caller: Caller, epoch: u64) -> Arc<Connection> {
        let connection = Connection::new(url, Arc::clone(&self.tls[caller as usize]), None, &self.clock);
        connection.epoch.get_or_init(|| EpochRule::Exactly(epoch));
        connection
    }

    /// Wraps an in-process service. The requests that `may_forward` accepts follow the choice of the server. When that
    /// changes, their reads end, so that watches resume on the other side.
    pub fn service<S, In, Out>(
        self: &Arc<Self>,
        local: S,
        caller: Caller,
        may_forward: fn(&Request<In>) -> bool,
    ) -> BoxCloneSyncService<Request<In>, Response<ResponseBody>, Infallible>
    where
        S: Service<Request<In>, Response = Response<Out>, Error = Infallible, Future: Send>,
        S: Clone + Send + Sync + 'static,
        In: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
        Out: Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        let fallback = Arc::clone(self);
        BoxCloneSyncService::new(tower::service_fn(move |request: Request<In>| {
            let mut route = fallback.remote.subscribe();
            let may_forward = may_forward(&request);
            let is_repeatable = may_forward && request.method() == Method::GET;
            let remote = route.borrow_and_update().as_ref().map(|all| Arc::clone(&all[caller as usize]));
            let response = match remote.filter(|_| may_forward) {
                Some(connection) => forward(connection, caller, request).boxed(),
                None => local.clone().oneshot(request).map(|Ok(response)| response.map(erase)).boxed(),
            };
            async move {
                if !is_repeatable {
                    return Ok(response.await);
                }
                let mut switched = async move { drop(route.changed().await) }.boxed();
                let response = tokio::select! {
                    biased;
                    response = response => response,
                    () = &mut switched => return Ok(unavailable("this server's node has switched to another server")),
                };
                Ok(response.map(|body| StreamBody::new(BodyStream::new(body).take_until(switched)).boxed_unsync()))
            }
        }))
    }
}

async fn forward<In>(connection: Arc<Connection>, caller: Caller, request: Request<In>) -> Response<ResponseBody>
where
    In: Body<Data = Bytes, Error: Into<BoxError>>,
{
    let (mut head, body) = request.into_parts();
    let body = match Limited::new(body, MAX_REQUEST_BYTES).collect().await {
        Ok(body) => body.to_bytes(),
        Err(error) => return respond(&Status::bad_request(format!("cannot read the request: {error}"))),
    };
    let target = std::mem::take(&mut head.uri);
    head.headers.remove(http::header::HOST);
    // The connection has the server's certificate, which no revocation ends.
    if matches!(caller, Caller::Admin) && !head.headers.contains_key("impersonate-user") {
        head.headers.insert("impersonate-user", HeaderValue::from_static("kubernetes-admin"));
        head.headers.insert("impersonate-group", HeaderValue::from_static("system:masters"));
    }
    let target = target.path_and_query().map_or("/", |target| target.as_str());
    match connection.send(target, Request::from_parts(head, body.into())).await {
        Ok(response) => response.map(erase),
        Err(error) => unavailable(&error.message),
    }
}

fn erase(body: impl Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static) -> ResponseBody {
    body.map_err(Into::into).boxed_unsync()
}

fn unavailable(message: &str) -> Response<ResponseBody> {
    respond(&Status::failure(503, "ServiceUnavailable", message))
}

fn respond(status: &Status) -> Response<ResponseBody> {
    let mut response = Response::new(erase(Full::<Bytes>::from(status.to_json().to_string())));
    *response.status_mut() = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
