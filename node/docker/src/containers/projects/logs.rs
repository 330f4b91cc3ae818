//! `GET /containers/ID/logs` for a pod, which may be on another node.

use std::borrow::Cow;
use std::io;
use std::time::Duration;

use corten_client::{Client, error_message};
use futures::{AsyncBufRead, AsyncBufReadExt};
use http::StatusCode;

use super::super::logs::{Filter, tail};
use super::super::record::Record;
use crate::error::{Error, Result};
use crate::http::response::{self, Sender};
use crate::http::{Request, Response};

/// A longer line is split. The entries of a log file are shorter.
const MAX_LINE_BYTES: usize = 1 << 20;

#[expect(clippy::disallowed_methods, reason = "a log is not a feed")]
pub(super) async fn handle(client: &Client, record: &Record, request: Request) -> Result<Response> {
    let filter = Filter::new(record, &request)?;
    let (response, body) = response::stream(filter.selection.content_type(request.version));
    let Some(pod) = record.pod.as_ref().filter(|_| record.state.started_at.is_some()) else { return Ok(response) };
    let remaining = filter.remaining().filter(|_| request.flag("follow"));
    let follow = request.flag("follow") && remaining != Some(Duration::ZERO);
    let mut path = format!("/api/v1/namespaces/{}/pods/{}/log?entries=true&timestamps=true", pod.namespace, pod.name);
    path.extend(follow.then_some("&follow=true"));
    path.extend(tail(&request).map(|count| format!("&tailLines={count}")));
    path.extend(filter.since.map(|since| format!("&sinceTime={since:.0}")));
    let get = http::Request::get(path).body(Vec::new()).map_err(|error| Error::internal(error.to_string()))?;
    let log = client.request_stream(get).await.map_err(|error| {
        let message = format!("cannot read the log of {}: {}", record.name, error_message(&error));
        Error::new(StatusCode::SERVICE_UNAVAILABLE, message)
    })?;
    tokio::spawn(async move {
        tokio::select! {
            sent = send(Box::pin(log), &filter, &body) => if let Err(error) = sent {
                body.abort(error).await;
            },
            () = tokio::time::sleep(remaining.filter(|_| follow).unwrap_or(Duration::MAX)) => {}
            () = body.closed() => {}
        }
    });
    Ok(response)
}

async fn send(mut log: impl AsyncBufRead + Unpin, filter: &Filter, body: &Sender) -> io::Result<()> {
    let mut pending = Vec::new();
    loop {
        let chunk = log.fill_buf().await?;
        let count = chunk.len();
        pending.extend_from_slice(chunk);
        log.consume_unpin(count);
        let is_cut = count == 0 || pending.len() > MAX_LINE_BYTES;
        let end = pending.iter().rposition(|byte| *byte == b'\n').map(|index| index + 1).filter(|_| count > 0);
        let end = end.unwrap_or(if is_cut { pending.len() } else { 0 });
        let lines = pending[..end].split_inclusive(|byte| *byte == b'\n');
        let out: Vec<u8> = lines.flat_map(|line| filter.apply(&entry(line))).collect();
        pending.drain(..end);
        if (!out.is_empty() && !body.send(out).await) || count == 0 {
            return Ok(());
        }
    }
}

/// Returns a line as an entry of a log file. A node of an earlier release sends only its time and its text.
pub(super) fn entry(line: &[u8]) -> Cow<'_, [u8]> {
    let (time, rest) = line.split_at(line.iter().position(|byte| *byte == b' ').unwrap_or(0));
    match rest {
        [b' ', b's', b't', b'd', _, _, _, b' ', b'F' | b'P', b' ', ..] => line.into(),
        _ => [time, b" stdout F", rest].concat().into(),
    }
}
