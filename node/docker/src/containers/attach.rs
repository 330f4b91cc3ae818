//! Attaches clients to a container's own streams.

use std::sync::Arc;

use corten_runtime::Session;
use futures::future::join_all;
use http::StatusCode;
use tokio_util::sync::CancellationToken;

use super::container::Container;
use super::record::Status;
use super::streams::{self, Client, Selection};
use super::{Containers, logs, websocket};
use crate::error::{Error, Result};
use crate::http::{Request, Response, response};

pub(super) async fn handle(
    containers: &Arc<Containers>,
    container: Arc<Container>,
    mut request: Request,
) -> Result<Response> {
    let keys = streams::detach_keys(request.param("detachKeys").unwrap_or_default())?;
    let record = container.snapshot();
    let id = &container.id;
    match record.state.status {
        status if status.is_paused() => {
            return Err(Error::conflict(format!("container {id} is paused, unpause the container before attach")));
        }
        Status::Restarting => {
            return Err(Error::conflict(format!("container {id} is restarting, wait until the container is running")));
        }
        _ => {}
    }
    let selection = Selection {
        stdin: request.flag("stdin") && record.config.open_stdin,
        stdout: request.flag("stdout"),
        stderr: request.flag("stderr"),
        tty: record.config.tty,
    };
    let (replays, follows) = (request.flag("logs"), request.flag("stream"));
    let (response, client) = if request.path.ends_with("/attach/ws") {
        websocket::connect(&mut request, selection, keys)?
    } else {
        streams::connect(&mut request, selection, keys)
    };
    container.emit(&containers.events, "attach", &[]);
    if replays && record.state.started_at.is_some() {
        let containers = Arc::clone(containers);
        tokio::spawn(async move {
            logs::replay(&container, selection, &client.output).await;
            if follows && container.status().is_active() {
                add_client(&containers, &container, client).await;
            }
        });
    } else if follows {
        // Before the response, after which the client may start the container.
        add_client(containers, &container, client).await;
    }
    Ok(response)
}

/// Attaches a client now, or at the next start.
async fn add_client(containers: &Arc<Containers>, container: &Arc<Container>, client: Client) {
    let Ok(_guard) = container.lock().await else { return };
    if let Some(run) = container.status().run() {
        // If the container has just exited, the client's stream ends.
        if let Ok(session) = containers.engine.attach(run, run).await {
            serve(containers, container, run, session, vec![client]);
        }
    } else {
        let mut pending = container.pending.lock();
        pending.retain(|client| !client.output.is_closed());
        pending.push(client);
    }
}

/// Copies the streams of a session until the container exits or all clients have left.
pub(super) fn serve(
    containers: &Arc<Containers>,
    container: &Arc<Container>,
    run: &str,
    session: Session,
    mut clients: Vec<Client>,
) {
    let guard = Arc::clone(&container.run.lock().sessions).try_read_owned();
    let closes_stdin = {
        let config = &container.record.lock().config;
        config.stdin_once && !config.tty
    };
    let (containers, container, run) = (Arc::clone(containers), Arc::clone(container), run.to_owned());
    tokio::spawn(async move {
        // The session lasts as long as its exit receiver.
        let Session { stdin, stdout, stderr, exit: _exit, .. } = session;
        let input = streams::copy_input(stdin, &mut clients);
        let has_input = clients.iter().any(|client| client.selection.stdin);
        let input = async {
            if !has_input {
                join_all(clients.iter().map(|client| client.output.closed())).await;
                return;
            }
            input.await;
            if closes_stdin {
                let _ = containers.engine.close_stdin(&run, &run).await;
                join_all(clients.iter().map(|client| client.output.closed())).await;
            } else if container.status().run() == Some(&run) {
                container.emit(&containers.events, "detach", &[]);
            }
        };
        let never = CancellationToken::new();
        tokio::select! {
            () = streams::copy_output([stdout, stderr], &clients, &never) => {}
            () = input => {}
        }
        drop(guard);
    });
}

pub(super) async fn resize(
    containers: &Arc<Containers>,
    container: Arc<Container>,
    request: Request,
) -> Result<Response> {
    let (size, run) = (requested_size(&request)?, container.require_running()?);
    // Any session of the container can resize its terminal.
    let Session { resize, exit, .. } = containers.engine.attach(&run, &run).await?;
    if resize.send(size).await.is_ok() {
        // The session has taken the request from the queue when all slots are free again.
        drop(resize.reserve_many(resize.max_capacity()).await);
    }
    drop(exit);
    container.emit(&containers.events, "resize", &[("width", &size.0.to_string()), ("height", &size.1.to_string())]);
    Ok(response::empty(StatusCode::OK))
}

/// Returns the columns and rows of a resize request.
pub(super) fn requested_size(request: &Request) -> Result<(u16, u16)> {
    let dimension = |parameter, name| {
        let text = request.param(parameter).unwrap_or_default();
        let invalid = |why| Error::bad_request(format!("invalid resize {name} {text:?}: {why}"));
        let number: i128 = text.parse().map_err(|_| invalid("invalid syntax"))?;
        let number = u32::try_from(number).map_err(|_| invalid("value out of range"))?;
        Ok::<_, Error>(u16::try_from(number).unwrap_or(u16::MAX))
    };
    let rows = dimension("h", "height")?;
    Ok((dimension("w", "width")?, rows))
}
