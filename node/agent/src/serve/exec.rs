//! Handlers for exec and attach.

use std::sync::Arc;
use std::time::Duration;

use http::{Request, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;

use crate::lookup::{ContainerView, PodView};
use crate::ports::{ExecSpec, PortError, Session};
use crate::serve::budget::Share;
use crate::serve::streams::{self, SessionKind, StreamOptions};
use crate::serve::upgrade::{self, Protocol};
use crate::serve::{HttpResponse, Node, Query, spdy, text, websocket};

const SPDY: [&str; 1] = ["v4.channel.k8s.io"];
/// Delay before the first output on a new WebSocket; the command starts meanwhile. kubectl up to 1.32 starts reading
/// before it has created its streams, and drops data for a stream that does not exist yet ("Unknown stream id").
const FIRST_OUTPUT_DELAY: Duration = Duration::from_millis(10);

/// Runs a command in a container.
pub(crate) fn exec(
    node: &Node,
    pod: &Arc<PodView>,
    container: &ContainerView,
    request: Request<Incoming>,
    share: Share,
) -> HttpResponse {
    let query = Query::from_request(&request);
    let options = stream_options(&query);
    let args = query.all("command").to_vec();
    if args.is_empty() {
        return text(StatusCode::BAD_REQUEST, "you must specify at least one command for the container");
    }
    let spec = ExecSpec { args, tty: options.tty, stdin: options.stdin, live: true };
    let (runtime, uid) = (Arc::clone(node.lookup.runtime()), pod.uid.clone());
    connect(container, (options, SessionKind::Exec), request, share, async move |id| {
        runtime.exec(&uid, &id, spec).await
    })
}

/// Attaches to the streams of a container's main process.
pub(crate) fn attach(
    node: &Node,
    pod: &Arc<PodView>,
    container: &ContainerView,
    request: Request<Incoming>,
    share: Share,
) -> HttpResponse {
    let mut options = stream_options(&Query::from_request(&request));
    options.tty = container.tty;
    options.stdin &= container.stdin;
    let (runtime, uid) = (Arc::clone(node.lookup.runtime()), pod.uid.clone());
    let closes_stdin = container.stdin_once && !container.tty;
    let kind = if options.stdin && !closes_stdin { SessionKind::AttachUntilEof } else { SessionKind::Attach };
    connect(container, (options, kind), request, share, async move |id| {
        let mut session = runtime.attach(&uid, &id).await?;
        if !options.stdin {
            session.stdin = None;
        }
        Ok(session)
    })
}

/// Parses the stream options. Accepts both the kubelet's and the API server's parameter names.
fn stream_options(query: &Query) -> StreamOptions {
    let flag = |kubelet: &str, api: &str| query.flag(kubelet) || query.flag(api);
    let tty = query.flag("tty");
    StreamOptions {
        stdin: flag("input", "stdin"),
        stdout: flag("output", "stdout"),
        stderr: flag("error", "stderr") && !tty,
        tty,
    }
}

/// Accepts the upgrade, then starts the session and connects it to the client.
fn connect<F>(
    container: &ContainerView,
    (options, kind): (StreamOptions, SessionKind),
    mut request: Request<Incoming>,
    share: Share,
    start: impl FnOnce(String) -> F + Send + 'static,
) -> HttpResponse
where
    F: Future<Output = Result<Session, PortError>> + Send,
{
    let Some(id) = container.id.clone().filter(|_| container.running) else {
        return text(StatusCode::NOT_FOUND, format!("container not found (\"{}\")", container.name));
    };
    if !(options.stdin || options.stdout || options.stderr) {
        return text(StatusCode::BAD_REQUEST, "you must specify at least 1 of stdin, stdout, stderr");
    }
    let protocol = match upgrade::negotiate(request.headers(), &websocket::SUBPROTOCOLS, &SPDY) {
        Ok(protocol) => protocol,
        Err(why) => return text(StatusCode::BAD_REQUEST, why),
    };
    let (response, upgraded) = upgrade::accept(&mut request, protocol);
    tokio::spawn(async move {
        let Ok(connection) = upgraded.await else { return };
        let connection = TokioIo::new(connection);
        let remote = match protocol {
            Protocol::WebSocket(subprotocol) => Some(websocket::remote(connection, subprotocol, options, share).await),
            Protocol::Spdy(_) => spdy::remote(connection, options, share).await,
        };
        let delay = match protocol {
            Protocol::WebSocket(_) => FIRST_OUTPUT_DELAY,
            Protocol::Spdy(_) => Duration::ZERO,
        };
        if let Some((remote, protocol)) = remote {
            let (session, ()) = tokio::join!(start(id), tokio::time::sleep(delay));
            streams::run(session, remote, kind).await;
            // The protocol task flushes queued output and closes the connection.
            let _ = protocol.await;
        }
    });
    response
}
