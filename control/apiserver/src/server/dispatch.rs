//! The path of a request between authentication and its handler: impersonation, flow control, authorization, reading
//! the body, and on the way back metrics and transcoding.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use corten_api::status::Status;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body_util::BodyExt;

use super::Server;
use crate::authz::impersonate::impersonate;
use crate::authz::{self, Attributes};
use crate::encoding::transcode::transcode;
use crate::flow_control::{Flow, Permit};
use crate::handlers;
use crate::http::negotiate::OutputFormat;
use crate::http::request::{PeerAddress, Query, Request, decode_path, drain_body, read_with_timeout};
use crate::http::response::{self, Response};
use crate::http::route::{Route, route};
use crate::identity::Identity;
use crate::metrics::Labels;

impl Server {
    /// Handles a request whose authentication gave `user`.
    pub(super) async fn handle<B>(&self, user: Result<Identity, Status>, request: http::Request<B>) -> Response
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let query = Query::parse(request.uri().query());
        let format = OutputFormat::from_request(request.headers(), &query);
        let response = match user {
            Ok(user) => self.dispatch(parse(user, query, request)).await,
            Err(status) => response::status(&status),
        };
        transcode(format, response).await
    }

    // Boxed and not generic, so that the handlers are compiled once for all body types.
    fn dispatch(&self, request: Request) -> BoxFuture<'_, Response> {
        async move {
            let path = request.path.clone();
            // A panic must fail one request, not the connection with all its streams.
            AssertUnwindSafe(self.instrumented(request)).catch_unwind().await.unwrap_or_else(|_| {
                tracing::error!(path, "request handler panicked");
                response::status(&Status::internal("this request caused a panic"))
            })
        }
        .boxed()
    }

    async fn instrumented(&self, request: Request) -> Response {
        let route = route(&request.path);
        let verb = match &route {
            Ok(Route::Resource(target)) => handlers::verb(&request, target),
            _ => Ok(""),
        };
        let timer = self.handlers.metrics.begin(match (&route, &verb) {
            (Ok(Route::Resource(target)), Ok(verb)) => Labels::for_resource(verb, &request, target),
            _ => Labels::for_path(&request),
        });
        let mut flow = None;
        let result = self.filter_and_handle(request, route, verb, &mut flow).await;
        let mut response = result.unwrap_or_else(|status| response::status(&status));
        if let Some(flow) = flow {
            flow.add_headers(&mut response);
        }
        timer.finish(response)
    }

    async fn filter_and_handle(
        &self,
        mut request: Request,
        route: Result<Route, Status>,
        verb: Result<&'static str, Status>,
        flow: &mut Option<Arc<Flow>>,
    ) -> Result<Response, Status> {
        let proxied = route.as_ref().is_ok_and(Route::is_proxy);
        let accepted = self.run_filters(&mut request, flow).await;
        if !proxied && let Some(incoming) = request.take_incoming() {
            match accepted {
                Ok(_) => request.body = read_with_timeout(incoming).await?,
                Err(_) => drain_body(incoming).await,
            }
        }
        let _seat = accepted?;
        // Routing errors are reported after authorization, so that they reveal nothing about what is served.
        match route? {
            Route::Resource(target) => self.handlers.resource(request, target, verb?).await,
            Route::Other => self.handlers.non_resource(&request).await,
        }
    }

    /// Impersonation, flow control and authorization. They need only the request head, so the body of a rejected
    /// request is never buffered.
    async fn run_filters(&self, request: &mut Request, flow: &mut Option<Arc<Flow>>) -> Result<Option<Permit>, Status> {
        let authorizer = &self.handlers.authorizer;
        let attributes = Attributes::from_request(&request.method, &request.path, &request.query);
        if let Some(impersonated) = impersonate(authorizer, &request.user, &mut request.headers, &attributes)? {
            request.user = impersonated;
        }
        *flow = self.handlers.flows.classify(&request.user, &attributes);
        let seat = match flow {
            Some(flow) => Some(flow.acquire(&request.user, &attributes).await?),
            None => None,
        };
        authz::authorize_request(authorizer, &request.user, &attributes)?;
        Ok(seat)
    }
}

fn parse<B>(user: Identity, query: Query, mut request: http::Request<B>) -> Request
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let upgrade = request.headers().contains_key(http::header::UPGRADE).then(|| hyper::upgrade::on(&mut request));
    let (parts, incoming) = request.into_parts();
    Request {
        path: decode_path(parts.uri.path()),
        query,
        method: parts.method,
        uri: parts.uri,
        headers: parts.headers,
        body: Bytes::new(),
        incoming: Some(incoming.map_err(Into::into).boxed_unsync()).into(),
        user,
        peer: parts.extensions.get::<PeerAddress>().map(|peer| peer.0),
        upgrade,
    }
}
