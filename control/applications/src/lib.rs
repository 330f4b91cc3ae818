//! `/corten/v1/applications`: POST runs a command of `corten app` as the caller, and streams its progress.

mod action;
mod confinement;
mod process;
mod slots;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_admin_api::routes::APPLICATIONS;
use corten_api::status::Status;
use corten_apiserver::{Body, Caller, Extension, Incoming};
use corten_base::{THIS_BINARY, blocking};
use corten_pki::{Pki, UserKubeconfig};
use corten_server::{ServerContext, forbidden};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, Full, Limited, StreamBody};
use tokio::sync::mpsc;

use action::Command;
use confinement::Input;
pub use confinement::{PROGRAM, confine};
use slots::Slots;

const MAX_BODY_BYTES: usize = 256 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

struct Applications {
    pki: Arc<Pki>,
    /// The URL of this server.
    url: String,
    slots: Slots,
}

/// Adds the route.
pub fn serve(cx: &ServerContext) -> anyhow::Result<()> {
    let url = format!("https://{}", cx.started().node().api_address());
    let applications = Applications { pki: Arc::clone(&cx.pki), url, slots: Slots::default() };
    cx.api()?.add_extension(APPLICATIONS.path(), Arc::new(applications));
    Ok(())
}

impl Extension for Applications {
    fn needs_credentials(&self) -> bool {
        true
    }

    fn handle(&self, caller: Option<Caller>, request: Request<Incoming>) -> BoxFuture<'_, Response<Body>> {
        Box::pin(async move {
            self.start(caller, request).await.unwrap_or_else(|status| {
                let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
                response(code, "application/json", Full::from(status.to_json().to_string()).boxed_unsync())
            })
        })
    }
}

impl Applications {
    async fn start(&self, caller: Option<Caller>, request: Request<Incoming>) -> Result<Response<Body>, Status> {
        let caller = caller.ok_or_else(Status::unauthorized)?;
        (request.uri().path() == APPLICATIONS.path()).ok_or_else(Status::no_such_path)?;
        (request.method() == Method::POST).ok_or_else(Status::method_not_allowed)?;
        let token = caller.token().ok_or_else(|| {
            forbidden("this needs a bearer token or a dashboard session, without a certificate or impersonation")
        })?;
        let command = read(request.into_body()).await?;
        let arguments = command.arguments().map_err(Status::bad_request)?;
        // The API server authorizes each request of the command. This only keeps readers from starting processes.
        caller.authorize("update", "", "secrets", &command.namespace, "").map_err(forbidden)?;
        let slot = self.slots.take(caller.name())?;

        let config = UserKubeconfig { url: &self.url, user: "caller", token, ..UserKubeconfig::default() };
        let kubeconfig = self.pki.user_kubeconfig(&config);
        let input = blocking(move || Input::new(arguments, kubeconfig)).await.map_err(Status::internal)?;
        let input = serde_json::to_vec(&input).map_err(Status::internal)?;
        // The limits on the command's output bound this channel.
        let (sender, mut events) = mpsc::unbounded_channel();
        let child = process::spawn(PROGRAM.command(THIS_BINARY))
            .map_err(|error| Status::internal(format!("cannot start the command: {error}")))?;
        tokio::spawn(async move {
            let exit = process::supervise(child, &input, process::TIMEOUT, &sender).await;
            // The client may start its next command as soon as it sees the exit.
            drop(slot);
            let _ = sender.send(exit);
        });
        let lines = stream::poll_fn(move |cx| events.poll_recv(cx))
            .map(|event| Ok(Frame::data(Bytes::from(format!("{}\n", serde_json::json!(event))))));
        Ok(response(StatusCode::OK, "application/x-ndjson", StreamBody::new(lines).boxed_unsync()))
    }
}

async fn read(body: Incoming) -> Result<Command, Status> {
    let limited: Incoming = Limited::new(body, MAX_BODY_BYTES).boxed_unsync();
    let collected = tokio::time::timeout(BODY_TIMEOUT, limited.collect()).await;
    let body = collected
        .map_err(|_| Status::bad_request("the body did not arrive in time"))?
        .map_err(|error| Status::bad_request(format!("cannot read the body: {error}")))?;
    serde_json::from_slice(&body.to_bytes()).map_err(|error| Status::bad_request(format!("invalid command: {error}")))
}

fn response(code: StatusCode, content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
