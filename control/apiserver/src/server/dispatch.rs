//! The path of a request between authentication and its handler: impersonation, flow control, authorization, reading
//! the body, and on the way back metrics and transcoding.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use corten_api::status::Status;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http_body_util::BodyExt;
use tracing::Instrument;

use super::Server;
use super::auditing::annotate_authorization;
use super::request_log::RequestLog;
use crate::aggregator::ApiService;
use crate::audit;
use crate::authz::impersonate::{Impersonator, impersonate};
use crate::authz::{self, Attributes, AuthzTarget};
use crate::encoding::transcode::transcode;
use crate::flow_control::{Flow, Permit};
use crate::handlers::{self, proxy};
use crate::http::negotiate::{self, OutputFormat};
use crate::http::request::{PeerAddress, Query, Request, decode_path, read_with_timeout};
use crate::http::response::{self, Response};
use crate::http::route::{Route, is_long_running, route};
use crate::http::{timeout, warnings};
use crate::identity::Identity;
use crate::metrics::{Labels, current};
use crate::storage::kinds::find_builtin;

impl Server {
    /// Handles a request whose authentication gave `user`.
    pub(super) async fn handle<B>(&self, user: Result<Identity, Status>, mut request: http::Request<B>) -> Response
    where
        B: http_body::Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let log = RequestLog::begin(request.method(), request.uri().path(), &user);
        let query = Query::parse(request.uri().query());
        let audited = self.begin_audit(&user, &mut request);
        let response = match user {
            Ok(user) => self.dispatch(parse(user, query, request)),
            Err(status) => {
                let format = OutputFormat::from_request(request.headers(), &query);
                transcode(format, response::status(&status)).boxed()
            }
        };
        let response = match audited {
            Some(audited) => audited.run(response).instrument(log.span()).await,
            None => response.instrument(log.span()).await,
        };
        log.finish(response.status());
        response
    }

    // Boxed and not generic, so that the handlers are compiled once for all body types.
    fn dispatch(&self, request: Request) -> BoxFuture<'_, Response> {
        async move {
            let path = request.path.clone();
            // A panic must fail one request, not the connection with all its streams.
            AssertUnwindSafe(current::scope(self.instrumented(request))).catch_unwind().await.unwrap_or_else(|_| {
                tracing::error!(path, "request handler panicked");
                audit::current().inspect(|trace| trace.record_panic());
                response::status(&Status::internal("this request caused a panic"))
            })
        }
        .boxed()
    }

    async fn instrumented(&self, mut request: Request) -> Response {
        let storage = self.storage();
        let remote = self.handlers.aggregator.route(&request.path);
        let route = match remote {
            Some(_) => Ok(Route::Other),
            None => route(&request.path, |group, version, plural| {
                find_builtin(group, version, plural)
                    .cloned()
                    .or_else(|| storage.kinds().find(group, version, plural).cloned())
            }),
        };
        if matches!(&route, Ok(Route::Resource(target)) if target.kind.custom().is_some()) {
            negotiate::exclude_protobuf_objects(&mut request.headers);
        }
        let format = OutputFormat::from_request(&request.headers, &request.query);
        let warnings = Arc::clone(&request.warnings);
        let verb = match &route {
            Ok(Route::Resource(target)) => handlers::verb(&request, target),
            _ => Ok(""),
        };
        let timer = self.handlers.metrics.begin(match (&route, &verb) {
            (Ok(Route::Resource(target)), Ok(verb)) => Labels::for_resource(verb, &request, target),
            _ => Labels::for_path(&request),
        });
        let mut flow = None;
        let limit = timeout::requested(&request.query)
            .filter(|_| !lasts_indefinitely(&Attributes::from_request(&request.method, &request.path, &request.query)));
        let result = match (&remote, limit) {
            (Some(service), _) => self.filter_and_forward(request, service, &mut flow).boxed().await,
            (None, None) => self.filter_and_handle(request, route, verb, &mut flow).await,
            (None, Some(limit)) => {
                let handler = self.filter_and_handle(request, route, verb, &mut flow).boxed();
                let result = tokio::time::timeout(limit, handler).await;
                result.unwrap_or_else(|_| {
                    current::mark_terminated();
                    Err(timeout::exceeded("context deadline exceeded"))
                })
            }
        };
        let response = result.unwrap_or_else(|status| {
            // Not the message, which may quote the object.
            tracing::debug!(reason = %status.reason, "request failed");
            response::status(&status)
        });
        let mut response = warnings::attach(response, &warnings.take());
        if let Some(flow) = flow {
            flow.add_headers(&mut response);
        }
        transcode(format, timer.finish(response)).await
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
        let mut share = None;
        if !proxied && let Some(incoming) = request.take_incoming() {
            let charge = |length| self.handlers.memory.charge_body(&mut share, &request.user.name, length);
            if accepted.is_ok() {
                request.body = read_with_timeout(incoming, charge).await?;
            }
            if let Some(trace) = audit::current() {
                trace.record_request(request.header(CONTENT_TYPE).unwrap_or_default(), &request.body);
            }
        }
        let seat = accepted?;
        // Routing errors are reported after authorization, so that they reveal nothing about what is served.
        match route? {
            Route::Resource(target) => {
                let mut memory = None;
                if !proxied && request.method != http::Method::GET {
                    let stored = target.name.as_ref().and_then(|_| self.storage().get_bytes(&target).ok());
                    let content_type = request.header(CONTENT_TYPE).unwrap_or_default();
                    memory =
                        self.handlers.memory.reserve(content_type, &request.body, &stored.unwrap_or_default()).await?;
                }
                self.handlers.parking.hold(seat, memory, self.handlers.resource(request, target, verb?)).await
            }
            Route::Other => self.handlers.non_resource(&request).boxed().await,
        }
    }

    /// Handles a request for a remote APIService. It gives up its seat first, so that a slow backend cannot exhaust a
    /// priority level; each APIService has a limit of its own.
    async fn filter_and_forward(
        &self,
        mut request: Request,
        service: &ApiService,
        flow: &mut Option<Arc<Flow>>,
    ) -> Result<Response, Status> {
        drop(self.run_filters(&mut request, flow).await?);
        let is_long = lasts_indefinitely(&Attributes::from_request(&request.method, &request.path, &request.query));
        proxy::aggregated::forward(service, request, is_long).await
    }

    /// Impersonation, flow control and authorization. They need only the request head, so the body of a rejected
    /// request is never buffered.
    async fn run_filters(&self, request: &mut Request, flow: &mut Option<Arc<Flow>>) -> Result<Option<Permit>, Status> {
        let authorizer = &self.handlers.authorizer;
        let attributes = Attributes::from_request(&request.method, &request.path, &request.query);
        if !lasts_indefinitely(&attributes) {
            timeout::validate(&request.query)?;
        }
        if let Some(impersonated) = impersonate(authorizer, &request.user, &mut request.headers, &attributes)? {
            audit::current().inspect(|trace| trace.record_impersonation(&impersonated));
            tracing::debug!(user = impersonated.name, "impersonating");
            request.extensions.insert(Impersonator(std::mem::replace(&mut request.user, impersonated)));
        }
        *flow = self.handlers.flows.classify(&request.user, &attributes);
        let seat = match flow {
            Some(flow) => {
                let _wait = current::Wait::begin();
                let seat =
                    flow.acquire(&request.user, &attributes).await.inspect_err(|_| current::mark_terminated())?;
                tracing::debug!("passed flow control");
                Some(seat)
            }
            None => None,
        };
        let authorized = authz::authorize_request(authorizer, &request.user, &attributes);
        annotate_authorization(authorizer, &request.user, &attributes, authorized.is_ok());
        tracing::debug!(verb = %attributes.verb, allowed = authorized.is_ok(), "checked authorization");
        authorized?;
        Ok(seat)
    }
}

fn lasts_indefinitely(Attributes { verb, target }: &Attributes<'_>) -> bool {
    matches!(target, AuthzTarget::Resource(resource) if is_long_running(verb, resource.subresource))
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
        extensions: parts.extensions,
        upgrade,
        warnings: Arc::default(),
    }
}
