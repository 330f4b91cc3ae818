//! Admin access to the API over a root-only Unix socket. It lets `status` query the cluster from any network namespace
//! and without certificates. On a worker, requests have the permissions of its node.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use corten_admin_api::{Route, routes};
use corten_base::LingeringBody;
use http::StatusCode;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use kube::client::Body;
use tokio::net::UnixListener;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

/// Serves until `cancel` fires.
pub(crate) async fn serve<S, B>(listener: UnixListener, service: S, cancel: CancellationToken)
where
    S: tower::Service<
            http::Request<LingeringBody<Incoming>>,
            Response = http::Response<B>,
            Error = Infallible,
            Future: Send,
        > + Clone
        + Send
        + Sync
        + 'static,
    B: hyper::body::Body<Data = Bytes, Error: Into<tower::BoxError>> + Send + 'static,
{
    let service = service.map_request(|request| {
        let mut request = LingeringBody::wrap(request);
        request.body_mut().mark_authenticated();
        request
    });
    corten_base::accept(&listener, "the control socket", &cancel, |stream| {
        let (service, cancel) = (TowerToHyperService::new(service.clone()), cancel.clone());
        tokio::spawn(async move {
            let server = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
            let _ =
                cancel.run_until_cancelled(server.serve_connection_with_upgrades(TokioIo::new(stream), service)).await;
        });
    })
    .await;
}

/// Whether any server can respond to a request. The others report on this server, or upgrade the connection.
pub(crate) fn concerns_cluster<B>(request: &http::Request<B>) -> bool {
    let path = request.uri().path();
    match path.strip_prefix(routes::PREFIX).and_then(|rest| Route::named(rest.split('/').next()?)) {
        Some(routes::ALERTS | routes::HISTORY | routes::LOGS | routes::METRICS | routes::SCHEDULING | routes::WHY) => {
            true
        }
        Some(routes::USERS | routes::REMOVE_NODE) => true,
        Some(routes::CONFIG | routes::MEMBERS) => request.method() != http::Method::GET,
        _ => path.starts_with("/api") && !request.headers().contains_key(http::header::UPGRADE),
    }
}

/// Serves the routes for which `local` has a document itself, and forwards other reads to the API server.
pub(crate) async fn serve_worker(
    listener: UnixListener,
    client: kube::Client,
    local: impl Fn(Route) -> Option<serde_json::Value> + Send + Sync + 'static,
    cancel: CancellationToken,
) {
    let respond = |code: StatusCode, document: serde_json::Value| {
        let mut response = http::Response::new(Body::from(document.to_string().into_bytes()));
        *response.status_mut() = code;
        response
    };
    let failure = move |code: StatusCode, message: String| {
        respond(
            code,
            serde_json::json!({"kind": "Status", "status": "Failure", "code": code.as_u16(), "message": message}),
        )
    };
    let local = Arc::new(local);
    let service = tower::service_fn(move |request: http::Request<LingeringBody<Incoming>>| {
        let (client, local) = (client.clone(), Arc::clone(&local));
        let route = request.uri().path().strip_prefix(routes::PREFIX).and_then(Route::named);
        async move {
            Ok(if request.method() != http::Method::GET {
                failure(StatusCode::METHOD_NOT_ALLOWED, "the control socket of a worker is read-only".to_owned())
            } else if let Some(document) = route.and_then(&*local) {
                respond(StatusCode::OK, document)
            } else {
                let mut forwarded = http::Request::new(Body::empty());
                *forwarded.uri_mut() = request.uri().clone();
                client.send(forwarded).await.unwrap_or_else(|error| failure(StatusCode::BAD_GATEWAY, error.to_string()))
            })
        }
    });
    serve(listener, service, cancel).await;
}
