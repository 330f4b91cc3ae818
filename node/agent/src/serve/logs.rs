//! Container logs: reads CRI-format log files in rotation order and follows them with inotify.
//!
//! A line is `<RFC 3339 time> <stdout|stderr> <F|P> <text>`; `P` marks a partial line. Source: CRI's logging format
//! (k8s.io/design-proposals-archive/node/kubelet-cri-logging.md).

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::mem::MaybeUninit;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use corten_base::Timestamp;
use futures::stream;
use http::{HeaderValue, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use rustix::fs::inotify;
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc;

use crate::log_files::{self, Next};
use crate::lookup::{ContainerView, PodView};
use crate::serve::{HttpResponse, Node, Query, fds, text};

const CHUNK: usize = 256 * 1024;
/// Initial number of bytes read from the end of a file to find its tail. Larger than any entry.
const TAIL_WINDOW: u64 = 64 * 1024;
/// Poll interval during rotation, between the rename of the old file and the creation of the new one.
const ROTATION_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Poll interval for a file that cannot be watched.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Log options from the request's query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Options {
    follow: bool,
    tail: Option<usize>,
    since: Option<Timestamp>,
    timestamps: bool,
    previous: bool,
    limit: Option<usize>,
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
        })
    }
}

/// Streams a container's log.
pub(crate) async fn handle(node: &Node, pod: &PodView, container: &ContainerView, query: &Query) -> HttpResponse {
    let options = match Options::parse(query, node.clock.now()) {
        Ok(options) => options,
        Err(why) => return text(StatusCode::BAD_REQUEST, why),
    };
    let pod_name = pod.pod.metadata.name.clone().unwrap_or_default();
    let path = match log_path(container, &pod_name, options.previous) {
        Ok(path) => path,
        Err(why) => return text(StatusCode::BAD_REQUEST, why),
    };
    let (body, chunks) = mpsc::channel::<io::Result<Frame<Bytes>>>(8);
    let source = LogStream { node: node.clone(), pod: pod.clone(), container: container.clone(), path, options };
    tokio::spawn(async move {
        if let Err(error) = source.stream(&body).await {
            tracing::debug!(%error, "a log stream ended early");
        }
    });
    let chunks = stream::unfold(chunks, async |mut chunks| chunks.recv().await.map(|chunk| (chunk, chunks)));
    let mut response = Response::new(BodyExt::boxed(StreamBody::new(chunks)));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    response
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
        let Some(mut file) = open_at_start(&self.path, self.options.tail)? else { return Ok(()) };
        let mut watch = None;
        let mut changes = self.node.lookup.changes();
        let mut filter = Filter::new(&self.options);
        let mut pending = Vec::new();
        let mut buffer = vec![0; CHUNK];
        let mut read_again = false;
        let mut pause = ROTATION_POLL_INTERVAL;
        loop {
            // Check before reading, so that this iteration reads everything the container wrote before it exited.
            let following = self.options.follow && self.is_running();
            if following && watch.is_none() {
                (watch, pause) = match Watch::new(&self.path) {
                    Ok(new) => (Some(new), ROTATION_POLL_INTERVAL),
                    // Rotation is in progress; the new file will appear shortly.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => (None, ROTATION_POLL_INTERVAL),
                    // The inotify limit is reached; fall back to polling.
                    Err(_) => (None, POLL_INTERVAL),
                };
            }
            loop {
                let count = file.read(&mut buffer)?;
                if count == 0 {
                    break;
                }
                pending.extend_from_slice(&buffer[..count]);
                let complete = pending.iter().rposition(|&byte| byte == b'\n').map_or(0, |at| at + 1);
                let out = filter.apply(&pending[..complete]);
                pending.drain(..complete);
                if !out.is_empty() && body.send(Ok(Frame::data(Bytes::from(out)))).await.is_err() {
                    return Ok(());
                }
                if filter.is_full() {
                    return Ok(());
                }
            }
            match log_files::next(&self.path, &file)? {
                Next::Same => {}
                Next::Rotated(next) if std::mem::take(&mut read_again) => {
                    file = next;
                    // The watch on the rotated file yields no more events.
                    watch = None;
                    continue;
                }
                // Read the old file once more for entries written just before rotation.
                Next::Rotated(_) => {
                    read_again = true;
                    continue;
                }
                Next::Pending => watch = None,
            }
            if !following {
                return Ok(());
            }
            tokio::select! {
                changed = changed(&mut watch, pause) => changed?,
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
        for entry in entries.split_inclusive(|&byte| byte == b'\n') {
            let Some((time, partial, message)) = parse_entry(entry) else { continue };
            if let Some(since) = self.options.since
                && std::str::from_utf8(time)
                    .ok()
                    .and_then(|time| time.parse::<Timestamp>().ok())
                    .is_some_and(|time| time < since)
            {
                continue;
            }
            if self.options.timestamps && self.line_start {
                out.extend_from_slice(time);
                out.push(b' ');
            }
            // Keep the newline unless the entry is a partial line.
            out.extend_from_slice(if partial { message.strip_suffix(b"\n").unwrap_or(message) } else { message });
            self.line_start = !partial;
        }
        if let Some(left) = &mut self.remaining {
            out.truncate(*left);
            *left -= out.len();
        }
        out
    }
}

/// Splits an entry into its timestamp, partial flag and message (with newline).
fn parse_entry(entry: &[u8]) -> Option<(&[u8], bool, &[u8])> {
    let mut fields = entry.splitn(4, |&byte| byte == b' ');
    let (time, _stream, tag, message) = (fields.next()?, fields.next()?, fields.next()?, fields.next()?);
    Some((time, tag.starts_with(b"P"), message))
}

/// Opens the first file to read, positioned at the start of the log or of its last `tail` lines.
fn open_at_start(log: &Path, tail: Option<usize>) -> io::Result<Option<File>> {
    let mut files = Vec::new();
    for path in log_files::list(log) {
        match File::open(path) {
            Ok(file) => files.push(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    let Some(mut left) = tail else { return Ok(files.into_iter().next()) };
    let mut oldest = None;
    while let Some(mut file) = files.pop() {
        let starts_mid_line = files.last_mut().map_or(Ok(false), ends_mid_line)?;
        let (offset, found) = tail_offset(&mut file, left, starts_mid_line)?;
        file.seek(SeekFrom::Start(offset))?;
        oldest = Some(file);
        left -= found;
        if left == 0 {
            break;
        }
    }
    Ok(oldest)
}

/// Returns whether the file ends with a partial line, which the next file continues.
fn ends_mid_line(file: &mut File) -> io::Result<bool> {
    let start = file.metadata()?.len().saturating_sub(TAIL_WINDOW);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(TAIL_WINDOW).read_to_end(&mut bytes)?;
    let last = bytes.split_inclusive(|&byte| byte == b'\n').next_back();
    Ok(last.and_then(parse_entry).is_some_and(|(_, partial, _)| partial))
}

/// Returns the offset of the last `lines` lines and the number of lines found, which may be fewer. `starts_mid_line`
/// means that the file starts with the rest of a partial line.
fn tail_offset(file: &mut File, lines: usize, starts_mid_line: bool) -> io::Result<(u64, usize)> {
    let size = file.metadata()?.len();
    if lines == 0 {
        return Ok((size, 0));
    }
    let mut window = TAIL_WINDOW;
    loop {
        let start = size.saturating_sub(window);
        file.seek(SeekFrom::Start(start))?;
        let mut bytes = Vec::new();
        file.by_ref().take(size - start).read_to_end(&mut bytes)?;
        let mut starts = Vec::new();
        let mut offset = 0;
        let mut complete = start == 0 && !starts_mid_line;
        for entry in bytes.split_inclusive(|&byte| byte == b'\n') {
            if complete {
                starts.push(start + offset as u64);
            }
            // The next entry starts a line if this one is not partial. The window's first entry may be truncated, so it
            // is ignored.
            complete = (start == 0 || offset > 0) && parse_entry(entry).is_some_and(|(_, partial, _)| !partial);
            offset += entry.len();
        }
        if starts.len() >= lines {
            return Ok((starts[starts.len() - lines], lines));
        }
        if start == 0 {
            return Ok((0, starts.len()));
        }
        window *= 4;
    }
}

/// Waits until there may be more to read.
async fn changed(watch: &mut Option<Watch>, pause: Duration) -> io::Result<()> {
    match watch {
        Some(watch) => watch.changed().await,
        None => {
            tokio::time::sleep(pause).await;
            Ok(())
        }
    }
}

/// inotify watch that fires when a file is written to or renamed.
struct Watch(AsyncFd<std::os::fd::OwnedFd>);

impl Watch {
    fn new(path: &Path) -> io::Result<Self> {
        let fd = inotify::init(inotify::CreateFlags::NONBLOCK | inotify::CreateFlags::CLOEXEC)?;
        inotify::add_watch(&fd, path, inotify::WatchFlags::MODIFY | inotify::WatchFlags::MOVE_SELF)?;
        Ok(Self(fds::register(fd)?))
    }

    async fn changed(&mut self) -> io::Result<()> {
        let mut guard = self.0.readable().await?;
        let mut space = [MaybeUninit::uninit(); 4096];
        let mut events = inotify::Reader::new(guard.get_inner(), &mut space);
        // Drain the queue: one wake-up covers all pending events.
        while events.next().is_ok() {}
        guard.clear_ready();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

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
        check(&Options { limit: Some(5), ..Options::default() }, "one\nt");
        check(&Options { since: "2026-11-24T02:00:02Z".parse().ok(), ..Options::default() }, "three\n");
        check(
            &Options { timestamps: true, ..Options::default() },
            "2026-11-24T02:00:00.000000001Z one\n2026-11-24T02:00:01.000000001Z two\n2026-11-24T02:00:02.000000001Z three\n",
        );
    }

    #[test]
    fn tail_counts_lines_not_partial_entries() {
        let mut file = tempfile::tempfile().expect("a file");
        file.write_all(LOG.as_bytes()).expect("written");
        for (lines, want) in
            [(0, ""), (1, "three\n"), (2, "two\nthree\n"), (3, "one\ntwo\nthree\n"), (9, "one\ntwo\nthree\n")]
        {
            let (offset, found) = tail_offset(&mut file, lines, false).expect("readable");
            assert_eq!(found, lines.min(3));
            let offset = usize::try_from(offset).expect("small");
            let out = Filter::new(&Options::default()).apply(&LOG.as_bytes()[offset..]);
            assert_eq!(String::from_utf8_lossy(&out), want, "{lines}");
        }
    }

    #[test]
    fn tail_spans_rotated_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let log = dir.path().join("0.log");
        for (name, lines) in [("0.log.1", 1..4), ("0.log.2", 4..6), ("0.log", 6..8)] {
            let text: String = lines.map(|line| format!("2026-11-24T02:00:00Z stdout F {line}\n")).collect();
            std::fs::write(dir.path().join(name), text).expect("written");
        }
        for (tail, first) in [(None, "1\n"), (Some(1), "7\n"), (Some(3), "5\n"), (Some(6), "2\n"), (Some(99), "1\n")] {
            let mut text = String::new();
            open_at_start(&log, tail).expect("readable").expect("a file").read_to_string(&mut text).expect("read");
            assert!(text.lines().next().is_some_and(|line| format!("{line}\n").ends_with(first)), "{tail:?}: {text}");
        }
        assert!(open_at_start(&dir.path().join("1.log"), None).expect("readable").is_none());
    }

    #[test]
    fn tail_starts_at_a_line_boundary_across_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let log = dir.path().join("0.log");
        let entry = |tag: &str, text: &str| format!("2026-11-24T02:00:00Z stdout {tag} {text}\n");
        let border = entry("P", "tw");
        let long = entry("P", &"x".repeat(16 << 10)).repeat(9) + &entry("F", "x");
        std::fs::write(dir.path().join("0.log.1"), entry("F", "one") + &border).expect("written");
        std::fs::write(&log, entry("F", "o") + &long).expect("written");
        for (tail, want) in [(1, long), (2, border.clone()), (3, entry("F", "one") + &border)] {
            let mut text = String::new();
            open_at_start(&log, Some(tail))
                .expect("readable")
                .expect("a file")
                .read_to_string(&mut text)
                .expect("read");
            assert!(text == want, "{tail}: {} bytes", text.len());
        }
    }

    #[test]
    fn the_tail_of_a_large_file_is_found_from_its_end() {
        let mut file = tempfile::tempfile().expect("a file");
        for number in 0..20_000 {
            writeln!(file, "2026-11-24T02:00:00.000000001Z stdout F line {number}").expect("written");
        }
        let (offset, _) = tail_offset(&mut file, 5000, false).expect("readable");
        file.seek(SeekFrom::Start(offset)).expect("sought");
        let mut rest = String::new();
        file.read_to_string(&mut rest).expect("read");
        assert_eq!(rest.lines().count(), 5000);
        assert!(rest.starts_with("2026-11-24T02:00:00.000000001Z stdout F line 15000\n"));
    }
}
