//! `POST /grpc`: the BuildKit methods that buildx and compose need to build a Dockerfile.
//!
//! A client opens a build with `Control/Solve`, which stays open, and follows it with `Control/Status`. It then asks for
//! the Dockerfile frontend with `LLBBridge/Solve`, and hands the result back with `LLBBridge/Return`, upon which the
//! first call exports it and ends. There is no solver for LLB, so other frontends cannot run.

mod bridge;
mod check;
mod control;
mod exports;
mod frontend;
mod history;
mod status;
mod trace;

use std::convert::Infallible;
use std::sync::Arc;

pub(super) use control::Solve;
pub(super) use exports::Exports;
pub(super) use frontend::{DOCKERFILE_CONTEXT, load_dockerfile};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
pub(super) use history::History;
use hyper::body::Incoming;
use hyper_util::rt::TokioExecutor;
use prost::Message;
use tonic::server::Grpc;
use tonic::{Status, Streaming};
use tonic_prost::ProstCodec;
pub(super) use trace::Trace;

use crate::build::Builds;
use crate::error::Result;
use crate::http::{Request, Response};

/// The metadata with which the calls of `LLBBridge` name their build.
const BUILD_ID: &str = "buildkit-controlapi-buildid";

type Messages<T> = BoxStream<'static, Result<T, Status>>;
type Reply = BoxFuture<'static, http::Response<tonic::body::Body>>;

pub(super) fn serve(builds: &Arc<Builds>, mut request: Request) -> Result<Response> {
    let (response, upgrade) = super::upgrade(&mut request)?;
    let (builds, shutdown) = (Arc::clone(builds), builds.cancel.clone());
    let service =
        hyper::service::service_fn(move |request| route(Arc::clone(&builds), request).map(Ok::<_, Infallible>));
    tokio::spawn(shutdown.run_until_cancelled_owned(async move {
        if let Ok(io) = upgrade.await {
            let _ = hyper::server::conn::http2::Builder::new(TokioExecutor::new()).serve_connection(io, service).await;
        }
    }));
    Ok(response)
}

/// A call is dropped, and thereby cancelled, when its client resets the stream or disconnects.
fn route(builds: Arc<Builds>, request: http::Request<Incoming>) -> Reply {
    let id = request.headers().get(BUILD_ID).and_then(|id| id.to_str().ok()).unwrap_or_default().to_owned();
    let method = request.uri().path().to_owned();
    match method.trim_start_matches("/moby.buildkit.v1.") {
        "Control/ListWorkers" => unary(request, |_: ()| async move { Ok(control::workers(&builds)) }),
        "Control/Info" => unary(request, |_: ()| async { Ok(control::info()) }),
        "Control/Solve" => unary(request, |message| control::solve(builds, message)),
        "Control/Status" => server_stream(request, |message| control::status(builds, message)),
        "Control/DiskUsage" => unary(request, |message| control::disk_usage(builds, message)),
        "Control/Prune" => server_stream(request, |message| control::prune(builds, message)),
        "Control/ListenBuildHistory" => server_stream(request, |message| async move {
            Ok(futures::stream::iter(builds.history.list(&message)?).map(Ok).boxed())
        }),
        "Control/UpdateBuildHistory" => unary(request, |message| async move { builds.history.update(&message) }),
        "Control/Session" => {
            let names = super::session::Names::parse(request.headers());
            streams(request, |messages| async { Ok(control::session(builds, names?, messages)) })
        }
        "frontend.LLBBridge/Ping" => unary(request, |_: ()| async move { Ok(bridge::ping(&builds)) }),
        "frontend.LLBBridge/Solve" => unary(request, |message| bridge::solve(builds, id, message)),
        // A reference is already built.
        "frontend.LLBBridge/Evaluate" => unary(request, |_: ()| async { Ok(()) }),
        "frontend.LLBBridge/Return" => unary(request, |message| bridge::finish(builds, id, message)),
        _ => {
            let status = Status::unimplemented(format!("the BuildKit method {method} is not supported by Corten"));
            std::future::ready(status.into_http()).boxed()
        }
    }
}

fn unary<I, O, F>(request: http::Request<Incoming>, handler: impl FnOnce(I) -> F + Send + 'static) -> Reply
where
    I: Message + Default + 'static,
    O: Message + 'static,
    F: Future<Output = Result<O, Status>> + Send + 'static,
{
    server_stream(request, |message| {
        handler(message).map(|result| result.map(|message| futures::stream::iter([Ok(message)]).boxed()))
    })
}

fn server_stream<I, O, F>(request: http::Request<Incoming>, handler: impl FnOnce(I) -> F + Send + 'static) -> Reply
where
    I: Message + Default + 'static,
    O: Message + 'static,
    F: Future<Output = Result<Messages<O>, Status>> + Send + 'static,
{
    streams(request, |mut messages| async move {
        let message = messages.message().await?.ok_or_else(|| Status::invalid_argument("the request is missing"))?;
        Box::pin(handler(message)).await
    })
}

fn streams<I, O, F>(request: http::Request<Incoming>, handler: impl FnOnce(Streaming<I>) -> F + Send + 'static) -> Reply
where
    I: Message + Default + 'static,
    O: Message + 'static,
    F: Future<Output = Result<Messages<O>, Status>> + Send + 'static,
{
    let mut handler = Some(handler);
    let service = tower::service_fn(move |request: tonic::Request<Streaming<I>>| -> BoxFuture<'static, _> {
        match handler.take() {
            Some(handler) => handler(request.into_inner()).map(|result| result.map(tonic::Response::new)).boxed(),
            None => std::future::ready(Err(Status::internal("the call was already handled"))).boxed(),
        }
    });
    Box::pin(async move { Grpc::new(ProstCodec::<O, I>::default()).streaming(service, request).await })
}
