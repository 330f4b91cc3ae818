//! The container logs endpoint.

use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use corten_base::Timestamp;
use corten_streams::{LogEntry, LogReader};
use futures::stream;
use http::{Response, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use tokio::sync::mpsc;

use super::with_type;
use crate::lookup::{ContainerView, PodView};
use crate::serve::{HttpResponse, Node, Query, text};

/// Log options from the request's query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Options {
    follow: bool,
    tail: Option<usize>,
    since: Option<Timestamp>,
    timestamps: bool,
    previous: bool,
    limit: Option<usize>,
    /// Sends the entries as they are in the file, with their times and streams.
    entries: bool,
}

impl Options {
    fn parse(query: &Query, now: Timestamp) -> Result<Self, String> {
        let number = |name: &str| match query.first(name) {
            None | Some("") => Ok(None),
            Some(text) => text
                .parse::<usize>()
                .map(Some)
                .map_err(|_| format!("invalid {name}: {text:?} is not a non-negative integer")),
        };
        let since = match (query.first("sinceTime"), number("sinceSeconds")?) {
            (Some(text), _) if !text.is_empty() => {
                Some(text.parse().map_err(|_| format!("invalid sinceTime: {text:?} is not an RFC 3339 timestamp"))?)
            }
            (_, Some(seconds)) => {
                i64::try_from(seconds).ok().and_then(|s| now.checked_sub(jiff::SignedDuration::from_secs(s)).ok())
            }
            _ => None,
        };
        Ok(Self {
            follow: query.flag("follow"),
            tail: number("tailLines")?,
            since,
            timestamps: query.flag("timestamps"),
            previous: query.flag("previous"),
            limit: number("limitBytes")?,
            entries: query.flag("entries"),
        })
    }
}

/// Streams a container's log.
pub(crate) async fn handle(node: &Node, pod: &PodView, container: &ContainerView, query: &Query) -> HttpResponse {
    let options = match Options::parse(query, node.config.clock.now()) {
        Ok(options) => options,
        Err(why) => return text(StatusCode::BAD_REQUEST, why),
    };
    let pod_name = pod.pod.metadata.name.clone().unwrap_or_default();
    let path = match log_path(container, &pod_name, options.previous) {
        Ok(path) => path,
        Err(why) => return text(StatusCode::BAD_REQUEST, why),
    };
    let (body, chunks) = mpsc::channel::<io::Result<Frame<Bytes>>>(1);
    let source = LogStream { node: node.clone(), pod: pod.clone(), container: container.clone(), path, options };
    tokio::spawn(async move {
        if let Err(error) = source.stream(&body).await {
            tracing::debug!(%error, "a log stream ended early");
        }
    });
    let chunks = stream::unfold(chunks, async |mut chunks| chunks.recv().await.map(|chunk| (chunk, chunks)));
    with_type(Response::new(BodyExt::boxed(StreamBody::new(chunks))), "text/plain")
}

/// Returns the log file to read, or the reason that there is none.
fn log_path(container: &ContainerView, pod: &str, previous: bool) -> Result<PathBuf, String> {
    let name = &container.name;
    if previous {
        return container
            .previous_log_path()
            .filter(|path| path.exists())
            .ok_or_else(|| format!("previous terminated container \"{name}\" in pod \"{pod}\" not found"));
    }
    if container.id.is_none() {
        let why = container.waiting.as_deref().unwrap_or("ContainerCreating");
        return Err(format!("container \"{name}\" in pod \"{pod}\" is waiting to start: {why}"));
    }
    Ok(container.log_path())
}

struct LogStream {
    node: Node,
    pod: PodView,
    container: ContainerView,
    path: PathBuf,
    options: Options,
}

impl LogStream {
    async fn stream(self, body: &mpsc::Sender<io::Result<Frame<Bytes>>>) -> io::Result<()> {
        // A container that has produced no output may have no log file yet.
        let Some(mut reader) = LogReader::open(&self.path, self.options.tail)? else { return Ok(()) };
        let mut changes = self.node.lookup.changes();
        let mut filter = Filter::new(&self.options);
        loop {
            // Check before reading, so that this iteration reads everything the container wrote before it exited.
            let following = self.options.follow && self.is_running();
            while let Some(entries) = reader.read()? {
                let out = filter.apply(&entries);
                if !out.is_empty() && body.send(Ok(Frame::data(Bytes::from(out)))).await.is_err() {
                    return Ok(());
                }
                if filter.is_full() {
                    return Ok(());
                }
            }
            if !following {
                return Ok(());
            }
            tokio::select! {
                changed = reader.changed() => changed?,
                _ = changes.changed() => {}
                () = body.closed() => return Ok(()),
            }
        }
    }

    /// Returns whether the same container instance is still running.
    fn is_running(&self) -> bool {
        let metadata = &self.pod.pod.metadata;
        let (namespace, name) =
            (metadata.namespace.as_deref().unwrap_or_default(), metadata.name.as_deref().unwrap_or_default());
        self.node.lookup.pod(namespace, name).is_some_and(|view| {
            view.container(&self.container.name)
                .is_some_and(|current| current.id == self.container.id && current.running)
        })
    }
}

/// Converts complete log entries to client output, applying the log options.
struct Filter<'a> {
    options: &'a Options,
    remaining: Option<usize>,
    line_start: bool,
}

impl<'a> Filter<'a> {
    fn new(options: &'a Options) -> Self {
        Self { options, remaining: options.limit, line_start: true }
    }

    fn is_full(&self) -> bool {
        self.remaining == Some(0)
    }

    fn apply(&mut self, entries: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(entries.len());
        for LogEntry { time, is_partial, text, is_stderr } in LogEntry::parse_all(entries) {
            if let Some(since) = self.options.since
                && std::str::from_utf8(time)
                    .ok()
                    .and_then(|time| time.parse::<Timestamp>().ok())
                    .is_some_and(|time| time < since)
            {
                continue;
            }
            if self.options.entries {
                let stream: &[u8] = if is_stderr { b" stderr " } else { b" stdout " };
                let (tag, end): (&[u8], &[u8]) = if is_partial { (b"P ", b"\n") } else { (b"F ", b"") };
                out.extend([time, stream, tag, text, end].concat());
                continue;
            }
            if self.options.timestamps && self.line_start {
                out.extend_from_slice(time);
                out.push(b' ');
            }
            out.extend_from_slice(text);
            self.line_start = !is_partial;
        }
        if let Some(left) = &mut self.remaining {
            out.truncate(*left);
            *left -= out.len();
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "\
2026-11-24T02:00:00.000000001Z stdout F one\n\
2026-11-24T02:00:01.000000001Z stdout P tw\n\
2026-11-24T02:00:01.000000002Z stdout F o\n\
2026-11-24T02:00:02.000000001Z stderr F three\n";

    fn check(options: &Options, want: &str) {
        let out = Filter::new(options).apply(LOG.as_bytes());
        assert_eq!(String::from_utf8_lossy(&out), want, "{options:?}");
    }

    #[test]
    fn entries_become_lines() {
        check(&Options::default(), "one\ntwo\nthree\n");
        check(&Options { entries: true, ..Options::default() }, LOG);
        check(&Options { limit: Some(5), ..Options::default() }, "one\nt");
        check(&Options { since: "2026-11-24T02:00:02Z".parse().ok(), ..Options::default() }, "three\n");
        check(
            &Options { timestamps: true, ..Options::default() },
            "2026-11-24T02:00:00.000000001Z one\n2026-11-24T02:00:01.000000001Z two\n2026-11-24T02:00:02.000000001Z three\n",
        );
    }
}
