//! Handlers for exec and attach.
//!
//! Two extensions replace a standard parameter, so that a kubelet without them refuses the request: `user` comes with
//! `commandAsUser` in place of `command`, and `fromStart` lists the streams of an attach.

use std::sync::Arc;
use std::time::Duration;

use http::{Request, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;

use crate::lookup::{ContainerView, PodView};
use crate::ports::{ExecSpec, PortError, Session, User};
use crate::serve::budget::Share;
use crate::serve::streams::{self, SessionKind, StreamOptions};
use crate::serve::upgrade::{self, Protocol};
use crate::serve::{HttpResponse, Node, Query, spdy, text, websocket};

const SPDY: [&str; 1] = ["v4.channel.k8s.io"];
/// Delay before the first output on a new WebSocket; the command starts meanwhile. client-go up to 0.33 starts reading
/// before it has created its streams, and drops data for a stream that does not exist yet ("Unknown stream id"). This only
/// makes that rare, so the API server sends kubectl to SPDY where it can.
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
    let user = query.first("user").map(|name| user(pod, name));
    let args = query.all(if user.is_some() { "commandAsUser" } else { "command" }).to_vec();
    if args.is_empty() {
        return text(StatusCode::BAD_REQUEST, "you must specify at least one command for the container");
    }
    let spec = ExecSpec { args, tty: options.tty, stdin: options.stdin, live: true };
    let (runtime, uid) = (Arc::clone(node.lookup.runtime()), pod.uid.clone());
    let Some(id) = running_id(container) else { return not_found(container) };
    connect((options, SessionKind::Exec), request, share, async move {
        match user {
            Some(user) => runtime.exec_as(&uid, &id, spec, user).await,
            None => runtime.exec(&uid, &id, spec).await,
        }
    })
}

/// Returns `USER[:GROUP]` with the pod's supplementary groups. The API server has checked that the pod allows it.
fn user(pod: &PodView, name: &str) -> User {
    let context = pod.pod.spec.as_ref().and_then(|spec| spec.security_context.clone()).unwrap_or_default();
    let groups = context.supplemental_groups.into_iter().flatten().chain(context.fs_group);
    User {
        name: name.to_owned(),
        groups: groups.filter_map(|group| u32::try_from(group).ok()).collect(),
        strict: context.supplemental_groups_policy.as_deref() == Some("Strict"),
        ..User::default()
    }
}

/// Attaches to the streams of a container's main process.
pub(crate) fn attach(
    node: &Node,
    pod: &Arc<PodView>,
    container: &ContainerView,
    request: Request<Incoming>,
    share: Share,
) -> HttpResponse {
    let query = Query::from_request(&request);
    let mut options = stream_options(&query);
    options.tty = container.tty;
    options.stdin &= container.stdin;
    let (runtime, uid) = (Arc::clone(node.lookup.runtime()), pod.uid.clone());
    let closes_stdin = container.stdin_once && !container.tty;
    let limit_input = move |session: Session| Session { stdin: session.stdin.filter(|_| options.stdin), ..session };
    if query.first("fromStart").is_some() {
        let Some(session) = container.id.as_deref().and_then(|id| runtime.take_streams(id)) else {
            return text(StatusCode::BAD_REQUEST, "the node has not kept the streams of this container");
        };
        return connect((options, SessionKind::Attach), request, share, async move { Ok(limit_input(session)) });
    }
    let Some(id) = running_id(container) else { return not_found(container) };
    let kind = if options.stdin && !closes_stdin { SessionKind::AttachUntilEof } else { SessionKind::Attach };
    connect((options, kind), request, share, async move { runtime.attach(&uid, &id).await.map(limit_input) })
}

fn running_id(container: &ContainerView) -> Option<String> {
    container.id.clone().filter(|_| container.running)
}

fn not_found(container: &ContainerView) -> HttpResponse {
    text(StatusCode::NOT_FOUND, format!("container not found (\"{}\")", container.name))
}

/// Parses the stream options. Accepts both the kubelet's and the API server's parameter names.
fn stream_options(query: &Query) -> StreamOptions {
    let is_listed = |stream: &str| query.all("fromStart").iter().any(|listed| listed == stream);
    let flag = |kubelet: &str, api: &str| query.flag(kubelet) || query.flag(api) || is_listed(api);
    let tty = query.flag("tty");
    StreamOptions {
        stdin: flag("input", "stdin"),
        stdout: flag("output", "stdout"),
        stderr: flag("error", "stderr") && !tty,
        tty,
    }
}

/// Accepts the upgrade, then starts the session and connects it to the client.
fn connect(
    (options, kind): (StreamOptions, SessionKind),
    mut request: Request<Incoming>,
    share: Share,
    start: impl Future<Output = Result<Session, PortError>> + Send + 'static,
) -> HttpResponse {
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
            let (session, ()) = tokio::join!(start, tokio::time::sleep(delay));
            streams::run(session, remote, kind).await;
            // The protocol task flushes queued output and closes the connection.
            let _ = protocol.await;
        }
    });
    response
}
