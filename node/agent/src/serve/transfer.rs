//! Connects a server's backup, restore or volume command to a process that works on this node's data.

use std::io;
use std::sync::Arc;

use corten_api::well_known::TRANSFER_PROTOCOL;
use http::header::UPGRADE;
use http::{Method, Request, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tokio::sync::Semaphore;

use super::{HttpResponse, Node, switch_to, text};

/// Starts the process, which exits when the returned connection closes.
pub type StartTransfer = Box<dyn Fn() -> io::Result<UnixStream> + Send + Sync>;

const MAX_SESSIONS: usize = 4;
const BUFFER_BYTES: usize = 128 << 10;

/// How to start a session, and how many more may run.
pub(crate) struct Transfers {
    start: StartTransfer,
    sessions: Arc<Semaphore>,
}

impl Transfers {
    pub(crate) fn new(start: StartTransfer) -> Self {
        Self { start, sessions: Arc::new(Semaphore::new(MAX_SESSIONS)) }
    }
}

pub(super) fn handle(node: &Node, mut request: Request<Incoming>) -> HttpResponse {
    let Some(transfers) = node.transfers.get() else { return text(StatusCode::NOT_FOUND, "this node has no data") };
    // The API server's proxy recognizes this header, and then admits only administrators.
    if request.method() != Method::POST || request.headers().get(UPGRADE).is_none_or(|name| name != TRANSFER_PROTOCOL) {
        return text(StatusCode::BAD_REQUEST, format!("expected POST with `Upgrade: {TRANSFER_PROTOCOL}`"));
    }
    let Ok(permit) = Arc::clone(&transfers.sessions).try_acquire_owned() else {
        return text(StatusCode::TOO_MANY_REQUESTS, "too many backups, restores or moves are running on this node");
    };
    let mut process = match (transfers.start)() {
        Ok(process) => process,
        Err(error) => return text(StatusCode::INTERNAL_SERVER_ERROR, format!("cannot start a process: {error}")),
    };
    let upgrade = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let _permit = permit;
        let Ok(client) = upgrade.await else { return };
        let mut client = TokioIo::new(client);
        let _ = tokio::io::copy_bidirectional_with_sizes(&mut client, &mut process, BUFFER_BYTES, BUFFER_BYTES).await;
    });
    switch_to(TRANSFER_PROTOCOL)
}
