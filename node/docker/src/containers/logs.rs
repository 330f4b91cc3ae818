//! `GET /containers/ID/logs`.

use std::io;
use std::path::Path;
use std::time::Duration;

use corten_base::{Clock, Timestamp};
use corten_streams::{LogEntry, LogReader};
use http::StatusCode;
use tokio_util::sync::CancellationToken;

use super::container::Container;
use super::log_options;
use super::record::Record;
use super::streams::{STDERR, STDOUT, Selection};
use crate::error::{Error, Result};
use crate::http::response::{self, Sender};
use crate::http::{Request, Response};
use crate::time;

/// Converts log entries to the client's stream.
#[derive(Default)]
pub(super) struct Filter {
    pub(super) selection: Selection,
    pub(super) since: Option<Timestamp>,
    until: Option<Timestamp>,
    timestamps: bool,
    /// The text between a line's time and its content.
    details: String,
}

pub(super) fn handle(container: &Container, request: &Request) -> Result<Response> {
    let record = container.snapshot();
    let filter = Filter::new(&record, request)?;
    let no_log = || Error::new(StatusCode::NOT_IMPLEMENTED, "configured logging driver does not support reading");
    let path = log_options::path(&record.host_config, &container.dir).ok_or_else(no_log)?;
    let follow =
        (request.flag("follow") && record.state.status.run().is_some()).then(|| container.run.lock().exited.clone());
    let (tail, remaining) = (tail(request), filter.remaining());
    let (response, body) = response::stream(filter.selection.content_type(request.version));
    tokio::spawn(async move {
        let stop = follow.map(|exited| exited.child_token());
        let mut sent = std::pin::pin!(send(&path, tail, &filter, stop.as_ref(), &body));
        let result = match tokio::time::timeout(remaining.unwrap_or(Duration::MAX), &mut sent).await {
            Ok(result) => result,
            Err(_) => {
                stop.iter().for_each(CancellationToken::cancel);
                sent.await
            }
        };
        if let Err(error) = result {
            body.abort(error).await;
        }
    });
    Ok(response)
}

/// Returns the number of lines to send. Anything but a count means all.
pub(super) fn tail(request: &Request) -> Option<usize> {
    request.param("tail")?.parse().ok()
}

/// Sends the whole log to an attached client.
pub(super) async fn replay(container: &Container, selection: Selection, body: &Sender) {
    let Some(path) = log_options::path(&container.record.lock().host_config, &container.dir) else { return };
    if let Err(error) = send(&path, None, &Filter { selection, ..Filter::default() }, None, body).await {
        body.abort(error).await;
    }
}

/// Sends a log, and follows it until `stop` fires.
async fn send(
    path: &Path,
    tail: Option<usize>,
    filter: &Filter,
    stop: Option<&CancellationToken>,
    body: &Sender,
) -> io::Result<()> {
    let Some(mut reader) = LogReader::open(path, tail)? else { return Ok(()) };
    loop {
        // Checked before reading, so that everything written before the exit is read.
        let following = stop.filter(|stop| !stop.is_cancelled());
        while let Some(entries) = reader.read()? {
            let out = filter.apply(&entries);
            if !out.is_empty() && !body.send(out).await {
                return Ok(());
            }
        }
        let Some(stop) = following else { return Ok(()) };
        tokio::select! {
            changed = reader.changed() => changed?,
            () = stop.cancelled() => {}
            () = body.closed() => return Ok(()),
        }
    }
}

impl Filter {
    pub(super) fn new(record: &Record, request: &Request) -> Result<Self> {
        let (stdout, stderr) = (request.flag("stdout"), request.flag("stderr"));
        if !stdout && !stderr {
            return Err(Error::bad_request("Bad parameters: you must choose at least one stream"));
        }
        let now = Clock::system().now();
        let time =
            |name| request.param(name).filter(|text| *text != "0").map(|text| time::parse(text, now)).transpose();
        Ok(Self {
            selection: Selection { stdin: false, stdout, stderr, tty: record.config.tty },
            since: time("since")?,
            until: time("until")?,
            timestamps: request.flag("timestamps"),
            details: if request.flag("details") {
                log_options::details(&record.host_config.log_config, &record.config) + " "
            } else {
                String::new()
            },
        })
    }

    /// Returns the time left until `until`.
    pub(super) fn remaining(&self) -> Option<Duration> {
        self.until.map(|until| Duration::try_from(until.duration_since(Clock::system().now())).unwrap_or_default())
    }

    pub(super) fn apply(&self, entries: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(entries.len());
        for entry in LogEntry::parse_all(entries) {
            let time = || std::str::from_utf8(entry.time).ok()?.parse::<Timestamp>().ok();
            if self.since.is_some_and(|since| time() < Some(since))
                || self.until.is_some_and(|until| time() > Some(until))
            {
                continue;
            }
            let time: [&[u8]; 2] = if self.timestamps { [entry.time, b" "] } else { [b"", b""] };
            self.selection.encode(
                &mut out,
                if entry.is_stderr { STDERR } else { STDOUT },
                &[time[0], time[1], self.details.as_bytes(), entry.text],
            );
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_selected_and_framed() {
        let log =
            b"2026-01-01T00:00:01Z stdout F a\n2026-01-01T00:00:02Z stderr P b\n2026-01-01T00:00:03Z stdout F c\n";
        let selection = Selection { stdout: true, stderr: true, ..Selection::default() };
        let until = "2026-01-01T00:00:02Z".parse().ok();
        let filter = Filter { selection, until, ..Filter::default() };
        assert_eq!(filter.apply(log), b"\x01\0\0\0\0\0\0\x02a\n\x02\0\0\0\0\0\0\x01b");
        let selection = Selection { stderr: false, tty: true, ..selection };
        let filter = Filter { selection, since: until, timestamps: true, ..Filter::default() };
        assert_eq!(filter.apply(log), b"2026-01-01T00:00:03Z c\n");
    }
}
